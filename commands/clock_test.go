package commands_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// Only the clock of the database counts. The clock of this broker, which synctest provides,
// says 2000.
func TestShiftedClock(t *testing.T) {
	t.Parallel()
	outside := setup(t)
	outside.declareAny("q", spec.Standard)
	// A copy of the outside pool's configuration would share its list of connections, whose channels must stay in the bubble.
	config, err := dbtest.PoolConfig(dbtest.URL(outside.pool))
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, 2000, time.Now().UTC().Year())
		pool, err := pgxpool.NewWithConfig(ctx, config)
		require.NoError(t, err)
		defer pool.Close()
		b := commands.New(commands.Config{Pool: pool})
		var now time.Time
		require.NoError(t, pool.QueryRow(ctx, `select clock_timestamp()`).Scan(&now))

		publish := func(m commands.Message) error {
			m.Payload = []byte("1")
			_, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{m}})
			return err
		}
		require.NoError(t, publish(commands.Message{ExpiresAt: now.Add(time.Hour)}))
		require.NoError(t, publish(commands.Message{DeliverAt: now.Add(-time.Hour)}))
		past := &domain.Error{Code: domain.InvalidField}
		require.ErrorIs(t, publish(commands.Message{ExpiresAt: time.Now().Add(time.Hour)}), past)
		require.ErrorIs(t, publish(commands.Message{DeliverAt: time.Now().Add(time.Hour)}), past)
		got, err := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 10})
		require.NoError(t, err)
		require.Len(t, got, 2)
		stopped, stop := context.WithCancel(ctx)
		stop()
		require.NoError(t, b.Run(stopped)) // ends the goroutines that wait for messages
	})
}
