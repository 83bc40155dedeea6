package commands

import (
	"context"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

// RetryNowRequest selects the messages of a queue that wait for a retry.
type RetryNowRequest struct {
	Queue        string
	Actor        string
	RoutingKey   *string    // nil is any; must not be empty
	FailedBefore *time.Time // default: when the command starts
	DryRun       bool       // count messages, and change nothing
	// Progress gets the result so far after each transaction. Default: none.
	Progress func(RetryNowResult)
}

// RetryNowResult counts the messages that are due now.
type RetryNowResult struct {
	Retried   int64
	CountedAt *time.Time // only in a dry run: it has counted no later failure
}

// RetryNow ends the backoff of failed messages, and returns their number, which may be 0. They keep their attempts and
// their order. Messages that a publisher, a snooze or an operator has delayed stay as they are. Many messages take several
// transactions. After an error, such as busy, call it again for the rest.
func (b Broker) RetryNow(ctx context.Context, req RetryNowRequest) (RetryNowResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return RetryNowResult{}, err
	}
	defer leave()
	var f check.Faults
	f.Label("actor", req.Actor)
	if req.RoutingKey != nil {
		f.Key(-1, "routingKey", *req.RoutingKey)
		if *req.RoutingKey == "" {
			f.Invalid(-1, "routingKey", "must not be empty: leave it out to retry all messages")
		}
	}
	if err := f.Err(); err != nil {
		return RetryNowResult{}, err
	}
	result, err := b.retryPages(ctx, req)
	if core.IsGone(err) {
		b.env.Channels.Forget(req.Queue)
		return b.retryPages(ctx, req)
	}
	return result, err
}

const retryNowSQL = `-- commands.retryNow
select r.retried, r.next from leat_core.retry_now($1, $2, $3, $4, nullif($5, ''), $6) r`

func (b Broker) retryPages(ctx context.Context, req RetryNowRequest) (result RetryNowResult, err error) {
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, req.Queue)
	if err != nil {
		return result, err
	}
	start, err := b.timeUpTo(ctx, req.FailedBefore)
	if err != nil {
		return result, err
	}
	if req.DryRun {
		result.CountedAt = start
	}
	for after := new(int64); after != nil; {
		select {
		case <-b.env.Stopping:
			return result, core.ShuttingDown()
		default:
		}
		var n int64
		if err := stmt.QueryRow(ctx, b.env.Pool, retryNowSQL, []any{ch.ID, req.RoutingKey, start, *after, req.Actor, req.DryRun}, &n, &after); err != nil {
			return result, err
		}
		if n == 0 {
			continue
		}
		result.Retried += n
		if !req.DryRun {
			b.env.Notifier.Committed(ch.ID)
		}
		if req.Progress != nil {
			req.Progress(result)
		}
	}
	return result, nil
}
