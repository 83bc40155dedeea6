package api

import "time"

// Mirror copies the messages of a stream, or the events of the log, to another broker.
type Mirror struct {
	Mirror     string     `json:"mirror"`
	Stream     string     `json:"stream,omitempty" doc:"absent for a mirror of the log"`
	Log        bool       `json:"log,omitempty"`
	Target     string     `json:"target"`
	Next       int64      `json:"next" doc:"everything before this offset, or position of the log, is at the target"`
	Lag        int64      `json:"lag" doc:"number of messages, or positions of the log, that wait"`
	MirroredAt *time.Time `json:"mirroredAt,omitempty" doc:"when next last moved"`
	Failure    string     `json:"failure,omitempty" doc:"why the mirror has stopped; it retries automatically"`
	FailedAt   *time.Time `json:"failedAt,omitempty"`
	DeclaredAt time.Time  `json:"declaredAt"`
	Lost       int64      `json:"lost,omitempty" doc:"number of messages, or positions of the log, that retention removed before the target had them"`
}

// MirrorList lists all mirrors by name.
type MirrorList struct {
	Mirrors []Mirror `json:"mirrors" nullable:"false"`
}

// MirrorSkip names the message that a mirror has to leave out.
type MirrorSkip struct {
	Offset int64 `json:"offset" doc:"offset of the next message, or position of the next event"`
}
