package commands_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// eventually runs a real sweeper until the query returns want.
func eventually(t *testing.T, pool *pgxpool.Pool, want, sql string) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- (&commands.Sweeper{Pool: pool, Tasks: new(eventstore.Tasks)}).Run(ctx) }()
	require.Eventually(t, func() bool {
		var got string
		return pool.QueryRow(ctx, sql).Scan(&got) == nil && got == want
	}, timeout, 20*time.Millisecond, sql)
	cancel()
	require.NoError(t, <-done)
}

// Each message expires at its own time. If the queue wants this, it goes to the
// dead letters, where messages do not expire.
func TestExpiredMessageIsDeadLettered(t *testing.T) {
	t.Parallel()
	periodic(t)
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{"dead_letter_expired": true, "circuit": false}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'long', 'k', expires_at => clock_timestamp() + interval '1 hour')`)
	exec(t, pool, `select leat_core.write_messages((leat_core.live_channel('q')).id, true, '{k}', '{short}', ttls => '{100 ms}')`)
	eventually(t, pool, "expired", `select reason from leat.dead_letters`)
	require.Equal(t, []string{"long"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('q')`))
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.dead_letters`))
}

// endTTL ends the time to live of all messages that would expire within a day.
func endTTL(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	exec(t, pool, `
		set session_replication_role = replica;
		update leat.events set expires_at = now() where expires_at between now() and now() + '1 day';
		update leat.queue_runs set expires_at = now() where expires_at between now() and now() + '1 day';
		reset session_replication_role`)
}

// G4: the TTL of a key's first message ends in flight. No message overtakes it: the next poll expires it, without a
// sweeper, and then delivers the next message or opens the key's circuit.
func TestG4ExpiredHead(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, policy, nack, delivered, dead string }{
		{"circuit", `{"dead_letter_expired": true}`, "0 s", "", "expired circuit_open"},
		{"no circuit", `{"dead_letter_expired": true, "circuit": false}`, "0 s", "2", "expired"},
		{"no dead letter", `{}`, "0 s", "2", ""},
		{"long delay", `{"dead_letter_expired": true}`, "1 hour", "", "expired circuit_open"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			pool := dbtest.Borrow(t)
			exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', $1, 'test')`, test.policy)
			exec(t, pool, `select leat.publish('f', '1', 'k', expires_at => clock_timestamp() + interval '1 hour')`)
			exec(t, pool, `select leat.publish('f', '2', 'k')`)
			receipt := texts(t, pool, `select receipt from leat.poll('f', 1)`)
			endTTL(t, pool)
			exec(t, pool, `select leat.nack('f', $1, 'retry', $2::interval)`, receipt, test.nack)
			require.Equal(t, strings.Fields(test.delivered), texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f')`))
			require.Equal(t, strings.Fields(test.dead), texts(t, pool, `select reason from leat.dead_letters order by message_id`))
			require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_views() v`))
		})
	}
}

// G4: if a FIFO message expires while it waits behind earlier messages of its key, it is dead-lettered before any later
// message of that key is delivered.
func TestG4ExpiredBehindTheHead(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"dead_letter_expired": true}', 'test')`)
	exec(t, pool, `select leat.publish('f', '1', 'k')`)
	exec(t, pool, `select leat.publish('f', '2', 'k', expires_at => clock_timestamp() + interval '1 hour')`)
	exec(t, pool, `select leat.publish('f', '3', 'k')`)
	endTTL(t, pool)
	got := texts(t, pool, `select receipt from leat.poll('f', 10)`)
	require.Len(t, got, 1)
	exec(t, pool, `select leat.ack('f', $1)`, got)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	require.Equal(t, []string{"expired", "circuit_open"}, texts(t, pool, `select reason from leat.dead_letters order by message_id`))
}

// A periodic scan is skipped only while nothing can have become deliverable.
func TestScansRestWhileTheLogIsStill(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	var scan eventstore.QuietScan
	due := func() bool { return scan.Due(ctx, pool, 1000) }
	rest := func() { require.Eventually(t, func() bool { return !due() }, timeout, time.Millisecond) }
	require.True(t, due())
	rest()

	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = open.Rollback(ctx) }()
	_, err = open.Exec(ctx, `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	require.True(t, due())
	require.True(t, due(), "the transaction may commit at any time")
	require.NoError(t, open.Commit(ctx))
	require.True(t, due(), "no scan has seen the commit")
	rest()

	exec(t, pool, `update leat.queue_runs set state = 1, due_at = now()`) // simulate a delay that has just ended
	exec(t, pool, `select leat.sweep(null)`)
	require.True(t, due(), "the sweep has made a message ready")
	rest()

	scan.Reset()
	require.True(t, due())
}
