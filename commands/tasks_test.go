package commands_test

import (
	"context"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands/internal/core"
)

var (
	periodicTests  sync.Map // keyed by test name
	alwaysPeriodic = regexp.MustCompile(`^Benchmark|G[1-9]|_System$`)
)

// periodic makes the brokers of a test and its subtests repeat their tasks, as they do in guarantee and system
// tests. Elsewhere a task runs only when the test asks for it, so that no test races with one by accident.
func periodic(t testing.TB) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	periodicTests.Store(name, true)
}

func isPeriodic(t testing.TB) bool {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	_, asked := periodicTests.Load(name)
	return asked || alwaysPeriodic.MatchString(name)
}

// manualTasks holds the tasks of a broker.
type manualTasks struct {
	byName sync.Map
	turn   sync.Mutex // a task never runs twice at once
}

type task = func(context.Context) (pause time.Duration, err error)

func (m *manualTasks) add(name string, run task) { m.byName.Store(name, run) }

// runTask runs a periodic task once: "sweep", "streams", "schedules", "consumers" or "unused queues".
func (b broker) runTask(name string) {
	b.t.Helper()
	require.NoError(b.t, b.tryTask(name), name)
}

func (b broker) tryTask(name string) error {
	b.t.Helper()
	_, err := b.pauseAfterTask(name)
	return err
}

// pauseAfterTask runs a task once, and returns the pause that it asks for.
func (b broker) pauseAfterTask(name string) (time.Duration, error) {
	b.t.Helper()
	var run any
	if !assert.Eventually(b.t, func() (found bool) {
		run, found = b.tasks.byName.Load(name)
		return found
	}, timeout, time.Millisecond, "the broker has no task %q", name) {
		return 0, nil
	}
	b.tasks.turn.Lock()
	defer b.tasks.turn.Unlock()
	return run.(task)(ctx)
}

// sweepMeanwhile sweeps at the usual interval, for a test that waits until a lease or a delay has ended. No sweep runs
// after stop has returned.
func (b broker) sweepMeanwhile() (stop func()) {
	if b.tasks == nil {
		return func() {}
	}
	var sweeper sync.WaitGroup
	waiting, cancel := context.WithCancel(ctx)
	sweeper.Go(func() {
		for {
			select {
			case <-waiting.Done():
				return
			case <-time.After(core.SweepEvery):
				assert.NoError(b.t, b.tryTask("sweep"))
			}
		}
	})
	return func() {
		cancel()
		sweeper.Wait()
	}
}
