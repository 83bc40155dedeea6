package eventstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// A waiting reader learns of each append, with or without a notification. It never
// gets a position above an open append.
func TestHeadWaitsForTheSettledPosition(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{})
	head := eventstore.NewHead(eventstore.New(pool), notifier)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	running, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- head.Run(running) }()
	t.Cleanup(func() {
		cancel()
		stop()
		require.NoError(t, <-done)
	})
	appendOne := func() (p domain.Position) {
		require.NoError(t, pool.QueryRow(ctx, `select leat_core.append('channel.altered', 1, 'test')`).Scan(&p))
		return p
	}
	first := appendOne()
	settled, err := head.Wait(ctx, first-1)
	require.NoError(t, err)
	require.Equal(t, first, settled)

	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select leat_core.append('channel.altered', 1, 'test')`)
	require.NoError(t, err)
	last := appendOne()
	notifier.Committed()
	short, end := context.WithTimeout(ctx, 2*time.Second)
	defer end()
	_, err = head.Wait(short, first)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	require.NoError(t, open.Rollback(ctx)) // a rollback sends no notification
	settled, err = head.Wait(ctx, first)
	require.NoError(t, err)
	require.Equal(t, last, settled)
}
