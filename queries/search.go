package queries

import (
	"context"

	"leat/eventstore/domain"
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
func (q *Queries) PastMessages(ctx context.Context, f PastFilter, visit func(*PastMessage) error) (from, to domain.Position, err error) {
	return search.PastMessages(ctx, q.log, f, visit)
}
