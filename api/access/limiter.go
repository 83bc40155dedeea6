package access

import (
	"sync"
	"time"
)

// limiter is a per-key rate limiter. It allows a burst of actions, and then one per interval. Unlike x/time/rate, it has
// keys, and a limit on their number.
type limiter struct {
	burst          int
	refillInterval time.Duration

	mu     sync.Mutex
	fullAt map[string]time.Time // when each key has its full burst again
}

// maxLimiterKeys bounds the memory of a limiter. An attacker with more addresses than this is not stopped here.
const maxLimiterKeys = 10_000

func newLimiter(burst int, every time.Duration) *limiter {
	return &limiter{burst: burst, refillInterval: every, fullAt: map[string]time.Time{}}
}

// take counts an action. If it is not allowed, take returns how long to wait.
func (l *limiter) take(key string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if len(l.fullAt) >= maxLimiterKeys {
		for old, free := range l.fullAt {
			if free.Before(now) {
				delete(l.fullAt, old)
			}
		}
		if len(l.fullAt) >= maxLimiterKeys {
			clear(l.fullAt)
		}
	}
	free := l.fullAt[key]
	if free.Before(now) {
		free = now
	}
	if wait := free.Sub(now) - time.Duration(l.burst-1)*l.refillInterval; wait > 0 {
		return wait
	}
	l.fullAt[key] = free.Add(l.refillInterval)
	return 0
}

// remaining returns how many actions take would allow now. If there are none, wait is the time until the next.
func (l *limiter) remaining(key string) (actions int, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	credit := time.Duration(l.burst)*l.refillInterval - max(0, time.Until(l.fullAt[key]))
	return int(credit / l.refillInterval), max(0, l.refillInterval-credit)
}
