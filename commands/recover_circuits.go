package commands

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// passesCircuits reports whether a filter also takes the dead letters behind circuits. A redrive empties them before it closes
// them, so that a target that refuses the messages leaves the circuits as they are.
func (w *deadLetterJob) passesCircuits() bool { return w.closeCircuits && w.redriveTarget != "" }

// processAndClose runs a recovery with CloseCircuits. The step that can be refused comes first.
func (w *deadLetterJob) processAndClose(ctx context.Context, req DeadLetters, start time.Time) error {
	counts, err := w.count(ctx, req, start)
	if err != nil {
		return err
	}
	switch {
	case w.passesCircuits():
		err = w.redriveAndClose(ctx, req, start, keysBlocking(counts))
	case req.IDs != nil:
		err = w.recoverIDsAndClose(ctx, req.IDs, counts)
	default:
		if _, err = w.closeKeys(ctx, keysBlocking(counts)); err == nil {
			err = w.processPages(ctx, req.Filter, start)
		}
	}
	if err != nil {
		return err
	}
	return stmt.QueryRow(ctx, w.broker.env.Pool, lastAssignedSQL, nil, &w.result.Position)
}

// redriveAndClose leaves a circuit open if the target has not taken all of its selected dead letters.
func (w *deadLetterJob) redriveAndClose(ctx context.Context, req DeadLetters, start time.Time, keys map[string]bool) error {
	if err := w.process(ctx, req, start); err != nil || len(keys) == 0 {
		return err
	}
	left, err := w.count(ctx, req, start)
	if err != nil {
		return err
	}
	for key := range keysBlocking(left) {
		delete(keys, key)
	}
	_, err = w.closeKeys(ctx, keys)
	return err
}

// recoverIDsAndClose leaves the blocked ones of the IDs to their circuits, which return them in order.
func (w *deadLetterJob) recoverIDsAndClose(ctx context.Context, ids []domain.MessageID, counts []deadCount) error {
	blocked := map[domain.MessageID]string{}
	for _, c := range counts {
		for _, id := range c.IDs {
			if c.isBlocked() || c.TooNew {
				blocked[id] = c.RoutingKey
			}
		}
	}
	others := slices.DeleteFunc(slices.Clone(ids), func(id domain.MessageID) bool { _, is := blocked[id]; return is })
	if len(others) > 0 {
		if err := w.processIDs(ctx, others); err != nil {
			return err
		}
	}
	keys := keysBlocking(counts)
	left, err := w.closeKeys(ctx, keys)
	if err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(blocked)) {
		switch why, stays := left[blocked[id]]; {
		case !keys[blocked[id]]:
			w.recordFailure(int64(id), domain.Busy, "The circuit of its key was opened after the preview, and stays open.")
		case why == domain.WouldExpire:
			w.recordFailure(int64(id), why, wouldExpireText)
		case stays:
			w.recordFailure(int64(id), domain.Busy, "Another transaction holds the message's key, or has just changed its circuit.")
		}
	}
	return nil
}

// closeKeys closes circuits as CloseCircuit does by default. It returns the keys that it has not closed, each with its reason.
func (w *deadLetterJob) closeKeys(ctx context.Context, keys map[string]bool) (left map[string]domain.Code, err error) {
	left = map[string]domain.Code{}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if err := w.broker.checkRunning(ctx); err != nil {
			return nil, err
		}
		req := CircuitRequest{Queue: w.ch.Name, RoutingKey: key, Actor: w.actor, RenewTTL: w.renewTTL, LetExpire: w.letExpire, openedBefore: w.openedBefore}
		switch r, err := w.broker.changeCircuit(ctx, w.ch.ID, req, "closed", true); {
		case errors.Is(err, &domain.Error{Code: domain.WouldExpire}):
			left[key] = domain.WouldExpire
			w.result.WouldExpire++
		case errors.Is(err, &domain.Error{Code: domain.Busy}), err == nil && !r.Changed:
			left[key] = domain.Busy
		case err != nil:
			return nil, err
		default:
			w.result.Closed++
			w.result.Done += r.Messages
			w.result.ByClosing += r.Messages
			w.result.Expired += r.Expired
		}
		w.reportProgress(0)
	}
	return left, nil
}
