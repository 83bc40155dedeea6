package lookup

import (
	"context"
	"sync"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

func stalledError() error {
	return domain.NewError(domain.Internal, "The archive cannot be read: its bucket has sent nothing for %v.", storage.StallTimeout)
}

// stalls tracks the stalled reads of a Reader, so that optional lookups do not queue behind them.
type stalls struct {
	mu     sync.Mutex
	count  int
	signal chan struct{} // closed while count is positive
}

// watch returns a context whose stalled reads are tracked. Each of them also calls onStall.
func (s *stalls) watch(ctx context.Context, onStall func()) context.Context {
	return storage.OnStall(ctx, func(ended <-chan struct{}) {
		s.begin()
		defer s.end()
		onStall()
		<-ended
	})
}

func (s *stalls) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count++
	if s.count == 1 {
		close(s.signal)
	}
}

func (s *stalls) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count--
	if s.count == 0 {
		s.signal = make(chan struct{})
	}
}

// next returns a channel that is closed as soon as a read is stalled, which may be the case already.
func (s *stalls) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signal
}

// semaphore admits as many lookups at a time as its capacity.
type semaphore chan struct{}

// acquire takes a slot. If it has to wait, it gives up when the context ends, or when stalled is closed. That may be nil.
func (s semaphore) acquire(ctx context.Context, stalled <-chan struct{}) error {
	select {
	case s <- struct{}{}:
		return nil
	default:
	}
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-stalled:
		return stalledError()
	}
}

func (s semaphore) release() { <-s }
