package readbudget

import (
	"context"
	"sync"
	"time"
)

// Client is the receiver of pages. Its transport reports each write, so that a pool can tell a stalled client from a slow
// one. A nil Client, such as a reader within the broker, is never interrupted.
type Client struct {
	Unsent    func() int // returns the bytes that the kernel buffers for the client, or 0 if that is unknown
	Interrupt func()     // makes the running write fail; it is called only between BeginWrite and EndWrite

	mu        sync.Mutex
	writes    int64
	writing   bool
	firstRead time.Time
}

// BeginWrite reports that a write to the client begins. Only one may run at a time.
func (c *Client) BeginWrite() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writes++
	c.writing = true
}

// EndWrite reports that the write has returned.
func (c *Client) EndWrite() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writing = false
}

// since returns when the client first asked for a turn.
func (c *Client) since() time.Time {
	if c == nil {
		return time.Time{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.firstRead.IsZero() {
		c.firstRead = time.Now()
	}
	return c.firstRead
}

// progress identifies a running write, and how far it has come. It is zero between writes.
type progress struct {
	write  int64
	unsent int
}

func (c *Client) progress() progress {
	if c == nil {
		return progress{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.writing {
		return progress{}
	}
	return progress{c.writes, c.Unsent()}
}

// interruptWrite makes a write fail, if it is still running.
func (c *Client) interruptWrite(write int64) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writing && c.writes == write {
		c.Interrupt()
	}
}

type clientKey struct{}

// WithClient returns a context that says for which client pages are read.
func WithClient(ctx context.Context, c *Client) context.Context {
	return context.WithValue(ctx, clientKey{}, c)
}

// ClientOf returns the client of a context, or nil.
func ClientOf(ctx context.Context) *Client {
	c, _ := ctx.Value(clientKey{}).(*Client)
	return c
}
