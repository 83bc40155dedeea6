package readbudget

import (
	"context"
	"time"
)

const (
	// checkInterval is how often a hold is checked. It is also the longest turn: a read that takes longer is searching or
	// waiting for a lock, and others need not wait for that.
	checkInterval = time.Second
	// hugeTurn is the longest turn among huge messages. A busy machine needs seconds for each, and must not read them all at once.
	hugeTurn = 5 * time.Second
	// stalledAfter is the time without progress after which a client loses its memory, if others wait for it.
	stalledAfter = 3 * time.Second
	// stuckAfter is the time for which slow clients may keep all others from reading, although they make progress.
	stuckAfter = 10 * time.Second
)

// Hold is the memory of one page. Add and Release do nothing for a nil Hold.
type Hold struct {
	pool      *Pool
	client    *Client
	pageBytes int
	turnAt    time.Time // when its turn began

	// The pool's mutex guards these fields.
	bytes       int
	loading     bool // between Read and Add
	inTurn      bool
	released    bool
	timer       *time.Timer
	seen        progress  // of the client, at the last check
	seenSince   time.Time // when that last changed
	onReclaimed func()
}

// Hold returns an empty hold, for memory that is already there, or that the caller can do without.
func (p *Pool) Hold(client *Client) *Hold { return &Hold{pool: p, client: client} }

func (p *Pool) holdInTurn(client *Client, pageBytes int) *Hold {
	h := &Hold{pool: p, client: client, pageBytes: pageBytes, turnAt: time.Now(), loading: true, inTurn: true}
	p.mu.Lock()
	defer p.mu.Unlock()
	h.timer = time.AfterFunc(checkInterval, h.check)
	return h
}

// PageBytes returns the size of payloads and headers from which the page must get no further message.
func (h *Hold) PageBytes() int { return h.pageBytes }

// OnReclaimed sets a function that is called if the pool takes the memory back. It must not block.
func (h *Hold) OnReclaimed(drop func()) {
	h.pool.mu.Lock()
	defer h.pool.mu.Unlock()
	h.onReclaimed = drop
}

// Add ends the read, and charges memory that the page takes until it is sent. A negative number returns some.
func (h *Hold) Add(bytes int) {
	if h == nil {
		return
	}
	h.pool.mu.Lock()
	defer h.pool.mu.Unlock()
	if h.loading { // until now, the size was only a guess
		h.pool.adaptTurns(bytes, h.pageBytes)
	} else {
		bytes += h.bytes
	}
	if !h.released {
		h.keep(bytes)
	}
}

// TryAdd adds bytes to the hold if the first half of the pool has room for them, or if they stay within its Allowance.
func (h *Hold) TryAdd(bytes int) bool {
	p := h.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if total := h.bytes + bytes; h.released || total > Allowance && p.used+bytes > p.size/2 {
		return false
	}
	h.keep(h.bytes + bytes)
	return true
}

// Release returns the memory to the pool. It may be called more than once.
func (h *Hold) Release() {
	if h == nil {
		return
	}
	h.pool.mu.Lock()
	defer h.pool.mu.Unlock()
	h.release()
}

// keep ends the read, sets the hold's size, and schedules its checks. The caller holds the pool's mutex.
func (h *Hold) keep(bytes int) {
	h.loading = false
	h.resize(bytes)
	if h.timer != nil {
		h.timer.Stop()
	}
	if bytes > Allowance {
		h.seenSince = time.Now()
		h.timer = time.AfterFunc(checkInterval, h.check)
	}
}

func (h *Hold) release() {
	h.keep(0)
	h.released = true
}

// resize ends the hold's turn, and sets its size. The caller holds the pool's mutex.
func (h *Hold) resize(bytes int) {
	p := h.pool
	if h.inTurn {
		h.inTurn = false
		p.reading--
	}
	p.used += p.counted(bytes) - p.counted(h.bytes)
	h.bytes = bytes
	p.admit()
}

// check ends a turn that has lasted too long, or reclaims the memory if others need it more.
func (h *Hold) check() {
	now, knownSlow := h.client.progress()
	h.pool.mu.Lock()
	reclaimed := false
	switch {
	case h.loading && h.pool.expectsHugePages() && time.Since(h.turnAt) < hugeTurn:
		h.timer.Reset(checkInterval)
	case h.loading:
		h.resize(h.pageBytes / 2) // a guess, until the read ends
	case h.bytes <= Allowance:
	case h.mustYield(now, knownSlow):
		reclaimed = true
		h.release()
	default:
		h.timer.Reset(checkInterval)
	}
	drop := h.onReclaimed
	h.pool.mu.Unlock()
	if reclaimed {
		h.client.interruptWrite(now.write)
		if drop != nil {
			drop()
		}
	}
}

// mustYield notes the client's progress, and reports whether the hold has to give way. The caller holds the pool's mutex.
func (h *Hold) mustYield(now progress, knownSlow bool) bool {
	if now != h.seen {
		h.seen = now
		h.seenSince = time.Now()
	}
	// TCP reports the progress of a slow client in steps that may be half a minute apart. Between writes, yielding
	// disconnects nobody.
	stalled := time.Since(h.seenSince) >= stalledAfter && (!knownSlow || now.write == 0)
	waited, stuck := h.pool.shortage()
	return stalled && waited >= checkInterval || stuck >= stuckAfter
}

type holdKey struct{}

// WithHold returns a context that tells queries the limit of the hold's page.
func WithHold(ctx context.Context, h *Hold) context.Context {
	return context.WithValue(ctx, holdKey{}, h)
}

// PageBytes returns the limit for a page that is read with ctx. It is never more than most, the query's own limit.
func PageBytes(ctx context.Context, most int) int {
	if h, ok := ctx.Value(holdKey{}).(*Hold); ok {
		return min(most, h.pageBytes)
	}
	return most
}
