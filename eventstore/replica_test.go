//go:build unix

package eventstore_test

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// A reader on a standby misses no event that commits late. Package queries tests what a replica answers.
func TestSettledPositionOnStandby_System(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	ctx := t.Context()
	small := map[string]string{"fsync": "off"}
	primary := dbtest.Cluster(t, small)
	standby := dbtest.Standby(t, primary, small)
	connect := func(url string) *pgxpool.Pool {
		config, err := pgxpool.ParseConfig(url)
		require.NoError(t, err)
		config.MaxConns = 45
		pool, err := pgxpool.NewWithConfig(ctx, config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool
	}
	pool, there := connect(primary.URL()), connect(standby.URL())
	for _, sql := range []string{`alter system reset synchronous_standby_names`, `select pg_reload_conf()`} {
		_, err := pool.Exec(ctx, sql)
		require.NoError(t, err, sql)
	}
	replica, err := eventstore.NewReplica(ctx, pool, there.Config(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer replica.Close()

	var writers sync.WaitGroup
	for range 20 {
		writers.Go(func() { write(ctx, t, random, pool) })
	}
	done := make(chan struct{})
	go func() { writers.Wait(); close(done) }()
	follower := &follower{pool: there, seen: map[int64]int{}}
	for writing := true; writing; {
		select {
		case <-done:
			writing = false
		default:
		}
		require.Eventually(t, func() bool { return replica.Reach(ctx) == nil && replica.Ready() }, time.Minute, 10*time.Millisecond)
		follower.step(ctx, t)
	}
	var committed int
	require.NoError(t, pool.QueryRow(ctx, `select count(*) from leat.events`).Scan(&committed))
	require.Len(t, follower.seen, committed)
}
