package supervise

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

var (
	workMu         sync.Mutex
	workConditions = map[string]string{} // by task
)

// DeclareWork gives a task an SQL condition that is true whenever the task has work, and returns the task's name. The
// condition may also be true without need. While a broker finds it false, the task is [Idle]. A task without a condition
// is never idle.
func DeclareWork(task, condition string) string {
	workMu.Lock()
	defer workMu.Unlock()
	workConditions[task] = condition
	return task
}

// DeclaredWork returns the conditions of all tasks, by name.
func DeclaredWork() map[string]string {
	workMu.Lock()
	defer workMu.Unlock()
	return maps.Clone(workConditions)
}

type idleContextKey struct{}

// idleReport names the tasks that have no work, until expired is closed.
type idleReport struct {
	tasks   []string
	expired <-chan struct{}
	expire  context.CancelFunc
}

// WithIdle lets one check stand in for the polling of many tasks. report tells the tasks that run in the returned
// context which of them have no work. A report is valid until the next one, and at most for ttl, so tasks poll by
// themselves again if the check fails or hangs.
func WithIdle(parent context.Context, ttl time.Duration) (ctx context.Context, report func(idle []string)) {
	var current atomic.Pointer[idleReport]
	return context.WithValue(parent, idleContextKey{}, &current), func(idle []string) {
		valid, end := context.WithTimeout(parent, ttl)
		if old := current.Swap(&idleReport{idle, valid.Done(), end}); old != nil {
			old.expire()
		}
	}
}

// Idle reports whether a task is known to have no work. It is false in a context that is not from [WithIdle].
func Idle(ctx context.Context, task string) bool { return idleUntil(ctx, task) != nil }

// SleepIfIdle returns false at once unless a task is [Idle]. Otherwise it waits until the report is replaced or expires,
// and returns true. A value on wake, or the end of ctx, makes it return false.
func SleepIfIdle(ctx context.Context, task string, wake <-chan struct{}) bool {
	if done := idleUntil(ctx, task); done != nil {
		select {
		case <-done:
			return true
		case <-wake:
		case <-ctx.Done():
		}
	}
	return false
}

func idleUntil(ctx context.Context, task string) <-chan struct{} {
	current, ok := ctx.Value(idleContextKey{}).(*atomic.Pointer[idleReport])
	if !ok {
		return nil
	}
	if r := current.Load(); r != nil && slices.Contains(r.tasks, task) {
		select {
		case <-r.expired:
		default:
			return r.expired
		}
	}
	return nil
}
