package eventstore

import (
	"context"
	"sync"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	// minHeadPollInterval is the shortest time between two queries for the position up to which the log is safe to read.
	minHeadPollInterval = 20 * time.Millisecond
)

// Head tells readers of the log when the settled position (up to which no append is still open) has advanced. It
// queries the position once for all of them, and only while a reader waits.
type Head struct {
	store    *Store
	notifier *Notifier
	woken    chan struct{}

	mu          sync.Mutex
	settled     domain.Position
	waiterCount int
	advanced    chan struct{} // closed when the readable end of the log moves
}

// NewHead returns a Head, which tracks the readable end of the store's log and learns of commits from the notifier.
// Wait works only while Run is running.
func NewHead(store *Store, notifier *Notifier) *Head {
	h := &Head{store: store, notifier: notifier, woken: make(chan struct{}, 1), advanced: make(chan struct{})}
	notifier.Follow(h.wake)
	return h
}

// wake notes that events may have been appended. Without waiting readers it does nothing.
func (h *Head) wake() {
	if !h.hasWaiters() {
		return
	}
	select {
	case h.woken <- struct{}{}:
	default:
	}
}

// Wait blocks until the log is durable and settled (no append is still open) beyond after, and returns the position up
// to which it is. If the context ends first, it returns the context's error.
func (h *Head) Wait(ctx context.Context, after domain.Position) (domain.Position, error) {
	h.addWaiters(1)
	defer h.addWaiters(-1)
	h.wake() // catch events appended before this reader registered
	for {
		h.mu.Lock()
		settled := h.settled
		moved := h.advanced
		h.mu.Unlock()
		if settled > after {
			return settled, nil
		}
		select {
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-moved:
		}
	}
}

func (h *Head) addWaiters(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.waiterCount += n
	if h.waiterCount == 0 {
		h.settled = 0 // the next reader must query again: a failover may have lost events
	}
}

// Run keeps track of the readable end of the log until the context ends, and then returns nil. It retries while the
// database is unavailable.
func (h *Head) Run(ctx context.Context) error {
	task := supervise.Task{Name: "log head", Logger: h.store.logger()}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-h.woken:
		case <-time.After(h.notifier.LookEvery()): // poll, in case an append came without a notification
		}
		if !h.hasWaiters() {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, 15*time.Second) // the connection may hang without an error
		settled, err := h.store.ReplicatedPosition(asking)
		cancel()
		if err == nil {
			h.setSettled(settled)
		}
		if !supervise.Sleep(ctx, minHeadPollInterval) {
			return nil
		}
		task.Report(err)
	}
}

func (h *Head) hasWaiters() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.waiterCount > 0
}

func (h *Head) setSettled(settled domain.Position) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if settled != h.settled && h.waiterCount > 0 { // the position can go backwards after a failover that lost events
		h.settled = settled
		close(h.advanced)
		h.advanced = make(chan struct{})
	}
}
