package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// blockedAckTimeout is how long a queue's blocked settlements wait for a lock before yielding the connection to the next queue.
const blockedAckTimeout = "500ms"

// blockedAcks are the acks and other settlements of one queue that have left their round. The deliverer's mu guards callers.
type blockedAcks struct {
	batch.Coalescer[batch.Job]
	callerCount int
}

// mustRetryBlocked reports whether a round has met a lock or lost its connection. Settlements are idempotent, so they can run again.
func mustRetryBlocked(err error) bool { return isBusy(err) || eventstore.Unreachable(err) }

// retryBlocked runs an ackJob or settleJob whose round has ended with roundErr, and waits for locks up to core.BatchTimeout. Each
// queue gets its own transaction, and they take turns on a few connections, so that blocked queues cannot exhaust the pool.
func (dl *Deliverer) retryBlocked(ctx context.Context, queue domain.ChannelID, job batch.Job, roundErr error) error {
	held, leave := dl.joinBlockedAcks(queue)
	defer leave()
	for deadline := time.Now().Add(core.BatchTimeout); ; {
		switch err := held.Submit(ctx, job); {
		case isBusy(err) && time.Now().Before(deadline):
		case stmt.Uncertain(roundErr):
			return stmt.MaybeExecuted(err)
		default:
			return err
		}
	}
}

func (dl *Deliverer) joinBlockedAcks(queue domain.ChannelID) (held *blockedAcks, leave func()) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if held = dl.blockedAcks[queue]; held == nil {
		held = &blockedAcks{Coalescer: batch.Coalescer[batch.Job]{
			Parallel:  1,
			MinItems:  batch.MinItems,
			MaxItems:  batch.MaxItems,
			MaxWeight: batch.MaxBytes,
			Run:       dl.commitBlockedAcks,
			Separable: batch.Separable,
			Start:     dl.env.Workers.Run,
		}}
		dl.blockedAcks[queue] = held
	}
	held.callerCount++
	return held, func() {
		dl.mu.Lock()
		defer dl.mu.Unlock()
		held.callerCount--
		if held.callerCount == 0 {
			delete(dl.blockedAcks, queue)
		}
	}
}

func (dl *Deliverer) commitBlockedAcks(jobs []batch.Job) error {
	dl.blockedAckSlots <- struct{}{}
	defer func() { <-dl.blockedAckSlots }()
	acks := jobsOfType[*ackJob](jobs)
	settles := jobsOfType[*settleJob](jobs)
	statements := append([]stmt.Statement{stmt.NoRow(shortLockTimeoutSQL, blockedAckTimeout)}, lockSettlements(acks, settles, blockedAckTimeout)...)
	if len(acks) > 0 {
		statements = append(statements, ackBatchStatement(acks, true))
	}
	for _, s := range settles {
		statements = append(statements, s.statement)
	}
	return dl.env.Commit(dl.env.Metrics.ConsumeCommits, statements...)
}

func isBusy(err error) bool { return errors.Is(err, &domain.Error{Code: domain.Busy}) }
