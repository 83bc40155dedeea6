package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// sendWithRetries retries a batch until each message has a result or is postponed while its key backs off.
func (p *Publisher) sendWithRetries(ctx context.Context, f *inFlightBatch, batch []*pendingPublish, partial bool) {
	var wait backoff
	for {
		if batch = p.markInFlight(ctx, f, batch); len(batch) == 0 {
			return
		}
		err := p.send(ctx, f, batch, partial)
		if err == nil {
			return
		}
		if batch = p.failNonRetryable(batch, err); len(batch) == 0 {
			return
		}
		if mayBeKeySpecific(err) {
			f.postpone(batch)
			return
		}
		after := wait.next()
		if problem, ok := errors.AsType[*api.Problem](err); ok {
			after = max(after, problem.RetryAfter)
		}
		supervise.Sleep(ctx, after)
	}
}

// markInFlight marks the messages of a batch as sent. It removes messages whose callers have given
// up, and those that would overtake a postponed one.
func (p *Publisher) markInFlight(ctx context.Context, f *inFlightBatch, batch []*pendingPublish) []*pendingPublish {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready := make([]*pendingPublish, 0, len(batch))
	for _, m := range batch {
		switch {
		case m.state == publishCancelled: // its caller has given up, and its memory is already released
		case ctx.Err() != nil && m.maybeStored:
			p.complete(m, api.Published{}, &UnansweredError{ErrClosed})
		case ctx.Err() != nil:
			p.complete(m, api.Published{}, ErrClosed)
		case f.postponedKeys[m.message.RoutingKey]:
			f.postponed = append(f.postponed, m)
		default:
			m.state = publishInFlight
			ready = append(ready, m)
		}
	}
	return ready
}

// send publishes a batch and passes each message's result to its caller. If it returns an error, no caller has received
// a result. If the server rejects the batch, none of it was stored, so send repeats the request with partial=true to
// let each message succeed or fail separately.
func (p *Publisher) send(ctx context.Context, f *inFlightBatch, batch []*pendingPublish, partial bool) error {
	request := Batch{Messages: make([]api.Message, len(batch)), Partial: partial}
	for i, m := range batch {
		request.Messages[i] = m.message
	}
	var headers http.Header
	if p.config.RetryFor > 0 { // ask the server not to wait, because the publisher does its own backoff per routing key
		headers = http.Header{"Prefer": {api.PreferNoWait}}
	}
	result, err := p.client.publishBatch(ctx, p.channel, request, headers, callUnlessStalled)
	if err == nil && len(result.Messages) != len(batch) {
		err = fmt.Errorf("publish %d messages: %d results", len(batch), len(result.Messages))
	}
	switch {
	case err == nil:
		p.dispatchResults(f, batch, result.Messages)
		return nil
	case len(batch) == 1 || !mayBeMessageSpecific(err):
		return err
	case !partial:
		return p.send(ctx, f, batch, true)
	case mayBeKeySpecific(err):
		return err // none of the messages can be stored now
	default:
		p.sendHalves(ctx, f, batch)
		return nil
	}
}

// mayBeKeySpecific reports whether a temporary error may affect only some routing keys.
func mayBeKeySpecific(err error) bool {
	return hasErrorCode(err, domain.QueueFull) || hasErrorCode(err, domain.Busy)
}

// sendHalves sends the halves of a batch separately. This is necessary if the server rejects the batch as a whole, even with
// partial=true.
func (p *Publisher) sendHalves(ctx context.Context, f *inFlightBatch, batch []*pendingPublish) {
	p.mu.Lock()
	for _, m := range batch {
		if m.state == publishCancelled {
			p.pendingBytesLimit.Release(m.reservedBytes)
		} else {
			m.state = publishQueued
		}
	}
	p.mu.Unlock()
	p.sendWithRetries(ctx, f, batch[:len(batch)/2], true)
	p.sendWithRetries(ctx, f, batch[len(batch)/2:], true)
}

// mayBeMessageSpecific reports whether one message may be the reason for the refusal of a whole
// request.
func mayBeMessageSpecific(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return false
	}
	if mayBeKeySpecific(err) {
		return true
	}
	switch problem.Status {
	case http.StatusBadRequest, http.StatusConflict, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return true
	default:
		return false
	}
}

// dispatchResults passes the results to the callers, and postpones the messages that failed with a temporary error.
func (p *Publisher) dispatchResults(f *inFlightBatch, batch []*pendingPublish, results []api.Published) {
	p.mu.Lock()
	for i, m := range batch {
		if results[i].Error == nil {
			p.complete(m, results[i], nil)
		}
	}
	p.mu.Unlock()
	for i := range batch {
		if e := results[i].Error; e != nil {
			f.postpone(p.failNonRetryable(batch[i:i+1], itemError(e)))
		}
	}
}

// itemError returns the refusal of one message in a batch.
func itemError(item *api.ProblemItem) error {
	problem := api.NewProblem(item.Code, item.Detail)
	problem.Errors = []api.ProblemItem{{Field: item.Field, Code: item.Code, Detail: item.Detail}}
	return problem
}

// failNonRetryable fails the messages that must not be retried, and returns the others.
func (p *Publisher) failNonRetryable(batch []*pendingPublish, err error) (toRetry []*pendingPublish) {
	f := classifyPublishError(err)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range batch {
		m.maybeStored = m.maybeStored || f.maybeStored
		switch {
		case m.state == publishCancelled:
			p.pendingBytesLimit.Release(m.reservedBytes)
		case f.temporary && (!f.maybeStored || m.message.DedupID != "") && time.Now().Before(m.retryDeadline):
			m.state = publishQueued
			toRetry = append(toRetry, m)
		case m.maybeStored:
			p.complete(m, api.Published{}, &UnansweredError{err})
		default:
			p.complete(m, api.Published{}, err)
		}
	}
	return toRetry
}

// publishErrorClass describes an error of a publish.
type publishErrorClass struct {
	temporary   bool // the same request may succeed later
	maybeStored bool // the server may have stored the messages
}

func classifyPublishError(err error) publishErrorClass {
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return classifyProblem(problem)
	}
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		return publishErrorClass{temporary: true}
	}
	return publishErrorClass{temporary: true, maybeStored: true}
}

func classifyProblem(problem *api.Problem) publishErrorClass {
	switch {
	case problem.Status == http.StatusTooManyRequests:
		return publishErrorClass{temporary: true}
	case problem.Status == http.StatusServiceUnavailable && problem.Code != "":
		return publishErrorClass{temporary: true, maybeStored: problem.Uncertain}
	case problem.Code == domain.Internal:
		return publishErrorClass{maybeStored: true}
	case problem.Status >= http.StatusInternalServerError: // any other 5xx status comes from a proxy, not from the broker
		return publishErrorClass{temporary: true, maybeStored: true}
	default:
		return publishErrorClass{}
	}
}
