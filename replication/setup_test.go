package replication_test

import (
	"context"
	"log/slog"
	"net/url"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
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
type wakes chan []domain.ChannelID

// next returns the next notification.
func (w wakes) next(t *testing.T) []domain.ChannelID {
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

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

// newProxy returns a proxy, and the URL of the pool's database through the proxy.
func newProxy(t *testing.T, pool *pgxpool.Pool) (*dbtest.Proxy, string) {
	t.Helper()
	config := pool.Config().ConnConfig
	network, address := pgconn.NetworkAddress(config.Host, config.Port)
	p := dbtest.NewProxy(t, network, address)
	return p, (&url.URL{
		Scheme: "postgres", User: url.UserPassword(config.User, config.Password), Host: p.Addr(),
		Path: "/" + config.Database, RawQuery: "sslmode=disable",
	}).String()
}
