package access

import (
	"sync"
	"time"
)

// limiter is a per-key rate limiter. It allows a burst of actions, and then one per interval.
type limiter struct {
	atOnce int
	every  time.Duration

	mu   sync.Mutex
	free map[string]time.Time // when each key has its full burst again
}

// maxKeys bounds the memory of a limiter. An attacker with more addresses than this is not stopped here.
const maxKeys = 10_000

func newLimiter(atOnce int, every time.Duration) *limiter {
	return &limiter{atOnce: atOnce, every: every, free: map[string]time.Time{}}
}

// take counts an action. If it is not allowed, take returns how long to wait.
func (l *limiter) take(key string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if len(l.free) >= maxKeys {
		for old, free := range l.free {
			if free.Before(now) {
				delete(l.free, old)
			}
		}
		if len(l.free) >= maxKeys {
			clear(l.free)
		}
	}
	free := l.free[key]
	if free.Before(now) {
		free = now
	}
	if wait := free.Sub(now) - time.Duration(l.atOnce-1)*l.every; wait > 0 {
		return wait
	}
	l.free[key] = free.Add(l.every)
	return 0
}

// refund refunds the last action of a key.
func (l *limiter) refund(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.free[key] = l.free[key].Add(-l.every)
}
