package queries

import (
	"context"

	"leat/eventstore"
	"leat/queries/internal/search"
	"leat/queries/internal/stmt"
)

// Find searches the log for messages, from the newest to the oldest. It uses the key index for a routing key or a dedup id, and
// otherwise scans the log. After each part, it calls progress with the messages of this part. The result has all messages.
func (q *Queries) Find(ctx context.Context, f FindFilter, progress func(Found)) (Found, error) {
	found, err := search.Find(ctx, q.log, f, progress)
	return found, stmt.Wrap(err, "search the log")
}

// PastMessages visits archived messages in the order in which they entered their channel, and returns the range of
// positions read. q must have an archive. If an erasure rewrites an archive file during the read, it resumes after the
// last visited message.
func (q *Queries) PastMessages(ctx context.Context, f PastFilter, visit func(*PastMessage) error) (from, to eventstore.Position, err error) {
	return search.PastMessages(ctx, q.log, f, visit)
}

// FindFilter selects messages by their content. Messages must match all fields that are set.
type FindFilter = search.FindFilter

// Content lists values that a message's headers and payload must have. Values are compared as text, so the number 1
// equals the string "1".
type Content = search.Content

// Found is the result of Find so far, or a step of it.
type Found = search.Found

// PastFilter selects a channel's past messages, as a republish does. Unset fields match everything.
type PastFilter = search.PastFilter

// PastMessage is a message as it came into its channel. It has no payload if it is gone.
type PastMessage = search.PastMessage
