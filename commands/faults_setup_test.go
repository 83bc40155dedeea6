package commands_test

import (
	"context"
	"crypto/rand"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/projections"
)

// forgiving is how long a test waits for recovery after a fault. The machine may be busy
// with other tests.
const forgiving = 60 * time.Second

// wired runs a broker like leat serve: with a notifier and with projections.Views.
func wired(t testing.TB, url string) broker {
	t.Helper()
	periodic(t)
	pool := connect(t, url)
	logger := slog.New(slog.DiscardHandler)
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{URL: url, Broker: rand.Text(), Logger: logger})
	b := serve(t, pool, commands.Config{Notifier: notifier})
	views := projections.New(pool, logger)

	ctx, cancel := context.WithCancel(context.Background())
	var parts errgroup.Group
	parts.Go(func() error { return notifier.Run(ctx) })
	parts.Go(func() error {
		return (&eventstore.Tasks{Logger: logger}).Every(ctx, time.Second, "views", views.Keep)
	})
	t.Cleanup(func() {
		cancel()
		require.NoError(t, parts.Wait())
	})
	return b
}

// connect opens a pool of 10 connections, unless adapt says otherwise.
func connect(t testing.TB, url string, adapt ...func(*pgxpool.Config)) *pgxpool.Pool {
	t.Helper()
	config, err := dbtest.PoolConfig(url)
	require.NoError(t, err)
	return openPool(t, config, adapt)
}

// connectPlain opens a plain pgx pool, as an application that brings its own pool might. Unlike connect, it does not
// apply Leat's session settings (package pgsession).
func connectPlain(t testing.TB, url string, adapt ...func(*pgxpool.Config)) *pgxpool.Pool {
	t.Helper()
	config, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	return openPool(t, config, adapt)
}

func openPool(t testing.TB, config *pgxpool.Config, adapt []func(*pgxpool.Config)) *pgxpool.Pool {
	t.Helper()
	config.MaxConns = 10
	for _, f := range adapt {
		f(config)
	}
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}
