package api

import (
	"time"

	"leat/eventstore/domain"
)

// RepublishRequest republishes a range of a channel's past messages. A missing field does not narrow the range.
type RepublishRequest struct {
	Source     string          `json:"source" doc:"channel that held the messages; it may be deleted"`
	Target     string          `json:"target" doc:"channel that gets the new messages; it may be the source"`
	From       domain.Position `json:"from,omitempty" doc:"first position of the log"`
	To         domain.Position `json:"to,omitempty" doc:"last position of the log; at most the present end of the log"`
	FromOffset *domain.Offset  `json:"fromOffset,omitempty" doc:"streams: first offset, even if the stream no longer keeps it"`
	ToOffset   *domain.Offset  `json:"toOffset,omitempty" doc:"streams: last offset"`
	Since      *time.Time      `json:"since,omitempty" doc:"messages that the channel got at this time or later"`
	Until      *time.Time      `json:"until,omitempty" doc:"messages that the channel got before this time"`
	Key        *string         `json:"key,omitempty" maxLength:"255" doc:"pattern of routing keys: words with dots between them, where * is one word and # is any number of words"`
	Rate       int             `json:"rate,omitempty" minimum:"0" maximum:"1000000" doc:"messages per second; default 0: no limit"`
	DryRun     bool            `json:"dryRun,omitempty" doc:"whether to count the messages only, and publish nothing"`
	Wait       Duration        `json:"wait,omitempty" doc:"how long to wait for open transactions that have published, at most 1h; default 5s. After that the response is busy, and names the session"`
}

// Republish describes a republish: its range of past messages, and its progress.
type Republish struct {
	ID         domain.Position `json:"id,omitempty" doc:"id of the republish; absent for a dry run"`
	Source     string          `json:"source"`
	Target     string          `json:"target"`
	From       domain.Position `json:"from" doc:"first position of the log in the range"`
	To         domain.Position `json:"to" doc:"last position of the log in the range"`
	Rate       int             `json:"rate" doc:"messages per second; 0: no limit"`
	Messages   int64           `json:"messages" doc:"messages that were republished; for a dry run, messages that would be"`
	Bytes      int64           `json:"bytes" doc:"bytes of their payloads"`
	Copies     int64           `json:"copies" doc:"new messages in all channels; links may lead to several channels"`
	Dead       int64           `json:"dead" doc:"copies that became dead letters, because the circuit of their routing key is not closed"`
	Unroutable int64           `json:"unroutable" doc:"messages that were left out, because no link takes them"`
	Gone       int64           `json:"gone" doc:"messages that were left out, because their payload has left the log"`
	Done       float64         `json:"done" doc:"share of the range that is done, from 0 to 1"`
	Finished   bool            `json:"finished" doc:"false: the republish still runs, or can be resumed"`
	StartedAt  time.Time       `json:"startedAt"`
	ChangedAt  time.Time       `json:"changedAt" doc:"when the republish last made progress"`
}

// RepublishPage is a page of republishes.
type RepublishPage struct {
	Republishes []Republish `json:"republishes" nullable:"false"`
	NextCursor  string      `json:"nextCursor,omitempty" doc:"absent on the last page"`
}
