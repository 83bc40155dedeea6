package async

import (
	"context"
	"errors"
	"time"

	"github.com/ThreeDotsLabs/watermill"

	"leat/eventstore/supervise"
)

// minBackoff is the wait after a first error. It doubles with each further error.
const minBackoff = 50 * time.Millisecond

// errNothingFetched represents a read error that watermill's subscriber reports as "no messages".
var errNothingFetched = errors.New("the log could not be read: no result and no error")

// backoff decides when the subscriber begins its next transaction. It blocks until then, so that a wake-up can end the
// wait. Watermill would only let it return a fixed time to sleep.
type backoff struct {
	runner     *runner
	ctx        context.Context //nolint:containedctx // HandleError of the interface has no context
	task       *supervise.Task
	errorDelay time.Duration // pause after the last error; zero after a success
}

// The conditions of the two runners, whose tasks are named after the state of their generations.
var (
	_ = supervise.DeclareWork("live projections", `exists (select from leat.projections p, leat.position_seq s where p.position < s.last_value)`)
	_ = supervise.DeclareWork("building projections", `exists (select from leat.projections p where p.state <> 'live')`)
)

// supervisedTask returns the supervisor for one part of the service.
func (c Config) supervisedTask(name string) *supervise.Task {
	return &supervise.Task{Name: name, Logger: c.Logger, Backoff: supervise.Backoff{Min: minBackoff, Max: c.maxBackoff}}
}

// HandleError returns how long Watermill's subscriber should wait after a transaction. It relies on the outcome that
// the runner recorded, because the subscriber omits commit errors, and sets its "no message" argument after a failed
// read too.
func (b *backoff) HandleError(_ watermill.LoggerAdapter, _ bool, err error) time.Duration {
	r := b.runner
	if b.ctx.Err() != nil {
		return 0 // the end of the context has caused the error
	}
	if r.outcome.firstErr != nil {
		err = r.outcome.firstErr
	}
	if err == nil && !r.outcome.batchQueryReturned {
		err = errNothingFetched
	}
	if err != nil {
		if r.batchSize > 1 {
			r.batchSize /= 2 // the batch may have been too large for a time-out, or for the memory
		}
		if b.errorDelay > 0 || !errors.Is(err, errTxEnded) {
			b.task.Report(err)
		}
		b.errorDelay = b.task.Backoff.Next(b.errorDelay)
		supervise.Sleep(b.ctx, b.errorDelay)
		return 0
	}
	b.task.Report(nil)
	b.errorDelay = 0
	r.batchSize = min(r.batchSize*2, r.BatchSize)
	b.awaitWork()
	return 0
}

// awaitWork waits until there is something to do.
func (b *backoff) awaitWork() {
	r := b.runner
	if r.outcome.hasRetiredRows {
		signal(r.cleanupWake)
	}
	if r.outcome.hasMoreWork {
		return
	}
	timer := time.NewTimer(r.Look)
	defer timer.Stop()
	select {
	case <-b.ctx.Done():
	case <-r.catchUpRequested:
	case <-timer.C:
		for idle := true; idle; {
			idle = supervise.SleepIfIdle(b.ctx, b.task.Name, r.catchUpRequested)
		}
	}
}
