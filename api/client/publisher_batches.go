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

// deliver retries a batch until each message has a result or is postponed while its key backs off.
func (p *Publisher) deliver(ctx context.Context, f *inFlightBatch, batch []*publication, partial bool) {
	var wait backoff
	for {
		if batch = p.begin(ctx, f, batch); len(batch) == 0 {
			return
		}
		err := p.send(ctx, f, batch, partial)
		if err == nil {
			return
		}
		if batch = p.failNonRetryable(batch, err); len(batch) == 0 {
			return
		}
		if concernsKey(err) {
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

// begin marks the messages of a batch as sent. It removes messages whose callers have given
// up, and those that would overtake a postponed one.
func (p *Publisher) begin(ctx context.Context, f *inFlightBatch, batch []*publication) []*publication {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready := make([]*publication, 0, len(batch))
	for _, m := range batch {
		switch {
		case m.state == withdrawn: // its caller has given up, and its memory is already released
		case ctx.Err() != nil && m.maybeStored:
			p.complete(m, api.Published{}, &UnansweredError{ErrClosed})
		case ctx.Err() != nil:
			p.complete(m, api.Published{}, ErrClosed)
		case f.blockedKeys[m.message.RoutingKey]:
			f.postponed = append(f.postponed, m)
		default:
			m.state = sent
			ready = append(ready, m)
		}
	}
	return ready
}

// send publishes a batch and passes each message's result to its caller. If it returns an error, no caller has received
// a result. If the server rejects the batch, none of it was stored, so send repeats the request with partial=true to
// let each message succeed or fail separately.
func (p *Publisher) send(ctx context.Context, f *inFlightBatch, batch []*publication, partial bool) error {
	request := Batch{Messages: make([]api.Message, len(batch)), Partial: partial}
	for i, m := range batch {
		request.Messages[i] = m.message
	}
	var headers http.Header
	if p.config.RetryFor > 0 { // ask the server not to wait, because the publisher does its own backoff per routing key
		headers = http.Header{"Prefer": {api.PreferNoWait}}
	}
	result, err := p.client.publishBatch(ctx, p.channel, request, headers)
	if err == nil && len(result.Messages) != len(batch) {
		err = fmt.Errorf("publish %d messages: %d results", len(batch), len(result.Messages))
	}
	switch {
	case err == nil:
		p.respond(f, batch, result.Messages)
		return nil
	case len(batch) == 1 || !mayConcernOneMessage(err):
		return err
	case !partial:
		return p.send(ctx, f, batch, true)
	case concernsKey(err):
		return err // none of the messages can be stored now
	default:
		p.sendHalves(ctx, f, batch)
		return nil
	}
}

// concernsKey reports whether a temporary error may affect only some routing keys.
func concernsKey(err error) bool {
	return refusedWith(err, domain.QueueFull) || refusedWith(err, domain.Busy)
}

// sendHalves sends the halves of a batch separately. This is necessary if the server rejects the batch as a whole, even with
// partial=true.
func (p *Publisher) sendHalves(ctx context.Context, f *inFlightBatch, batch []*publication) {
	p.mu.Lock()
	for _, m := range batch {
		if m.state == withdrawn {
			p.pendingLimit.Release(m.weight)
		} else {
			m.state = waiting
		}
	}
	p.mu.Unlock()
	p.deliver(ctx, f, batch[:len(batch)/2], true)
	p.deliver(ctx, f, batch[len(batch)/2:], true)
}

// mayConcernOneMessage reports whether one message may be the reason for the refusal of a whole
// request.
func mayConcernOneMessage(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return false
	}
	if concernsKey(err) {
		return true
	}
	switch problem.Status {
	case http.StatusBadRequest, http.StatusConflict, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return true
	default:
		return false
	}
}

// respond passes the results to the callers, and postpones the messages that failed with a temporary error.
func (p *Publisher) respond(f *inFlightBatch, batch []*publication, results []api.Published) {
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
func (p *Publisher) failNonRetryable(batch []*publication, err error) (again []*publication) {
	f := outcomeOf(err)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range batch {
		m.maybeStored = m.maybeStored || f.maybeStored
		switch {
		case m.state == withdrawn:
			p.pendingLimit.Release(m.weight)
		case f.temporary && (!f.maybeStored || m.message.DedupID != "") && time.Now().Before(m.retryDeadline):
			m.state = waiting
			again = append(again, m)
		case m.maybeStored:
			p.complete(m, api.Published{}, &UnansweredError{err})
		default:
			p.complete(m, api.Published{}, err)
		}
	}
	return again
}

// outcome describes an error of a publish.
type outcome struct {
	temporary   bool // the same request may succeed later
	maybeStored bool // the server may have stored the messages
}

func outcomeOf(err error) outcome {
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return outcomeOfProblem(problem)
	}
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		return outcome{temporary: true}
	}
	return outcome{temporary: true, maybeStored: true}
}

func outcomeOfProblem(problem *api.Problem) outcome {
	switch {
	case problem.Status == http.StatusTooManyRequests:
		return outcome{temporary: true}
	case problem.Status == http.StatusServiceUnavailable && problem.Code != "":
		return outcome{temporary: true, maybeStored: problem.Uncertain}
	case problem.Code == domain.Internal:
		return outcome{maybeStored: true}
	case problem.Status >= http.StatusInternalServerError: // any other 5xx status comes from a proxy, not from the broker
		return outcome{temporary: true, maybeStored: true}
	default:
		return outcome{}
	}
}
