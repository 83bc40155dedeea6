package priority

import (
	"context"
	"sync"
)

type workKey struct{}

// work is one operation of a class. It has at most one turn, so it cannot wait for itself if it asks for a second connection.
type work struct {
	class Class

	mu          sync.Mutex
	connections int // that share the turn
}

// With returns a context whose statements belong to a class. If ctx has a class already, that one stays, so a caller can
// exempt all that it calls by choosing Ordinary.
//
// Each statement or transaction of a limited class may have to wait. So do not use the context under a timeout, or while
// holding something that a higher class needs.
func With(ctx context.Context, class Class) context.Context {
	if ctx.Value(workKey{}) != nil {
		return ctx
	}
	return context.WithValue(ctx, workKey{}, &work{class: class})
}

// Turns limits how many connections of a pool the lower classes use. They get their turns in the order in which they ask.
type Turns struct {
	limits map[Class]semaphores
}

// NewTurns returns the turns for a pool of the given size. In a pool of fewer than six, lists wait behind searches and exports.
// In a pool of two, all of these also wait for a running verification.
func NewTurns(poolSize int) *Turns {
	limitOf := func(class Class) chan struct{} { return make(chan struct{}, class.connections(poolSize)) }
	scans := limitOf(Scan)
	lists := limitOf(Listing)
	if cap(lists) == 0 {
		lists = scans
	}
	return &Turns{limits: map[Class]semaphores{
		PublishCheck: {limitOf(PublishCheck)},
		Listing:      {lists},
		Scan:         {scans},
		Verification: {limitOf(Verification), scans},
	}}
}

// Take waits until the class of ctx may have another connection, and returns the function to call when that is released.
// It returns nil if it has taken no turn, because the class needs none or ctx has ended.
func (t *Turns) Take(ctx context.Context) (release func()) {
	w, classified := ctx.Value(workKey{}).(*work)
	if !classified || t.limits[w.class] == nil {
		return nil
	}
	limits := t.limits[w.class]
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.connections == 0 && !limits.acquire(ctx) {
		return nil
	}
	w.connections++
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.connections--
		if w.connections == 0 {
			limits.release()
		}
	}
}

// semaphores are acquired in their order, and either all or none.
type semaphores []chan struct{}

func (s semaphores) acquire(ctx context.Context) bool {
	for i := range s {
		select {
		case s[i] <- struct{}{}:
		case <-ctx.Done():
			s[:i].release()
			return false
		}
	}
	return true
}

func (s semaphores) release() {
	for i := range s {
		<-s[i]
	}
}
