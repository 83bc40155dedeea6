//go:build unix

package replication_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

func await(t *testing.T, pool *pgxpool.Pool, condition string, args ...any) {
	t.Helper()
	require.Eventually(t, func() bool { return ask[bool](t, pool, "select "+condition, args...) }, timeout, 5*time.Millisecond, condition)
}

const commitsWait = `count(*) = $1 from pg_stat_activity where wait_event = 'SyncRep'`

// commitBehind runs a transaction whose commit has to wait for a standby, and returns when it does so.
func commitBehind(t *testing.T, pool *pgxpool.Pool, sql string) (pid uint32) {
	t.Helper()
	conn, err := pgx.Connect(ctx, dbtest.URL(pool))
	require.NoError(t, err)
	pid, done := conn.PgConn().PID(), make(chan struct{})
	running, cancel := context.WithCancel(ctx)
	go func() {
		defer close(done)
		_, _ = conn.Exec(running, "set synchronous_commit = on; set statement_timeout = 0;"+sql) // the test decides how this ends
		_ = conn.Close(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	await(t, pool, `exists (select from pg_stat_activity where pid = $1 and wait_event = 'SyncRep')`, pid)
	return pid
}

// awaitStatus waits until the tail has decoded all that is in the log, and has then sent several status updates.
func awaitStatus(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	const ofTail = ` from pg_stat_replication where application_name = 'leat tail'`
	await(t, pool, `coalesce(bool_and(write_lsn >= $1::pg_lsn), false)`+ofTail, ask[string](t, pool, `select pg_current_wal_flush_lsn()::text`))
	awaitReplies(t, pool)
}

func awaitReplies(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	for range 4 {
		await(t, pool, `reply_time > $1 from pg_stat_replication where application_name = 'leat tail'`, time.Now())
	}
}

func insertRows(channel, first, n, bytes int) string {
	return fmt.Sprintf(`insert into leat.events (kind, channel_id, stream_offset, routing_key, payload)
		select 'message.published', %d, %d + i, 'k', convert_to(repeat('x', %d), 'UTF8') from generate_series(0, %d - 1) i;`, channel, first, bytes, n)
}

// The tail passes on a commit only when readers of the table see it, and never stands in for the standby. The setting
// changes while it runs.
func TestTailWaitsForStandby_System(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, decoder string) {
		pool, address := on(t, map[string]string{"fsync": "off"})
		if decoder == replication.Wal2JSON {
			allowWal2JSON(t, pool)
		}
		tl := startTail(t, pool, address, func(c *replication.TailConfig) { c.Decoder, c.StatusEvery = decoder, 20*time.Millisecond })
		tl.live(t, 1)
		waitFor := func(names string) {
			exec(t, pool, `alter system set synchronous_standby_names = '`+names+`'`)
			exec(t, pool, `select pg_reload_conf()`)
			await(t, pool, `current_setting('synchronous_standby_names') = $1`, names)
			exec(t, pool, `checkpoint`) // the checkpointer applies the setting, and reads it before this
		}
		waitFor("*")

		// A later commit ends first, so that snapshots reach past the ID of the subtransaction, which they do not list.
		first := commitBehind(t, pool, `begin; savepoint s;`+insertRows(1, 0, 1, 1)+`release s; commit`)
		exec(t, pool, `begin; set local synchronous_commit = local;`+insertRows(2, 0, 1, 1)+`commit`)
		commitBehind(t, pool, insertRows(3, 0, 1, 1))
		awaitStatus(t, pool)
		require.Zero(t, tl.sink.count())
		await(t, pool, commitsWait, 2)
		await(t, pool, `sync_state = 'async' from pg_stat_replication`)

		// A cancelled wait makes the commit visible.
		exec(t, pool, fmt.Sprintf(`select pg_cancel_backend(%d)`, first))
		got := tl.sink.next(t, 2)
		require.Equal(t, []domain.ChannelID{1, 2}, []domain.ChannelID{got[0].Channel, got[1].Channel})

		// The tail stops reading when it holds too much, and keeps its connection.
		const large = 60 // 6 MB exceed what the tail and its Unix socket hold
		commitBehind(t, pool, insertRows(4, 0, large, 100_000))
		commitBehind(t, pool, insertRows(5, 0, 1, 1))
		end, err := pglogrepl.ParseLSN(ask[string](t, pool, `select pg_current_wal_flush_lsn()::text`))
		require.NoError(t, err)
		await(t, pool, `exists (select from pg_stat_activity where application_name = 'leat tail' and wait_event = 'WalSenderWriteData')`)
		awaitReplies(t, pool)
		require.Less(t, tl.State().Received, end)
		require.Zero(t, tl.sink.count())
		await(t, pool, commitsWait, 3)

		waitFor("")
		require.Equal(t, domain.ChannelID(5), tl.sink.next(t, 1+large+1)[1+large].Channel)
		await(t, pool, `confirmed_flush_lsn >= $1::pg_lsn from pg_replication_slots`, end.String())
		require.Zero(t, tl.State().Reconnects)
	})
}

// G7: a subscriber does not get a message that a failover loses, although the tail has decoded it, and although the
// new primary reuses its transaction ID while the old one still runs.
func TestG7TailThroughFailover_System(t *testing.T) {
	t.Parallel()
	settings := map[string]string{"fsync": "off"}
	primary := dbtest.Cluster(t, settings)
	standby := dbtest.Standby(t, primary, settings)
	connect := func(address string) *pgxpool.Pool {
		pool, err := dbtest.Connect(ctx, address)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool
	}
	old, promoted := connect(primary.URL()), connect(standby.URL())
	way, address := newProxy(t, old)
	pool := connect(address)
	hub := startHub(t, replication.HubConfig{Pool: pool})
	s := newStream(t, old, "s")
	tl := startTail(t, pool, address, func(c *replication.TailConfig) { c.Sink, c.StatusEvery = hub, 20*time.Millisecond })
	require.Eventually(t, func() bool { return tl.State().Mode == replication.ModeWAL }, timeout, 5*time.Millisecond)
	r := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.append(5)
	r.until(5)
	await(t, old, `confirmed_flush_lsn >= $1::pg_lsn from pg_replication_slots`, ask[string](t, old, `select pg_current_wal_flush_lsn()::text`))

	// The standby stops, and will not find the primary again.
	exec(t, promoted, `alter system set primary_conninfo = ''`)
	standby.Kill()
	commitBehind(t, old, fmt.Sprintf(`update leat.stream_heads set next_offset = 8 where channel_id = %d;`, s.channel)+insertRows(int(s.channel), 5, 3, 1))
	awaitStatus(t, old)

	// The hub's pool moves to the new primary, while the tail stays with the old one.
	require.NoError(t, standby.Restart(ctx))
	dbtest.Promote(t, standby)
	promoted.Reset()
	config := promoted.Config().ConnConfig
	way.PointAt(pgconn.NetworkAddress(config.Host, config.Port))
	pool.Reset()
	require.ErrorContains(t, replication.CheckSameServer(ctx, old, promoted), "different servers")
	s.pool = promoted
	for range 5 {
		s.append(1)
	}
	awaitReplies(t, old)
	r.until(10) // checks the content of each message
	require.Zero(t, tl.State().Reconnects)

	primary.Kill()
	await(t, promoted, `exists (select from pg_replication_slots where active)`)
	s.append(1)
	r.until(11)
}
