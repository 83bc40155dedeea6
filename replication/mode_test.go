package replication_test

import (
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/replication"
)

// reason waits until the tail has no slot, for this reason.
func (tl *tail) reason(t *testing.T, text string) {
	t.Helper()
	require.Eventually(t, func() bool {
		state := tl.State()
		return state.Mode == replication.ModeNotify && strings.Contains(strings.ToLower(state.Reason), text)
	}, timeout, 5*time.Millisecond, text)
}

// often shortens the WAL tail's retry delay.
func often(c *replication.TailConfig) {
	c.RetryEvery = 100 * time.Millisecond
}

// on starts a server for this test, and connects to it.
func on(t *testing.T, settings map[string]string) (*pgxpool.Pool, string) {
	t.Helper()
	server := dbtest.Cluster(t, settings)
	pool, err := dbtest.Connect(ctx, server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool, server.URL()
}

// The tail has no replication slot while the broker does not need the WAL.
func TestTailRests(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	var wanted atomic.Bool
	tl := startTail(t, pool, address, func(c *replication.TailConfig) {
		c.Wanted = wanted.Load
		c.StatusEvery, c.Linger = 50*time.Millisecond, 100*time.Millisecond
	})
	unwanted := time.Now()
	for i := range 2 {
		tl.reason(t, "no client of this broker reads a stream")
		requireNoSlot(t, pool, unwanted)
		wanted.Store(true)
		tl.live(t, i+1)
		require.Equal(t, replication.ModeWAL, tl.State().Mode)
		unwanted = time.Now()
		wanted.Store(false)
	}
	tl.reason(t, "no client of this broker reads a stream")
	require.Zero(t, tl.State().Reconnects, "it went by itself")
}

func TestTailOff(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	tl := startTail(t, pool, address, func(c *replication.TailConfig) { c.Off = true })
	tl.reason(t, "switched off")
}

// If the server refuses the tail, the state has the server's message, and the tail tries
// again.
func TestTailRefused_System(t *testing.T) {
	t.Parallel()
	t.Run("wal_level", func(t *testing.T) {
		t.Parallel()
		pool, address := on(t, map[string]string{"wal_level": "replica"})
		tl := startTail(t, pool, address, nil)
		var raises bool // since PostgreSQL 19, a logical slot raises the level by itself
		require.NoError(t, pool.QueryRow(t.Context(), `select current_setting('effective_wal_level', true) is not null`).Scan(&raises))
		if raises {
			tl.live(t, 1)
		} else {
			tl.reason(t, "wal_level")
		}
	})
	t.Run("slots", func(t *testing.T) {
		t.Parallel()
		pool, address := on(t, map[string]string{"max_replication_slots": "1"})
		exec(t, pool, `select pg_create_physical_replication_slot('taken')`)
		tl := startTail(t, pool, address, often)
		tl.reason(t, "all replication slots are in use")
		exec(t, pool, `select pg_drop_replication_slot('taken')`)
		tl.live(t, 1)
	})
	t.Run("plugin", func(t *testing.T) {
		t.Parallel()
		each(t, func(t *testing.T, decoder string) {
			pool, address := dbtest.NewURL(t)
			name := pool.Config().ConnConfig.Database
			exec(t, pool, `alter database `+name+` set dynamic_library_path = '/nowhere'`)
			tl := startTail(t, pool, address, func(c *replication.TailConfig) {
				c.Decoder = decoder
				often(c)
			})
			tl.reason(t, "could not access file")
			exec(t, pool, `alter database `+name+` reset dynamic_library_path`)
			tl.live(t, 1)
		})
	})
}

// The WAL tail's state reports which privilege its database role lacks. A member of leat_broker needs only REPLICATION
// in addition.
func TestTailRights(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	role := strings.ToLower(pool.Config().ConnConfig.Database) + "_app"
	exec(t, pool, `create role `+role+` login`)
	t.Cleanup(func() { exec(t, pool, `drop owned by `+role+`; drop role `+role) })
	parsed, err := url.Parse(address)
	require.NoError(t, err)
	parsed.User = url.User(role)
	tl := startTail(t, pool, parsed.String(), often)
	tl.reason(t, "replication") // the wording differs between PostgreSQL versions
	exec(t, pool, `alter role `+role+` replication`)
	tl.reason(t, "permission denied for schema leat")
	exec(t, pool, `grant leat_broker to `+role)
	tl.live(t, 1)
	put(t, pool, 1, 0)
	require.Len(t, tl.sink.next(t, 1), 1)
}

// An open write transaction blocks the creation of the replication slot, but not the broker. Meanwhile, the tail
// reports the blocking transaction and can be stopped immediately. It gets its slot once the transaction ends.
func TestTailWaitsForTransaction_System(t *testing.T) {
	t.Parallel()
	pool, address := on(t, nil)
	tx, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select pg_current_xact_id()`)
	require.NoError(t, err)
	waits := "the slot waits for the end of a transaction: process "
	tl := startTail(t, pool, address, nil)
	tl.reason(t, waits)
	tl.stop()
	require.Eventually(t, func() bool {
		return ask[int](t, pool, `select count(*) from pg_replication_slots`) == 0
	}, timeout, 5*time.Millisecond)

	tl = startTail(t, pool, address, nil)
	tl.reason(t, waits)
	require.Regexp(t, `process \d+ \(user .*\) since \d{4}-\d\d-\d\dT`, tl.State().Reason)
	require.NoError(t, tx.Commit(ctx))
	tl.live(t, 1)
	require.Equal(t, replication.ModeWAL, tl.State().Mode)
	require.Empty(t, tl.State().Reason)
}
