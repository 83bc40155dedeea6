package eventstore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Tasks runs a broker's periodic maintenance tasks, and records each one's last result.
type Tasks struct {
	// Logger gets the failures, see supervise.Task.Report. Default: slog.Default().
	Logger *slog.Logger
	// Manual, if set, receives each task instead of its being repeated, so that a test decides when the task runs.
	Manual func(name string, run func(context.Context) (pause time.Duration, err error))

	mu    sync.Mutex
	tasks []*Task
}

// Task describes the last run of a maintenance task.
type Task struct {
	Name      string
	StartedAt time.Time     // zero before the end of the first run
	Took      time.Duration // how long the run took
	Err       error         // why the run failed; nil if it did not
	Failed    int           // runs that have failed since the last success
	// SucceededAt is the end of the last run without an error. Before that, it is the time when
	// the broker began to repeat the task.
	SucceededAt time.Time
}

// Run repeats a task until ctx ends, and then returns nil. Each run returns the pause before the next
// one.
func (t *Tasks) Run(ctx context.Context, name string, run func(context.Context) (pause time.Duration, err error)) error {
	return t.RunOrWake(ctx, name, nil, run)
}

// RunOrWake repeats a task until ctx ends. A value on wake cuts the pause between runs short, unless the last run
// failed.
func (t *Tasks) RunOrWake(ctx context.Context, name string, wake <-chan struct{}, run func(context.Context) (pause time.Duration, err error)) error {
	task := &Task{Name: name, SucceededAt: time.Now()}
	t.mu.Lock()
	t.tasks = append(t.tasks, task)
	t.mu.Unlock()
	if t.Manual != nil {
		t.Manual(name, run)
		<-ctx.Done()
		return nil
	}
	(&supervise.Task{Name: name, Logger: t.Logger, Wake: wake}).Repeat(ctx, func(ctx context.Context) (time.Duration, error) {
		if supervise.SleepIfIdle(ctx, name, wake) {
			return 0, t.recordResult(task, time.Now(), nil)
		}
		began := time.Now()
		pause, err := run(ctx)
		if ctx.Err() == nil { // do not record a run that was cancelled
			err = t.recordResult(task, began, FromPg(err))
		}
		return pause, err
	})
	return nil
}

// Every repeats a task until ctx ends, with a fixed pause after each run.
func (t *Tasks) Every(ctx context.Context, pause time.Duration, name string, run func(context.Context) error) error {
	return t.Run(ctx, name, func(ctx context.Context) (time.Duration, error) { return pause, run(ctx) })
}

// recordResult records a run's result, and returns the error if the task counts as failing. A ViewsRebuilding error does not
// count, because the rebuild of the queue views is logged separately.
func (t *Tasks) recordResult(task *Task, began time.Time, err error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	task.StartedAt = began
	task.Took = now.Sub(began)
	task.Err = err
	switch {
	case err == nil:
		task.SucceededAt = now
		task.Failed = 0
	case !errors.Is(err, &domain.Error{Code: domain.ViewsRebuilding}):
		task.Failed++
	}
	if task.Failed == 0 {
		return nil
	}
	return err
}

// List returns the state of all tasks, sorted by name.
func (t *Tasks) List() []Task {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := make([]Task, len(t.tasks))
	for i, task := range t.tasks {
		list[i] = *task
	}
	slices.SortFunc(list, func(a, b Task) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
