package api

import "leat/eventstore/domain"

// KeyVersion is the version of a routing key in a versioned stream.
type KeyVersion = domain.KeyVersion

// KeyGap is a range of versions of a routing key that have no message.
type KeyGap = domain.KeyGap

// KeyPage is a page of the messages of one routing key, from one snapshot.
type KeyPage struct {
	Log domain.LogID `json:"-"` // the client fills it in from the response's header

	Version  int64           `json:"version" doc:"current version of the key; 0 if it has never had a message"`
	First    int64           `json:"first" doc:"1 if the history has its beginning, also after the key was erased and has begun anew; otherwise the lowest version that is kept"`
	Messages []StreamMessage `json:"messages" nullable:"false"`
	Gaps     []KeyGap        `json:"gaps,omitempty" doc:"the versions that this page covers and that have no message, in the order of the messages. A page covers the versions from the parameter from up to next"`
	Next     int64           `json:"next,omitempty" doc:"the value of from for the next page; absent on the last page"`

	Basis         string      `json:"basis,omitempty" doc:"with snapshot: an opaque token to store with a snapshot that is derived from this page and the following ones"`
	SnapshotValid bool        `json:"snapshotValid,omitempty" doc:"with snapshot: true if the messages follow it; otherwise it is outdated, and they begin with the oldest"`
	Appended      []Published `json:"appended,omitempty" doc:"with dedupId: the result of that append, if the stream still knows that id"`

	PartlyErased bool `json:"partlyErased,omitempty" doc:"true if some events of the key were erased, so that its history is incomplete. A key that was erased whole begins anew. With snapshot, this covers all versions, and otherwise those of the page"`

	BeforeGap bool `json:"beforeGap,omitempty" doc:"true if the stream has lost messages in a gap of the log after the last message of the key, so the key may have had later versions"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"with asOf: a note with the reason undated if version is only an upper bound, because its message is gone"`
}

// KeyHead is a routing key with its last message.
type KeyHead struct {
	KeyVersion
	Message *StreamMessage `json:"message,omitempty" doc:"absent if retention has removed it"`
}

// KeyHeadPage is a page of the routing keys of a versioned stream.
type KeyHeadPage struct {
	Keys       []KeyHead `json:"keys" nullable:"false"`
	NextCursor string    `json:"nextCursor,omitempty" doc:"absent on the last page"`
}

// PointFailure reports that the next message of a point could not be processed.
type PointFailure struct {
	Offset *domain.Offset `json:"offset" doc:"offset of the message; commit those before it first"`
	Reason string         `json:"reason,omitempty" doc:"human-readable; the log keeps its first 1000 characters"`

	Lease      domain.Lease    `json:"lease,omitzero" doc:"lease of the message, for a member of a group"`
	Generation domain.Position `json:"generation,omitempty" doc:"generation of the point from the subscription that delivered the message; the response is point_moved if the point has another one now"`
	Reader     domain.Reader   `json:"reader,omitzero" doc:"reader from the subscription that delivered the message; the response is point_taken if another one has taken over the point"`
	ReportID   int64           `json:"reportId,omitempty" doc:"a random number that makes the request idempotent: repeating the last report with it counts no attempt"`
}

// PointOutcome says what the failure policy of a point did.
type PointOutcome struct {
	Outcome string `json:"outcome" enum:"retry,stopped,parked" doc:"retry: attempts are left; stopped: the point is paused at the message; parked: parkIn has a copy, and the point has moved on"`

	RetryAfterSeconds Seconds `json:"retryAfterSeconds,omitempty" doc:"retry: the backoff before the next attempt"`
}
