package deliver

import (
	"context"
	"slices"
	"time"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

// piggybackAckWait is how long acks that were sent with a poll wait to share its transaction. The queue's dispatcher may be
// busy with a slow claim.
const piggybackAckWait = 100 * time.Millisecond

// PollResult is the result of a poll that carries acks.
type PollResult struct {
	Deliveries []Delivery
	Acked      *SettleResult // nil: there were no receipts, or the acks have failed
}

// AckAndPoll implements commands.Broker.AckAndPoll.
func (dl *Deliverer) AckAndPoll(ctx context.Context, receipts []string, req PollRequest) (PollResult, error) {
	if len(receipts) == 0 {
		deliveries, err := dl.Poll(ctx, req)
		return PollResult{Deliveries: deliveries}, err
	}
	leave, err := dl.env.Enter()
	if err != nil {
		return PollResult{}, err
	}
	defer leave()
	if err := dl.checkPoll(&req); err != nil {
		return PollResult{}, err
	}
	s, err := dl.parseSettlement(SettleRequest{Actor: req.Consumer, Receipts: receipts}, "ack")
	if err != nil {
		return PollResult{}, err
	}
	if s.channel, err = dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue); err != nil {
		return PollResult{}, err
	}
	return dl.ackAndPoll(ctx, s, req)
}

// ackAndPoll tries to ack messages and lease new ones in a single transaction. Whichever part that leaves undone then
// runs as a separate command.
func (dl *Deliverer) ackAndPoll(ctx context.Context, s settlement, req PollRequest) (PollResult, error) {
	began := time.Now()
	tried, err := dl.tryAckWithPoll(ctx, s, req, began)
	if err != nil {
		return PollResult{}, err
	}
	acked, err := dl.finishAck(ctx, s, tried, began)
	if err != nil {
		dl.releaseWithRetry(s.channel, req.Consumer, releaseUnsent, receiptsOf(tried.deliveries))
		return PollResult{}, err
	}
	result := PollResult{Deliveries: tried.deliveries, Acked: &acked}
	if len(tried.deliveries) > 0 || tried.acks != nil && tried.err == nil && req.Wait == 0 {
		traceDeliveries(ctx, dl.env.Traces, req.Queue, began, tried.deliveries)
		return result, nil
	}
	if err = ctx.Err(); err == nil {
		req.Wait = max(0, req.Wait-time.Since(began))
		result.Deliveries, err = dl.poll(ctx, req)
	}
	return result, err
}

// ackAndPollResult is the result of AckAndPoll's first try to ack and lease messages in one transaction.
type ackAndPollResult struct {
	acks       *ackJob // nil unless the acks are known to have committed
	deliveries []Delivery
	err        error
}

// tryAckWithPoll has the queue's dispatcher run the acks and the poll in one transaction, if it can do so right away. It fails
// only if the context ends.
func (dl *Deliverer) tryAckWithPoll(ctx context.Context, s settlement, req PollRequest, began time.Time) (ackAndPollResult, error) {
	w := newWaiter(req, began.Add(req.Wait))
	w.ack = &ackJob{settlement: s}
	// A poll with a key filter cannot share the acks' transaction: it may wait for a lock that must be taken before
	// theirs.
	if usable := !w.hasKeyFilter() && !dl.hasLargeClaims(s.channel) && dl.usageTracker.Touch(ctx, s.channel, 0) == nil; !usable {
		return ackAndPollResult{}, nil
	}
	_, hasDeadline := ctx.Deadline()
	d := dl.joinDispatcher(s.channel, w, !hasDeadline)
	failFast := time.NewTimer(piggybackAckWait)
	defer failFast.Stop()
	for {
		select {
		case <-w.done:
			return d.ackAndPollResultOf(ctx, w), nil
		case <-failFast.C:
			if d.cancelPoll(w) {
				return ackAndPollResult{}, nil
			}
		case <-ctx.Done():
			d.removeAndRelease(w)
			return ackAndPollResult{}, ctx.Err()
		}
	}
}

// hasLargeClaims reports whether a FIFO queue is busy with large claims, which run one at a time. FIFO acks cost almost as
// much, because both change a lane for each key. So they then run in a separate transaction, in parallel with the claim instead
// of before it. A claim is large from batch.MinItems messages on.
func (dl *Deliverer) hasLargeClaims(ch core.Channel) bool {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	d := dl.dispatchers[ch.ID]
	return ch.FIFO && d != nil && d.running && d.lastClaimLarge
}

// ackAndPollResultOf returns the result of a completed ack-and-poll request. If the caller's context has ended, it releases the
// delivered messages instead of returning them.
func (d *dispatcher) ackAndPollResultOf(ctx context.Context, w *waiter) ackAndPollResult {
	tried := ackAndPollResult{deliveries: w.deliveries, err: w.err}
	if w.ack.committed {
		tried.acks = w.ack
	}
	if err := ctx.Err(); err != nil {
		d.removeAndRelease(w)
		tried.deliveries = nil
		tried.err = err
	}
	return tried
}

// finishAck returns the result of the acks that came with a poll. If they did not commit in the poll's transaction, it
// runs them separately.
func (dl *Deliverer) finishAck(ctx context.Context, s settlement, tried ackAndPollResult, began time.Time) (SettleResult, error) {
	if tried.acks != nil {
		return dl.afterAck(ctx, tried.acks, began, nil)
	}
	result, err := dl.ackSettlement(ctx, s)
	if err != nil && mayHaveCommitted(tried.err) {
		err = stmt.MaybeExecuted(err)
	}
	return result, err
}

// cancelPoll removes a waiting poll, unless messages are being leased for it right now.
func (d *dispatcher) cancelPoll(w *waiter) bool {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if w.completed || w.claiming {
		return false
	}
	d.removeWithoutResult(w)
	return true
}

// hasPendingAcks reports whether the waiter has acks that have not committed.
func (w *waiter) hasPendingAcks() bool { return w.ack != nil && !w.ack.committed }

// pendingAcks returns the acks that were sent with these polls, to commit together with their deliveries. It also rewinds
// the queue scan to the acked messages, because a FIFO key's next message may directly follow them.
func (d *dispatcher) pendingAcks(group []*waiter) (acks []*ackJob) {
	for _, w := range group {
		if !w.hasPendingAcks() {
			continue
		}
		acks = append(acks, w.ack)
		if d.channel.FIFO {
			for _, r := range w.ack.receipts {
				d.scanStart.rewindTo(int64(r.Message))
			}
		}
	}
	return acks
}

// completePollsWithAcks completes the waiting polls that came with acks, so that a slow queue scan does not delay those acks.
// It returns the other polls.
func (d *dispatcher) completePollsWithAcks(line []*waiter) []*waiter {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	return slices.DeleteFunc(line, func(w *waiter) bool {
		if !w.removed && w.hasPendingAcks() {
			d.completeWaiter(w, nil)
		}
		return w.removed
	})
}
