package reconcile

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
)

// A recall gives a message several runs in one channel, and a reconciliation checks the last. Two messages are runs of
// the same one if they have the same first run, which commands/recall_plan.sql defines.

// runsKey identifies the runs of one message in one channel.
type runsKey struct {
	channel  *channelIncarnation
	firstRun domain.MessageID
}

// messageRuns describes a message that a recall has run again.
type messageRuns struct {
	last      domain.MessageID // the latest copy that a recall has made
	isChecked bool             // that copy is one of the messages that the reconciliation checks
	earlier   effectNode       // the results of earlier runs that count for the last one too
}

func (n *effectNode) runsKey() runsKey { return runsKey{n.channel, n.firstRun()} }

// firstRun is valid once the walk has found all copies.
func (n *effectNode) firstRun() domain.MessageID {
	if n.copyOf == nil {
		return n.origin
	}
	for a := n.copyOf; a != nil; a = a.copyOf {
		if !n.cameFromDeadLetter || a.channel == n.channel {
			return a.firstRun()
		}
	}
	return n.id
}

// runsOf returns nil unless a recall has run the message again in its channel, or has made it.
func (w *effectWalk) runsOf(n *effectNode) *messageRuns {
	if len(w.runs) == 0 {
		return nil
	}
	return w.runs[n.runsKey()]
}

// linkCopy records that child is a copy or a correction of parent. A recall's copy of a queue's message is a new run only
// in that queue: elsewhere on the way it is one more path to the target, as in a trial or along a link.
func (w *effectWalk) linkCopy(parent, child *effectNode, m *arrival) {
	c := child.channel
	child.copyOf = parent
	child.cameFromDeadLetter = w.deadLetterCopies[m.position]
	child.isUpstream = parent.isUpstream && c.name != w.Source
	if m.recallPosition == 0 {
		return
	}
	parent.copiedByRecall = parent.copiedByRecall || c == parent.channel
	child.isRerun = c == parent.channel || parent.channel.isExchange || parent.state == record.Streamed || c.name == w.Source || c.name == w.Target
}

// noteRun keeps the latest of a message's reruns.
func (w *effectWalk) noteRun(n *effectNode) {
	if n.isRerun && !w.isSuperseded(n) {
		w.runs[n.runsKey()] = &messageRuns{last: n.id, isChecked: n.isChecked}
	}
}

func (w *effectWalk) isSuperseded(n *effectNode) bool {
	runs := w.runsOf(n)
	return runs != nil && runs.last > n.id
}

// mergeIntoSuperseded adds the results of a child to a run that a recall has superseded. The run's effects no longer
// count, but one with a dedup ID may have kept a later run from storing its own. Its copies in other channels are
// descendants of the last run too.
func (w *effectWalk) mergeIntoSuperseded(run, child *effectNode, isCausal bool) {
	if isCausal && !child.hasDedupID {
		return
	} else if isCausal {
		child = &effectNode{
			keepsEffect:              child.keepsEffect || len(child.targetEffects) > 0,
			pendingDescendantsReason: child.pendingDescendantsReason, stoppedExemption: child.stoppedExemption,
		}
	}
	run.mergeChildResults(child)
	if child.channel != run.channel && !child.cameFromDeadLetter {
		w.runsOf(run).earlier.mergeChildResults(child)
	}
}

// readAncestors returns the oldest ancestor of each message that may have other runs. A walk that begins there finds them.
func (r *reconciler) readAncestors(ctx context.Context, batch []arrival) (oldest []arrival, err error) {
	var roots []domain.Position
	for i := range batch {
		if m := &batch[i]; m.recallPosition != 0 || m.parent != 0 && m.parent != m.origin {
			roots = append(roots, domain.Position(cmp.Or(m.correctedOrigin, m.origin)))
		}
	}
	for len(roots) > 0 && err == nil {
		if err := r.readFrom(ctx, slices.Min(roots)); err != nil {
			return nil, err
		}
		var corrected []domain.Position
		err = r.eachArrivalAt(ctx, roots, false, func(e *record.Event) {
			eachArrival(e, func(m arrival, _ string) {
				if m.correctedOrigin != 0 {
					corrected = append(corrected, domain.Position(m.correctedOrigin))
				} else {
					oldest = append(oldest, m)
				}
			})
		})
		roots = corrected
	}
	for _, m := range batch { // if the origin has left the log, later copies of the parent can still be found
		if m.recallPosition != 0 && domain.Position(m.origin) < r.tiers[0].Low {
			m.id = m.parent
			oldest = append(oldest, m)
		}
	}
	return oldest, err
}

// ReadFrom replaces the tiers with ones that reach back to a position, or as far towards it as the log is complete.
func (r *reconciler) readFrom(ctx context.Context, low domain.Position) error {
	for low < r.tiers[0].Low {
		tiers, err := r.storageTiers(ctx, low)
		if gone, ok := errors.AsType[*domain.Error](err); ok && gone.Code == domain.EventsGone && gone.First > low {
			low = gone.First
		} else if err != nil {
			return err
		} else {
			r.tiers = tiers
		}
	}
	return nil
}
