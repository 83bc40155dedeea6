package queries

import (
	"context"

	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

// VerifyChain verifies a page of the log's hash chain, as eventstore.Store does.
func (q *Queries) VerifyChain(ctx context.Context, after domain.ChainPoint, expect *domain.Digest) (page domain.ChainPage, err error) {
	err = q.runPreferringReplica(ctx, func(q *Queries) error {
		page, err = q.store.VerifyChain(priority.With(ctx, priority.Verification), after, expect)
		return err
	})
	return page, err
}
