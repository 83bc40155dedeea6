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

// sendBatches sends batches until the queue is empty.
func (p *Publisher) sendBatches(ctx context.Context) {
	for {
		batch := p.take()
		if len(batch) == 0 {
			return
		}
		p.deliver(ctx, batch)
	}
}

// take removes the next batch from the queue. Without a batch, the goroutine ends.
func (p *Publisher) take() []*publication {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, bytes := 0, 0
	for n < len(p.queue) && n < p.config.BatchMessages {
		size := sizeOf(&p.queue[n].message)
		if n > 0 && bytes+size > p.config.BatchBytes {
			break
		}
		n, bytes = n+1, bytes+size
	}
	if n == 0 {
		p.running--
		return nil
	}
	batch := make([]*publication, n)
	copy(batch, p.queue)
	clear(p.queue[:n])
	p.queue = p.queue[n:]
	p.bytes -= bytes
	return batch
}

// deliver sends a batch until each of its messages has a result.
func (p *Publisher) deliver(ctx context.Context, batch []*publication) {
	var wait backoff
	for {
		if batch = p.begin(ctx, batch); len(batch) == 0 {
			return
		}
		err := p.send(ctx, batch, false)
		if err == nil {
			return
		}
		if batch = p.failed(batch, err); len(batch) == 0 {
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
// up.
func (p *Publisher) begin(ctx context.Context, batch []*publication) []*publication {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready := make([]*publication, 0, len(batch))
	for _, m := range batch {
		switch {
		case m.state == withdrawn: // abandon has released its memory already
		case ctx.Err() != nil && m.unsure:
			p.end(m, api.Published{}, &UnansweredError{ErrClosed})
		case ctx.Err() != nil:
			p.end(m, api.Published{}, ErrClosed)
		default:
			m.state = sent
			ready = append(ready, m)
		}
	}
	return ready
}

// send makes one request, and gives their results to the callers. After an error, no caller
// has a result. If the server refuses a batch, it has stored no message of it. Then send
// repeats the request with partial, so that each message succeeds or fails separately.
func (p *Publisher) send(ctx context.Context, batch []*publication, partial bool) error {
	request := Batch{Messages: make([]api.Message, len(batch)), Partial: partial}
	for i, m := range batch {
		request.Messages[i] = m.message
	}
	result, err := p.client.PublishBatch(ctx, p.channel, request)
	if err == nil && len(result.Messages) != len(batch) {
		err = fmt.Errorf("publish %d messages: %d results", len(batch), len(result.Messages))
	}
	switch {
	case err == nil:
		if waiting := p.answer(batch, result.Messages); len(waiting) > 0 {
			return p.sendLater(ctx, waiting)
		}
		return nil
	case len(batch) == 1 || !separable(err):
		return err
	case !partial:
		return p.send(ctx, batch, true)
	case isFull(err):
		return err // there is room for none of the messages
	default:
		return p.halve(ctx, batch)
	}
}

// sendLater sends the messages of a batch for which the queue had no room.
func (p *Publisher) sendLater(ctx context.Context, batch []*publication) error {
	full := api.NewProblem(domain.QueueFull, "The queue is full.")
	if batch = p.failed(batch, full); len(batch) > 0 {
		supervise.Sleep(ctx, domain.RetryFull)
		p.deliver(ctx, batch)
	}
	return nil
}

func isFull(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Code == domain.QueueFull
}

// halve sends the halves of a batch separately. This is necessary if the server refuses the
// batch as a whole, even with partial.
func (p *Publisher) halve(ctx context.Context, batch []*publication) error {
	for _, half := range [][]*publication{batch[:len(batch)/2], batch[len(batch)/2:]} {
		err := p.send(ctx, half, true)
		if err == nil {
			continue
		}
		// Only this half needs another attempt.
		p.deliver(ctx, p.failed(half, err))
	}
	return nil
}

// separable reports whether one message may be the reason for the refusal of a whole
// request.
func separable(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return false
	}
	if problem.Code == domain.QueueFull {
		return true // there may be room for some of the messages
	}
	switch problem.Status {
	case http.StatusBadRequest, http.StatusConflict, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return true
	default:
		return false
	}
}

// answer gives the results to the callers. It returns the messages for which the queue had no room.
func (p *Publisher) answer(batch []*publication, results []api.Published) (waiting []*publication) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, m := range batch {
		if e := results[i].Error; e != nil && e.Code == domain.QueueFull {
			waiting = append(waiting, m)
		} else {
			p.end(m, results[i], itemError(e))
		}
	}
	return waiting
}

// itemError returns the refusal of one message in a batch.
func itemError(item *api.ProblemItem) error {
	if item == nil {
		return nil
	}
	problem := api.NewProblem(item.Code, item.Detail)
	problem.Errors = []api.ProblemItem{{Field: item.Field, Code: item.Code, Detail: item.Detail}}
	return problem
}

// failed ends the messages that the client must not send again, and returns the others.
func (p *Publisher) failed(batch []*publication, err error) (again []*publication) {
	f := outcomeOf(err)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range batch {
		m.unsure = m.unsure || f.unsure
		switch {
		case m.state == withdrawn:
			p.room.Release(m.weight)
		case f.temporary && (!f.unsure || m.message.DedupID != "") && time.Now().Before(m.until):
			m.state = waiting
			again = append(again, m)
		case m.unsure:
			p.end(m, api.Published{}, &UnansweredError{err})
		default:
			p.end(m, api.Published{}, err)
		}
	}
	return again
}

// outcome describes an error of a publish.
type outcome struct {
	temporary bool // the same request may succeed later
	unsure    bool // the server may have stored the messages
}

func outcomeOf(err error) outcome {
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return outcomeOfProblem(problem)
	}
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		return outcome{temporary: true}
	}
	return outcome{temporary: true, unsure: true}
}

func outcomeOfProblem(problem *api.Problem) outcome {
	switch {
	case problem.Status == http.StatusTooManyRequests:
		return outcome{temporary: true}
	case problem.Status == http.StatusServiceUnavailable && problem.Code != "":
		return outcome{temporary: true, unsure: problem.Uncertain}
	case problem.Code == domain.Internal:
		return outcome{unsure: true}
	case problem.Status >= http.StatusInternalServerError: // the answer of a proxy
		return outcome{temporary: true, unsure: true}
	default:
		return outcome{}
	}
}
