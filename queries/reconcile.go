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

// ReconcileFilter selects the messages to check, and says what is expected of them.
type ReconcileFilter = reconcile.Filter

// Reconciliation is one page of results from checking that each message in a source channel caused one in a target
// channel. Every checked message is counted in Matched, listed in Missing, Repeated or Late, or counted as exempt in
// Apart.
type Reconciliation = reconcile.Reconciliation

// ReconciledMessage is a source message that did not cause exactly one message in the target channel in time.
type ReconciledMessage = reconcile.ReconciledMessage

// ReconciledApart counts the messages that are exempt from the check, grouped by the reason and by the channel where
// they or their descendants stopped.
type ReconciledApart = reconcile.ReconciledApart

// EffectCounts counts the messages that name given messages as their cause. It leaves out corrections, which repeat the
// causes of the dead letters that they replace.
type EffectCounts = reconcile.EffectCounts
