package ws

import (
	"context"
	"errors"
	"sync"

	"leat/api"
	"leat/api/internal/wire"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// settlement is a settlement that a frame requests.
type settlement struct {
	frameID  int64
	receipts []string
	do       func(ctx context.Context) (api.SettleResult, error) // for runConcurrently
	nack     *commands.NackRequest                               // for runNacks
}

// settler runs the settlements of one frame type, and responds to them in order. Those that arrive during a batch form the next.
type settler struct {
	context context.Context //nolint:containedctx // for the settlements, which may continue for a moment after the session
	run     func(context.Context, []settlement) []settleOutcome
	// distinct ends a batch before a frame that repeats a receipt, because their order decides the outcome.
	distinct bool

	mu              sync.Mutex
	pending         []settlement
	pendingReceipts int // number of receipts in the queued settlements
	workerRunning   bool
	closed          bool
	workerDone      sync.WaitGroup // waits for the worker goroutine
}

const (
	// maxPendingReceipts limits the total number of receipts in queued settlements.
	maxPendingReceipts = 20_000
	maxFramesPerBatch  = 64
)

// add queues a settlement. It never blocks, because the goroutine that reads frames must also read pongs.
func (q *settler) add(ctx context.Context, s *session, one settlement) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return context.Cause(ctx)
	}
	if q.pendingReceipts+len(one.receipts)+len(q.pending) > maxPendingReceipts {
		return domain.NewError(domain.Busy, "%d settlements wait for the database.", len(q.pending))
	}
	q.pending = append(q.pending, one)
	q.pendingReceipts += len(one.receipts)
	if !q.workerRunning {
		q.workerRunning = true
		q.workerDone.Go(func() { q.settleLoop(ctx, s) })
	}
	return nil
}

// closeAndWait refuses new settlements and waits for the others.
func (q *settler) closeAndWait() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.workerDone.Wait()
}

func (q *settler) takePending() []settlement {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(len(q.pending), maxFramesPerBatch)
	if q.distinct && n > 1 {
		n = distinctPrefix(q.pending[:n])
	}
	if n == 0 {
		q.workerRunning = false
		q.pending = nil
		return nil
	}
	batch := q.pending[:n:n]
	q.pending = q.pending[n:]
	for _, one := range batch {
		q.pendingReceipts -= len(one.receipts)
	}
	return batch
}

// distinctPrefix returns the number of settlements before the first that has a receipt of an earlier one.
func distinctPrefix(list []settlement) int {
	first := map[string]int{}
	for i, one := range list {
		for _, receipt := range one.receipts {
			if at, seen := first[receipt]; seen && at < i {
				return i
			}
			first[receipt] = i
		}
	}
	return len(list)
}

// settleOutcome is the result of a settlement.
type settleOutcome struct {
	result api.SettleResult
	err    error
}

// runConcurrently runs settlements at the same time, so that the broker can combine them in one transaction.
func runConcurrently(ctx context.Context, batch []settlement) []settleOutcome {
	outcomes := make([]settleOutcome, len(batch))
	var all sync.WaitGroup
	for i, one := range batch[1:] {
		all.Go(func() { outcomes[i+1].result, outcomes[i+1].err = one.do(ctx) })
	}
	outcomes[0].result, outcomes[0].err = batch[0].do(ctx)
	all.Wait()
	return outcomes
}

// runNacks runs nacks in one transaction. They keep their order, which is that of their dead letters.
func (c *consumer) runNacks(ctx context.Context, batch []settlement) []settleOutcome {
	requests := make([]commands.NackRequest, len(batch))
	outcomes := make([]settleOutcome, len(batch))
	for i, one := range batch {
		requests[i] = *one.nack
	}
	results, errs := c.NackAll(ctx, requests)
	for i := range outcomes {
		outcomes[i] = settleOutcome{wire.Settled(results[i]), errs[i]}
	}
	return outcomes
}

// settleLoop settles until no settlement waits.
func (q *settler) settleLoop(ctx context.Context, s *session) {
	for batch := q.takePending(); batch != nil; batch = q.takePending() {
		outcomes := q.run(q.context, batch)
		for i := range batch {
			if err := sendSettleOutcome(ctx, s, batch[i].frameID, &outcomes[i]); err != nil {
				s.end(err) // end the session, but still execute the queued settlements
			}
		}
	}
}

// sendSettleOutcome sends the result of a settlement. A rejection goes to the client; any other error is returned and ends the
// session.
func sendSettleOutcome(ctx context.Context, s *session, id int64, o *settleOutcome) error {
	if o.err == nil {
		r := &o.result
		if len(r.Failed) > 0 {
			s.server.refusals.Items(len(r.Failed), r.Failed[0].Code, r.Failed[0].Detail, s.path, s.requestID, s.remoteAddrAttr())
		}
		return s.send(ctx, api.SettledFrame{
			Type: api.FrameSettled, ID: id, Settled: r.Settled, AlreadySettled: r.AlreadySettled, Failed: r.Failed,
			LeaseUntil: r.LeaseUntil, Position: r.Position,
		})
	}
	if _, ok := errors.AsType[*domain.Error](eventstore.FromPg(o.err)); !ok {
		return o.err
	}
	return s.send(ctx, api.ErrorFrame{Type: api.FrameError, Problem: s.logAndBuildProblem(o.err), ID: &id})
}
