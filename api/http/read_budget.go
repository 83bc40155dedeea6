package httpapi

import (
	"context"
	"net/http"
	"time"

	"leat/api/internal/chunked"
	"leat/eventstore/readbudget"
)

// streamRead wraps a handler that returns messages of a stream. It shares its read budget with the subscriptions.
func (s *server) streamRead(handler func(*call) error) func(*call) error {
	return withinBudget(s.StreamReads, handler)
}

// logRead wraps a handler that returns events, or messages of queues. These have a read budget of their own, so that
// searches and exports never delay the readers of streams.
func (s *server) logRead(handler func(*call) error) func(*call) error {
	return withinBudget(s.logReads, handler)
}

// withinBudget runs a handler in its turn. Its queries learn the limit of their page from the context, and call.write
// charges the response. A handler that streams several pages begins a read for each.
func withinBudget(pool *readbudget.Pool, handler func(*call) error) func(*call) error {
	return func(c *call) error {
		c.readBudget = pool
		ctx, err := c.beginPage(c.ctx(), readbudget.MinPage)
		if err != nil {
			return err
		}
		defer func() { c.page.Release() }()
		c.r = c.r.WithContext(ctx)
		return handler(c)
	}
}

// beginPage releases the response's last page, waits for the turn to read the next, and returns the context for that.
func (c *call) beginPage(ctx context.Context, least int) (_ context.Context, err error) {
	c.page.Release()
	if c.page, err = c.readBudget.Read(ctx, c.client(), least); err != nil {
		return ctx, err
	}
	return readbudget.WithHold(ctx, c.page), nil
}

// client returns the receiver of the response, as a read budget sees it.
func (c *call) client() *readbudget.Client { return &requestInfoOf(c.r).recorder.client }

// newResponseRecorder returns the writer for a request's response.
func newResponseRecorder(w http.ResponseWriter, r *http.Request) *responseRecorder {
	return &responseRecorder{ResponseWriter: w, client: readbudget.Client{
		Unsent:    func() int { return chunked.Unsent(r.Context()) },
		Interrupt: func() { _ = http.NewResponseController(w).SetWriteDeadline(time.Now()) }, // fails only if the connection is closed
	}}
}
