package commands_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

func exec(t *testing.T, pool *pgxpool.Pool, sql string, args ...any) {
	t.Helper()
	_, err := pool.Exec(context.Background(), sql, args...)
	require.NoError(t, err, sql)
}

// texts returns the rows of a query with one text column.
func texts(t testing.TB, pool *pgxpool.Pool, sql string, args ...any) []string {
	t.Helper()
	rows, err := pool.Query(context.Background(), sql, args...)
	require.NoError(t, err, sql)
	found, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err, sql)
	return found
}

// From SQL, receipts may come in any order, twice, or from several deliveries, or there may
// be none.
func TestAckFromSQL(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish_batch('q', array['1', '2', '3', '4', '5']::bytea[])`)
	first := texts(t, pool, `select receipt from leat.poll('q', 2)`)
	second := texts(t, pool, `select receipt from leat.poll('q', 3)`)

	require.Empty(t, texts(t, pool, `select result from leat.ack('q', '{}')`))
	given := []string{second[1], first[0], "1:1", second[0], second[1], first[1]}
	require.Equal(t, given, texts(t, pool, `select receipt from leat.ack('q', $1)`, given))
	require.Equal(t, []string{"acked"}, texts(t, pool, `select distinct result from leat.ack('q', $1)`, append(first, second[:2]...)))
	require.Equal(t, []string{"in_flight:1"}, texts(t, pool, `select state || ':' || count(*) from leat.queue_messages group by state`))
	require.Equal(t, []string{"4"}, texts(t, pool, `
		select count(distinct i.id)::text from leat.events e, unnest(e.message_ids) i (id) where e.kind = 'message.acked'`))
	require.Empty(t, texts(t, pool, `select v.message_id::text from leat_core.verify_views() v`))
}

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

func TestG3StaleReceiptChangesNothing(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	receipt := texts(t, pool, `select receipt from leat.poll('q', 1, '1 microsecond')`)[0]
	require.Equal(t, []string{"lease_expired"}, texts(t, pool, `select result from leat.ack('q', array[$1])`, receipt))
	eventually(t, pool, "1", `select attempts::text from leat.queue_messages where state = 'delayed' or state = 'ready'`)
	require.Equal(t, []string{"lease_expired"}, texts(t, pool, `select result from leat.nack('q', array[$1])`, receipt))
	require.Equal(t, []string{"unknown"}, texts(t, pool, `select result from leat.ack('q', array['1:1'])`))
}

func TestG3SettlingTwice(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat_core.declare_channel('other', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	receipt := texts(t, pool, `select receipt from leat.poll('q')`)[0]
	require.Equal(t, []string{"wrong_queue"}, texts(t, pool, `select result from leat.ack('other', array[$1])`, receipt))
	for range 2 {
		require.Equal(t, []string{"acked"}, texts(t, pool, `select result from leat.ack('q', array[$1])`, receipt))
	}
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.events where kind = 'message.acked' and channel_id = (leat_core.live_channel('q')).id`))
}

