package replication_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
)

// timeout is the timeout for an expected event.
const timeout = time.Minute

var (
	ctx   = context.Background()
	quiet = slog.New(slog.DiscardHandler)
)

// run runs a function until the end of the test, or until stop.
func run(t testing.TB, part func(context.Context) error) (stop func()) {
	t.Helper()
	running, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- part(running) }()
	var once sync.Once
	stop = func() {
		once.Do(func() {
			cancel()
			select {
			case err := <-done:
				require.NoError(t, err)
			case <-time.After(timeout):
				t.Error("it does not end")
			}
		})
	}
	t.Cleanup(stop)
	return stop
}

// wakes has the notifications of a notifier.
type wakes chan []eventstore.ChannelID

// next returns the next notification.
func (w wakes) next(t *testing.T) []eventstore.ChannelID {
	t.Helper()
	select {
	case channels := <-w:
		return channels
	case <-time.After(timeout):
		require.FailNow(t, "no wake-up")
		return nil
	}
}

// all waits for the notification that wakes all channels after a new connection.
func (w wakes) all(t *testing.T) {
	t.Helper()
	for w.next(t)[0] != eventstore.AnyChannel {
		continue // skip a notification from before the reconnect
	}
}

func notify(t *testing.T, pool *pgxpool.Pool, payload string) {
	t.Helper()
	_, err := pool.Exec(ctx, `select pg_notify('leat', $1)`, payload)
	require.NoError(t, err)
}
