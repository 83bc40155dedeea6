package client

import (
	"context"
	"errors"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

var errNoFailurePolicy = errors.New("ReportFailures needs a point without partitions, commits, and a Concurrency of 1")

// failurePolicy is a handler that reports the failures of another one to the point.
type failurePolicy struct {
	client        *Client
	stream, point string
	handle        batchHandler
	ending        <-chan struct{}
}

// batch handles a failed batch again message by message, to find the one that fails.
func (p failurePolicy) batch(ctx context.Context, batch []Message) error {
	if len(batch) > 1 {
		if err := safely(func() error { return p.handle(ctx, batch) }); err == nil || errors.Is(err, ErrStop) {
			return err
		}
	}
	var stop error
	for _, m := range batch {
		switch err := p.one(ctx, m); {
		case errors.Is(err, ErrStop):
			stop = err // the whole batch counts as handled, so the rest follows first
		case err != nil:
			return err
		}
	}
	return stop
}

// one calls the handler until it succeeds, or the point has given up on the message.
func (p failurePolicy) one(ctx context.Context, m Message) error {
	if m.Lease != (domain.Lease{}) {
		return errNoFailurePolicy
	}
	for wait := (backoff{}); ; {
		failure := safely(func() error { return p.handle(ctx, []Message{m}) })
		if failure == nil || errors.Is(failure, ErrStop) || ctx.Err() != nil {
			return failure
		}
		outcome, err := p.report(ctx, m, failure)
		switch {
		case err != nil && !outcomeOf(err).temporary:
			return errors.Join(failure, err)
		case outcome == "parked":
			return nil
		case outcome == "stopped":
			return failure
		}
		select {
		case <-time.After(wait.next()):
		case <-p.ending:
			return failure
		}
	}
}

// report counts a failure. Only the next message of a point can fail, so it commits the earlier ones.
func (p failurePolicy) report(ctx context.Context, m Message, failure error) (outcome string, err error) {
	if m.Offset > 0 {
		_, err := p.client.CommitPoint(ctx, p.stream, p.point, api.PointCommit{Epoch: m.Epoch, Offset: new(m.Offset - 1)})
		if refusedWith(err, domain.CommitBehind) {
			return "parked", nil // by an earlier report whose response was lost
		}
		if err != nil {
			return "", err
		}
	}
	result, err := p.client.FailPoint(ctx, p.stream, p.point, m.Offset, reasonOf(failure))
	return result.Outcome, err
}
