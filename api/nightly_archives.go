package api

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// NightlyArchive is an archive that leat archive has written more than once, at whatever interval.
type NightlyArchive struct {
	ID              string          `json:"id" doc:"the id in its manifest"`
	Location        string          `json:"location" doc:"a directory on the host of the last run, or s3://bucket/prefix"`
	From            domain.Position `json:"from" doc:"its first position"`
	To              domain.Position `json:"to" doc:"it has the log up to this position, and retention drops nothing after it"`
	RanAt           time.Time       `json:"ranAt" doc:"when leat archive last ran on it"`
	PendingErasures int             `json:"pendingErasures" doc:"erasures that are unfinished until the next run"`
	HoldingSeconds  Seconds         `json:"holdingSeconds" doc:"how long it has kept a partition that retention would drop but for nightly archives; 0 if it keeps none"`
}

// NightlyArchiveReport says where a nightly archive is, and what it has.
type NightlyArchiveReport struct {
	Location string          `json:"location" maxLength:"4096"`
	From     domain.Position `json:"from" doc:"its first position"`
	To       domain.Position `json:"to" doc:"its last position"`
}

// PendingArchive is a nightly archive that an erasure has yet to reach.
type PendingArchive struct {
	ID       string `json:"id"`
	Location string `json:"location"`
}

// NightlyErasuresRequest reports what a run of leat archive has done about the erasures of its archive.
type NightlyErasuresRequest struct {
	Progress []ErasureProgress `json:"progress,omitempty"`
}

// ErasureProgress says how far a run of leat archive has come with a NightlyErasure.
type ErasureProgress struct {
	ID       int64              `json:"id"`
	Done     bool               `json:"done,omitempty" doc:"true: all files are rewritten, so the broker deletes the selection"`
	Selected []domain.MessageID `json:"selected,omitempty" doc:"messages that the run has found, for the next run if this one is interrupted"`
	Residues json.RawMessage    `json:"residues,omitempty" doc:"what these messages may have left elsewhere, for the same reason"`
}

// NightlyErasures lists the erasures that have yet to reach a nightly archive.
type NightlyErasures struct {
	Erasures []NightlyErasure `json:"erasures" nullable:"false"`
}

// NightlyErasure is an erasure that has yet to reach a nightly archive.
type NightlyErasure struct {
	ID        int64              `json:"id"`
	Selection json.RawMessage    `json:"selection" doc:"what selects the messages"`
	End       domain.Position    `json:"end" doc:"later messages stay"`
	Reason    string             `json:"reason,omitempty"`
	Due       bool               `json:"due" doc:"false: the erasure still runs in the log"`
	DueAt     time.Time          `json:"dueAt" doc:"when it finished in the log, or will count as interrupted"`
	Selected  []domain.MessageID `json:"selected,omitempty" doc:"messages that the log or an interrupted run has found"`
	Residues  json.RawMessage    `json:"residues,omitempty" doc:"what an interrupted run has reported"`
}
