// Package budget bounds the memory of input that the broker has begun to read and not yet stored.
//
// A broker has one Pool. Each HTTP request, WebSocket frame and AMQP connection has an Account, which is charged before
// memory is allocated. A charge is one atomic operation and never waits for room, so accounts cannot deadlock.
//
// The more an account holds, the earlier it is refused: bulk input may fill three quarters of the pool, medium input
// all of it, and small input a reserve on top. So ordinary clients continue while large ones are held back.
// Above all of these lie the reserves of package priority: one for quiet channels, and one for input that finishes accepted work.
//
// What Durable Streams appends decode from their bodies has separate room, for which they wait (TakeInTurn).
//
// Publishes over HTTP are also limited in number, because a waiting request costs memory however small its body is.
package budget

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

// Sizes in bytes.
const (
	Default = 96 << 20  // default pool size
	Small   = 256 << 10 // a client holding at most this many bytes may use the reserve of a full pool
	Message = 512       // memory overhead counted per message, on top of its own size
)

// ErrExhausted is returned when the memory budget has no room for the requested bytes.
var ErrExhausted = &domain.Error{
	Code: domain.Overloaded, Index: -1, RetryAfter: time.Second,
	Message: "The broker's input budget is exhausted. Nothing of this request was stored; try again.",
}

// Pool is a broker's memory budget for input that is not yet stored.
type Pool struct {
	size      int64
	used      atomic.Int64
	publishes *waitingPublishes
	turns     *semaphore.Weighted // the room for the charges that have waited for their turn
	inTurn    atomic.Int64        // the bytes taken from turns
}

// New returns a pool of size bytes, or of Default for 0.
func New(size int64) *Pool {
	if size == 0 {
		size = Default
	}
	p := &Pool{size: size, publishes: &waitingPublishes{channels: map[string]*channelLoad{}}}
	p.turns = semaphore.NewWeighted(p.Share())
	return p
}

// Used returns the number of bytes currently reserved in the pool.
func (p *Pool) Used() int64 { return p.used.Load() + p.inTurn.Load() }

// Share returns the cap on how much of one account's memory counts against the pool. The cap lets any valid request fit
// on an idle broker. Because usage beyond it is not counted, a caller whose input has no other limit must reject input
// larger than this.
func (p *Pool) Share() int64 { return p.size / 2 }

// Account returns an empty account.
func (p *Pool) Account() Account { return Account{pool: p} }

// AccountFor returns an empty account that may use the reserve of a class.
func (p *Pool) AccountFor(class priority.Class) Account { return Account{pool: p, class: class} }

// Account tracks the memory that one client has reserved in a pool. It is not safe for concurrent use.
type Account struct {
	pool      *Pool
	class     priority.Class
	heldBytes int64
	turnBytes int64        // taken from the pool's turns
	inReserve bool         // a charge would have been refused without the reserve of the class
	channel   *channelLoad // where the account is counted as a waiting publish; nil if it is none
}

// LeaveReserve makes the account an ordinary one. It returns ErrExhausted if that would have been refused by now.
func (a *Account) LeaveReserve() error {
	a.class = priority.Ordinary
	if a.inReserve {
		return ErrExhausted
	}
	return nil
}

// Held returns the bytes that were taken and not released.
func (a *Account) Held() int64 { return a.heldBytes }

// Take charges n bytes, or returns ErrExhausted.
func (a *Account) Take(n int64) error { return a.take(n, a.heldBytes+n > a.pool.size/16) }

// TakeBulk reserves n bytes like Take, but under the pool's stricter limit for bulk input. It is for input that the
// client may leave open indefinitely.
func (a *Account) TakeBulk(n int64) error { return a.take(n, true) }

// TakeInTurn is Take for a client that does not repeat a refused request: it waits instead, and fails only if ctx ends.
// Such charges have a room of their own, as large as the pool's Share, so that neither the bodies of waiting requests nor
// other input can take it. A small account does not wait behind large ones while the pool has room for it.
//
// An account may call it once before it is closed. It is no method, because those of Account are visible to users.
func TakeInTurn(ctx context.Context, a *Account, n int64) error {
	if a.heldBytes+n <= Small && a.Take(n) == nil {
		return nil
	}
	turn := min(n, a.pool.Share())
	if err := a.pool.turns.Acquire(ctx, turn); err != nil {
		return err
	}
	a.turnBytes = turn
	a.pool.inTurn.Add(turn)
	return nil
}

func (a *Account) take(n int64, bulk bool) error {
	ordinary := a.pool.ceiling(a.heldBytes+n, bulk)
	ceiling := ordinary
	if reserve, largest := a.class.InputReserve(a.pool.size); a.heldBytes+n <= largest {
		ceiling = a.pool.ceiling(Small, false) + reserve
	}
	for charge := a.poolUsageDelta(n); charge > 0; {
		used := a.pool.used.Load()
		if used+charge > ceiling {
			return ErrExhausted
		}
		if a.pool.used.CompareAndSwap(used, used+charge) {
			a.inReserve = a.inReserve || used+charge > ordinary
			break
		}
	}
	a.hold(n)
	return nil
}

// hold records that the account has grown by n bytes, or shrunk if n is negative.
func (a *Account) hold(n int64) {
	a.heldBytes += n
	if a.channel != nil {
		a.channel.bytes.Add(n)
	}
}

// ceiling returns how far an ordinary account that holds so many bytes may fill the pool.
func (p *Pool) ceiling(held int64, bulk bool) int64 {
	switch {
	case held <= Small:
		return p.size + p.size/4
	case bulk:
		return p.size - p.size/4
	default:
		return p.size
	}
}

// poolUsageDelta returns how much the pool's usage changes when the account changes by n bytes.
func (a *Account) poolUsageDelta(n int64) int64 {
	return min(a.heldBytes+n, a.pool.Share()) - min(a.heldBytes, a.pool.Share())
}

// Release returns n bytes to the pool.
func (a *Account) Release(n int64) {
	if n > 0 {
		a.pool.used.Add(a.poolUsageDelta(-n))
		a.hold(-n)
	}
}

// Close returns all that the account holds to the pool. The account can be reused.
func (a *Account) Close() {
	a.Release(a.heldBytes)
	if a.turnBytes > 0 {
		a.pool.inTurn.Add(-a.turnBytes)
		a.pool.turns.Release(a.turnBytes)
		a.turnBytes = 0
	}
	if a.channel != nil {
		a.endPublish()
	}
	a.inReserve = false
}

// ReadAll reads r to its end, reserving memory from the budget before each allocation. size is the expected length, or
// -1 if unknown. The caller must limit both size and the actual length of r.
func (a *Account) ReadAll(r io.Reader, size int64) ([]byte, error) {
	if size < 0 {
		size = 511
	}
	if err := a.Take(size); err != nil {
		return nil, err
	}
	data := make([]byte, 0, size+1) // one spare byte, to detect EOF without growing
	for {
		n, err := r.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		switch {
		case err == io.EOF: // not errors.Is: a wrapped EOF means that the input was truncated
			return data, nil
		case err != nil:
			return nil, err
		case len(data) == cap(data):
			if err := a.Take(int64(len(data))); err != nil {
				return nil, err
			}
			data = append(make([]byte, 0, 2*len(data)), data...)
		}
	}
}
