package queries

import (
	"context"

	"leat/queries/internal/reconcile"
)

// Reconcile checks that each message in one channel has caused exactly one message in another, and returns a page of
// results. All pages evaluate the log as of the first page's request. See docs/guides/reconcile.md or the CLI help for
// the rules.
func (q *Queries) Reconcile(ctx context.Context, f ReconcileFilter) (page Reconciliation, err error) {
	return reconcile.Page(ctx, q.log, q.reconcileBounds, f)
}

// CountEffects returns empty counts.
func (q *Queries) CountEffects() *EffectCounts {
	return reconcile.CountEffects(q.db, q.reconcileBounds)
}
