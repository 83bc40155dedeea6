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
	seen      progress  // at the last check
	seenSince time.Time // when that last changed
	blocked   bool      // a write has made no progress for a whole checkInterval
	knownSlow bool      // it has made progress after that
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

// MarkSlow reports that the client is working although it does not read, as a commit shows.
func (c *Client) MarkSlow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.knownSlow = true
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

// progress returns that of the running write, and whether the client has shown that it goes on after a pause.
func (c *Client) progress() (now progress, knownSlow bool) {
	if c == nil {
		return progress{}, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writing {
		now = progress{c.writes, c.Unsent()}
	}
	if now != c.seen {
		c.seen = now
		c.seenSince = time.Now()
		c.knownSlow = c.knownSlow || c.blocked
	} else if c.writing && time.Since(c.seenSince) >= checkInterval {
		c.blocked = true
	}
	return now, c.knownSlow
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
