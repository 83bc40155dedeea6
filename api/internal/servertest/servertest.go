// Package servertest runs a broker for a test with server.Run, as leat serve does.
//
// The broker's periodic tasks, such as the sweep, run only when the test calls [Broker.RunTask], so that no test races
// with them by accident. They run by themselves in tests that call [Periodic], and in guarantee tests, system tests,
// benchmarks and examples.
package servertest

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/manualtasks"
	"leat/api/server"
	"leat/migrations/dbtest"
)

// Broker is a running broker.
type Broker struct {
	URL string
	// Stop ends the broker gracefully, and waits for that. The end of the test calls it too.
	Stop func()

	t      testing.TB
	tasks  sync.Map   // the periodic tasks, by name
	taskMu sync.Mutex // a task never runs twice at once
}

type task = func(context.Context) (time.Duration, error)

// Listen listens on a free port.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return listener
}

// Start runs a broker until the test ends, and returns when it serves. By default, the broker gets a free port and a new
// database, logs nothing, and does not read the write-ahead log, which has the changes of all tests.
func Start(t testing.TB, config server.Config) *Broker {
	t.Helper()
	if config.DatabaseURL == "" {
		_, config.DatabaseURL = dbtest.BorrowURL(t)
	}
	if config.Listener == nil {
		config.Listener = Listen(t)
	}
	serving := make(chan struct{})
	config.DatabaseURL = dbtest.SmallPool(config.DatabaseURL)
	config.Serving = func() { close(serving) }
	config.Tail = cmp.Or(config.Tail, server.TailNotify)
	config.Logger = cmp.Or(config.Logger, slog.New(slog.DiscardHandler))

	b := &Broker{t: t, URL: "http://" + config.Listener.Addr().String()}
	ctx, cancel := context.WithCancel(context.Background())
	if !runsPeriodicTasks(t) {
		ctx = manualtasks.With(ctx, func(name string, run task) { b.tasks.Store(name, run) })
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		assert.NoError(t, server.Run(ctx, config))
	}()
	b.Stop = func() {
		cancel()
		<-ended
	}
	t.Cleanup(b.Stop)
	select {
	case <-serving:
	case <-ended:
		t.FailNow()
	}
	return b
}

// RunTask runs a periodic task once, for example "sweep" or "consumers".
func (b *Broker) RunTask(name string) {
	b.t.Helper()
	var run any
	require.Eventually(b.t, func() (found bool) {
		run, found = b.tasks.Load(name)
		return found
	}, time.Minute, time.Millisecond, "the broker has no task %q, or runs it by itself", name)
	b.taskMu.Lock()
	defer b.taskMu.Unlock()
	_, err := run.(task)(b.t.Context())
	require.NoError(b.t, err, name)
}

var (
	periodicTests       sync.Map // the names of tests that have called Periodic
	periodicTestPattern = regexp.MustCompile(`^(Benchmark|Example)|G[1-9]|_System$`)
)

// Periodic makes the brokers that a test and its subtests start from now on repeat their tasks. It is for tests of what
// happens as time passes.
func Periodic(t testing.TB) {
	t.Helper()
	periodicTests.Store(topLevelTestName(t), true)
}

func runsPeriodicTasks(t testing.TB) bool {
	t.Helper()
	_, asked := periodicTests.Load(topLevelTestName(t))
	return asked || periodicTestPattern.MatchString(topLevelTestName(t))
}

func topLevelTestName(t testing.TB) string {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	return name
}