// While the head of a FIFO key is in flight, no other message of the key is delivered.
func TestInvisibleHeadBlocksItsKey(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"base_delay": "0 s", "max_delay": "0 s"}', 'test')`)
	exec(t, pool, `select leat.publish('f', convert_to(n::text, 'UTF8'), 'k') from generate_series(1, 3) n`)
	receipts := texts(t, pool, `select receipt from leat.poll('f')`)
	require.Len(t, receipts, 3)
	exec(t, pool, `select leat.extend('f', array[$1], '1 hour')`, receipts[0])
	exec(t, pool, `select leat.extend('f', $1, '1 microsecond')`, receipts[1:])
	eventually(t, pool, "2", `select count(*)::text from leat.queue_messages where state = 'ready'`)
	exec(t, pool, `select leat.publish('f', '4', 'k')`)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	exec(t, pool, `select leat.ack('f', array[$1])`, receipts[0])
	require.Equal(t, []string{"2", "3", "4"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f')`))
}

// G4: an uncommitted publish to a FIFO key hides none of the key's committed messages. If the key is drained meanwhile,
// the new message is still delivered after its commit.
func TestG4OpenPublishHidesNothing(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat.publish('f', '1', 'k')`)
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select leat.publish('f', '2', 'k')`)
	require.NoError(t, err)
	exec(t, pool, `select leat.ack('f', array(select receipt from leat.poll('f')))`)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	require.NoError(t, open.Commit(ctx))
	require.Equal(t, []string{"2"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f')`))
}

// Of two publishes with one dedupId, both get the id of the stored message. Other
// content is refused.
func TestDuplicateFromSQLGetsStoredID(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	first := texts(t, pool, `select leat.publish('q', 'x', dedup_id => 'd')::text`)
	require.Equal(t, first, texts(t, pool, `select leat.publish('q', 'x', dedup_id => 'd')::text`))
	_, err := pool.Exec(context.Background(), `select leat.publish_batch('q', array['y'::bytea, 'z'], dedup_ids => array['d', null])`)
	require.ErrorContains(t, err, "other content")
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.queue_messages`))
}

// Each message expires at its own time. If the queue wants this, it goes to the
// dead letters, where messages do not expire.
func TestExpiredMessageIsDeadLettered(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{"dead_letter_expired": true, "circuit": false}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'long', 'k', expires_at => clock_timestamp() + interval '1 hour')`)
	exec(t, pool, `select leat.publish('q', 'short', 'k', expires_at => clock_timestamp() + interval '1 second')`)
	eventually(t, pool, "expired", `select reason from leat.dead_letters`)
	require.Equal(t, []string{"long"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('q')`))
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.dead_letters`))
}

// endTTL ends the time to live of all messages.
func endTTL(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	exec(t, pool, `
		set session_replication_role = replica;
		update leat.events set expires_at = now() where expires_at > now();
		update leat.queue_runs set expires_at = now() where expires_at > now();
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
			pool := dbtest.New(t)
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
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"dead_letter_expired": true}', 'test')`)
	exec(t, pool, `select leat.publish('f', '1', 'k')`)
	exec(t, pool, `select leat.publish('f', '2', 'k', expires_at => clock_timestamp() + interval '1 hour')`)
	exec(t, pool, `select leat.publish('f', '3', 'k')`)
	endTTL(t, pool)
	got := texts(t, pool, `select receipt from leat.poll('f')`)
	require.Len(t, got, 1)
	exec(t, pool, `select leat.ack('f', $1)`, got)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	require.Equal(t, []string{"expired", "circuit_open"}, texts(t, pool, `select reason from leat.dead_letters order by message_id`))
}

// A nack with a delay, at the last attempt, dead-letters the message at once.
func TestLastAttemptDeadLettersFromSQL(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"max_deliveries": 1}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	exec(t, pool, `select leat.nack('q', array(select receipt from leat.poll('q')), delay => '1 hour')`)
	require.Equal(t, []string{"retries_exhausted"}, texts(t, pool, `select reason from leat.dead_letters`))
}

func TestG1LogIsAppendOnly(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	for _, sql := range []string{`update leat.events set actor = 'x'`, `delete from leat.events`, `truncate leat.events`} {
		_, err := pool.Exec(context.Background(), sql)
		require.ErrorContains(t, err, "append-only", sql)
	}

	// A message's payload may be removed, but only if an erasure event lists it. Nothing else may change.
	exec(t, pool, `select leat.publish('q', 'secret', n::text) from generate_series(1, 3) n`)
	ids := texts(t, pool, `select position::text from leat.events where kind = 'message.published' order by position`)
	exec(t, pool, `select leat_core.append('message.erased', 1, 'test', array[$1::text::bigint, $2::text::bigint])`, ids[0], ids[1])
	event := texts(t, pool, `select max(position)::text from leat.events`)[0]
	const gone = `payload = null, headers = jsonb_build_object('leat-erased', `
	exec(t, pool, `update leat.events set `+gone+event+`) where position = `+ids[0])
	for _, sql := range []string{
		`set payload = null where position = ` + ids[1],
		`set payload = 'other' where position = ` + ids[1],
		`set ` + gone + event + `), actor = 'x' where position = ` + ids[1],
		`set ` + gone + event + `, 'a', 1) where position = ` + ids[1],
		`set ` + gone + event + `) where position = ` + ids[2], // the erasure event does not list this message
		`set ` + gone + ids[0] + `) where position = ` + ids[1],
		`set payload = 'secret', headers = null where position = ` + ids[0],
		`set headers = null where position = ` + ids[0],
	} {
		_, err := pool.Exec(context.Background(), `update leat.events `+sql)
		require.ErrorContains(t, err, "append-only", sql)
	}
}

// If no broker runs, publishers make partitions of the log. They need only the right to
// publish.
func TestPublishMakesPartitions(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	const end = `select max(high)::text from leat.partitions`
	before := texts(t, pool, end)
	exec(t, pool, `select setval('leat.position_seq', $1::bigint * 65536 - 5)`, 100)
	exec(t, pool, `set role leat_publisher; select leat.publish('q', 'x') from generate_series(1, 10); reset role`)
	require.NotEqual(t, before, texts(t, pool, end))
	require.Equal(t, []string{"10"}, texts(t, pool, `select count(*)::text from leat.events where kind = 'message.published'`))
}
