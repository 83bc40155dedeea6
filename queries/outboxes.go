package queries

import (
	"context"

	"leat/eventstore"
)

// Outboxes lists the outboxes in the databases of applications by name, with their last reports.
func (q *Queries) Outboxes(ctx context.Context) ([]eventstore.Outbox, error) {
	return q.store.Outboxes(ctx)
}
