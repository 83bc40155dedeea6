package supervise

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// changedErrorLogInterval limits the log rate of errors whose text varies, for example by a port number.
	changedErrorLogInterval = 2 * time.Second
	sameErrorLogInterval    = 5 * time.Minute
)

// ErrPartial marks the error of a step that has done the rest of its work. It is reported, but delays no later step.
var ErrPartial = errors.New("it works, except")

// Task is a named piece of background work. It is not safe for concurrent use.
type Task struct {
	Name    string       // logged as the attribute "task"
	Logger  *slog.Logger // default slog.Default()
	Backoff Backoff      // pause after consecutive failures; default: none
	// Wake ends the pause after a successful run early. Default: nothing does.
	Wake <-chan struct{}

	consecutiveFailures int
	lastLoggedError     string
	loggedAt            time.Time
}

// Report records the result of an attempt. It logs the first failure, a change of the error, a reminder every five
// minutes, and the recovery.
func (t *Task) Report(err error) {
	logger := cmp.Or(t.Logger, slog.Default())
	if err == nil {
		if t.consecutiveFailures > 0 {
			logger.Info("a maintenance task works again", "task", t.Name, "failed", t.consecutiveFailures)
		}
		t.consecutiveFailures = 0
		return
	}
	t.consecutiveFailures++
	quiet := time.Since(t.loggedAt)
	if t.consecutiveFailures == 1 || quiet >= sameErrorLogInterval || quiet >= changedErrorLogInterval && err.Error() != t.lastLoggedError {
		t.lastLoggedError = err.Error()
		t.loggedAt = time.Now()
		logger.Warn("a maintenance task fails, and is retried", "task", t.Name, "error", err, "failed", t.consecutiveFailures)
	}
}

// Repeat runs step until ctx ends, and reports each result. step returns the pause before its next run. After a
// failure, the pause is at least the backoff.
func (t *Task) Repeat(ctx context.Context, step func(context.Context) (pause time.Duration, err error)) {
	var backoff time.Duration
	for ctx.Err() == nil {
		began := time.Now()
		pause, err := step(ctx)
		if ctx.Err() != nil {
			return
		}
		t.Report(err)
		if errors.Is(err, ErrPartial) {
			err = nil
		}
		if err == nil || time.Since(began) > t.Backoff.Max {
			backoff = 0
		}
		wake := t.Wake
		if err != nil {
			backoff = t.Backoff.Next(backoff)
			wake = nil
		}
		select {
		case <-ctx.Done():
		case <-wake:
		case <-time.After(max(pause, Jitter(backoff))):
		}
	}
}

// Restart calls run again after each failure, until it returns nil or ctx ends. A run that outlasts Backoff.Max resets
// the backoff. Long-lived work calls Report(nil) once it is established, to log its recovery.
func (t *Task) Restart(ctx context.Context, run func(context.Context) error) {
	unfinished, finish := context.WithCancel(ctx)
	defer finish()
	t.Repeat(unfinished, func(context.Context) (time.Duration, error) {
		err := run(ctx)
		if err == nil {
			t.Report(nil)
			finish()
		}
		return 0, err
	})
}

// Each calls list at an interval, starts work for each new item, and cancels the work of items that are gone. Workers
// keep running while list fails. Each returns when ctx has ended and all workers have returned.
func Each[K comparable](ctx context.Context, t *Task, every time.Duration, list func(context.Context) ([]K, error), work func(context.Context, K)) {
	var workers sync.WaitGroup
	defer workers.Wait()
	running := map[K]context.CancelFunc{}
	t.Repeat(ctx, func(ctx context.Context) (time.Duration, error) {
		if len(running) == 0 && SleepIfIdle(ctx, t.Name, nil) {
			return 0, nil
		}
		items, err := list(ctx)
		if err != nil {
			return every, err
		}
		for item, stop := range running {
			if !slices.Contains(items, item) {
				stop()
				delete(running, item)
			}
		}
		for _, item := range items {
			if running[item] == nil {
				var one context.Context
				one, running[item] = context.WithCancel(ctx)
				workers.Go(func() { work(one, item) })
			}
		}
		return every, nil
	})
}
