package replication_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

var decoders = []string{replication.PgOutput, replication.Wal2JSON}

// each runs a test with each decoder that the server supports.
func each(t *testing.T, test func(t *testing.T, decoder string)) {
	t.Helper()
	for _, decoder := range decoders {
		t.Run(decoder, func(t *testing.T) {
			t.Parallel()
			if decoder == replication.Wal2JSON {
				allowWal2JSON(t, dbtest.New(t))
			}
			test(t, decoder)
		})
	}
}

// allowWal2JSON skips the test if the server does not have the plugin. Newer minor versions of PostgreSQL use only the
// plugins that a setting names.
func allowWal2JSON(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	if _, err := pool.Exec(ctx, `load 'wal2json'`); err != nil {
		dbtest.MissingModule(t, "wal2json cannot be loaded, install its package for this server: %v", err)
	}
	const setting = `select coalesce(current_setting('output_plugin_libraries', true), 'wal2json')`
	if !strings.Contains(ask[string](t, pool, setting), "wal2json") {
		exec(t, pool, `alter system set output_plugin_libraries = pgoutput, test_decoding, wal2json`)
		exec(t, pool, `select pg_reload_conf()`)
		require.Eventually(t, func() bool { return strings.Contains(ask[string](t, pool, setting), "wal2json") }, timeout, 5*time.Millisecond)
	}
}

// golden is a transaction with all kinds of rows for streams, and with rows for queues,
// which the tail omits.
const golden = `
	insert into leat.events (position, at, kind, channel_id, stream_offset, routing_key, content_type, headers, message_ids, origin_ids, data, payload)
	overriding system value
	values
		(1001, '2026-01-02 03:04:05.678901+00', 'message.published', 7, 0, 'a.b', null, null, null, null, null, '{"n":1}'),
		(1002, '1999-12-31 23:59:59.999999+00', 'message.published', 7, 1, '', 'text/plain', '{"h": "ä\"\\ ", "z": [1, null]}', null, null, '{"dedupId": "\"keyVersion\": 1, \"causedBy\": [1]", "causedBy": [5, 1001], "keyVersion": 42}', decode('00ff5c785c27220a', 'hex')),
		(1003, '2026-01-02 03:04:05+00', 'message.published', 8, 0, 'queue', null, null, null, null, null, 'not wanted'),
		(1004, '2026-01-02 03:04:05+00', 'message.published', 9, null, 'queue', null, null, null, null, null, 'a queue'),
		(1005, '2026-01-02 03:04:05+00', 'message.published', 7, 2, E'\u00e4"name":"stream_offset","value":null', null, null, null, '{77}', null, ''),
		(1006, '2026-01-02 03:04:05+00', 'message.copied', 7, 3, null, null, null, '{1007,1008,1009}', '{1,2,3}', null, null),
		(1010, '2026-01-02 03:04:05+00', 'message.acked', 9, null, null, null, null, '{1}', null, null, null),
		(1011, '2026-01-02 03:04:05.1+00', 'message.published', 7, 6, 'k', null, null, null, null, null, convert_to(repeat('0123456789', 30000), 'UTF8'))`

func goldenEvents() []taken {
	long := strings.Repeat("0123456789", 30000)
	return []taken{
		{7, 0, 0, `1001 1001 "a.b" "application/json"  2026-01-02T03:04:05.678901Z "{\"n\":1}"`},
		{7, 1, 0, `v42 [5 1001] 1002 1002 "" "text/plain" {"h": "ä\"\\ ", "z": [1, null]} 1999-12-31T23:59:59.999999Z "\x00\xff\\x\\'\"\n"`},
		{7, 2, 0, `1005 77 "ä\"name\":\"stream_offset\",\"value\":null" "application/json"  2026-01-02T03:04:05Z ""`},
		{7, 3, 3, ""},
		{7, 6, 0, fmt.Sprintf(`1011 1011 "k" "application/json"  2026-01-02T03:04:05.1Z %q`, long)},
	}
}

// The messages of one transaction reach the sink in one flush, although the server sends
// them one by one.
func TestTailKeepsTransactionsWhole(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	tl := startTail(t, pool, address, nil)
	tl.live(t, 1)
	exec(t, pool, `
		insert into leat.events (kind, channel_id, stream_offset, routing_key, payload)
		select 'message.published', 7, n, 'k', convert_to(repeat('x', 2000), 'UTF8')
		from generate_series(0, 399) n`)
	tl.sink.next(t, 400)
	tl.sink.mu.Lock()
	defer tl.sink.mu.Unlock()
	require.Equal(t, []int{400}, tl.sink.flushes)
}

// Both decoders read the same from the log: bytes, keys, headers, times, origins and rows
// of copies. They omit streams without subscriptions.
func TestTailDecodes(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, decoder string) {
		pool, address := dbtest.NewURL(t)
		tl := startTail(t, pool, address, func(c *replication.TailConfig) {
			c.Decoder = decoder
			c.Sink.(*sink).wanted = map[domain.ChannelID]bool{7: true}
		})
		tl.live(t, 1)
		exec(t, pool, golden)
		require.Equal(t, goldenEvents(), tl.sink.next(t, 5))
		put(t, pool, 7, 7)
		require.Equal(t, domain.Offset(7), tl.sink.next(t, 1)[0].Offset)
	})
}

// After a clean stop, the slot is gone.
func TestTailStops(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	tl := startTail(t, pool, address, nil)
	tl.live(t, 1)
	require.Equal(t, 1, ask[int](t, pool, countSlots))
	began := time.Now()
	tl.stop()
	requireNoSlot(t, pool, began)
	require.False(t, tl.sink.live)
}

const countSlots = `select count(*) from pg_replication_slots where database = current_database()`

// requireNoSlot checks that the slot is gone after the tail has closed its connection, which it began to do at the given
// time or later.
func requireNoSlot(t *testing.T, pool *pgxpool.Pool, began time.Time) {
	t.Helper()
	if time.Since(began) >= replication.CloseTimeout { // the tail does not wait longer for a busy server
		require.Eventually(t, func() bool { return ask[int](t, pool, countSlots) == 0 }, timeout, 10*time.Millisecond)
	}
	require.Zero(t, ask[int](t, pool, countSlots))
}

const killWalsender = `
	select bool_and(pg_terminate_backend(active_pid)) from pg_replication_slots where database = current_database()`

// After the loss of a slot or connection, the tail makes new ones by itself. The
// sink learns that it may have missed messages.
func TestTailComesBack(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, decoder string) {
		pool, address := dbtest.NewURL(t)
		tl := startTail(t, pool, address, func(c *replication.TailConfig) { c.Decoder = decoder })
		slots := map[string]bool{}
		for i := range 3 {
			tl.live(t, i+1)
			slots[tl.State().Slot] = true
			put(t, pool, 1, domain.Offset(i))
			require.Equal(t, domain.Offset(i), tl.sink.next(t, 1)[0].Offset)
			require.True(t, ask[bool](t, pool, killWalsender))
		}
		tl.live(t, 4)
		require.Len(t, slots, 3)
		state := tl.State()
		require.Equal(t, 3, state.Reconnects)
		require.Equal(t, replication.ModeWAL, state.Mode, "it was back at once")
	})
}

// The tail recreates the publication after an operator has dropped or altered it.
func TestDroppedPublicationIsRecreated_Long(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	tl := startTail(t, pool, address, nil)
	for i, harm := range []string{
		`drop publication leat_streams`,
		`alter publication leat_streams set (publish = 'insert, delete')`,
		`alter publication leat_streams set table leat.events (position, stream_offset)`,
		`alter publication leat_streams set table leat.events where (stream_offset > 5)`,
		`drop publication leat_streams; create publication leat_streams for all tables`,
	} {
		tl.live(t, i+1)
		put(t, pool, 1, 1)
		require.Equal(t, domain.Offset(1), tl.sink.next(t, 1)[0].Offset, harm)
		exec(t, pool, harm)
		exec(t, pool, killWalsender)
	}
	tl.live(t, 6)
	put(t, pool, 1, 1)
	require.Equal(t, domain.Offset(1), tl.sink.next(t, 1)[0].Offset)

	// The WAL tail notices the dropped publication at the next message, without having to reconnect first.
	exec(t, pool, `drop publication leat_streams`)
	put(t, pool, 1, 2)
	tl.live(t, 7)
	put(t, pool, 1, 3)
	require.Equal(t, domain.Offset(3), tl.sink.next(t, 1)[0].Offset)
}

// Retention rewrites the stream messages that it keeps. The WAL tail must not mistake those rows for new messages.
func TestTailOmitsKeptEvents(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, decoder string) {
		pool, address := dbtest.NewURL(t)
		exec(t, pool, `select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat.make_partitions()`)
		tl := startTail(t, pool, address, func(c *replication.TailConfig) { c.Decoder = decoder })
		tl.live(t, 1)
		exec(t, pool, `select leat.publish('s', '1')`)
		require.Zero(t, tl.sink.next(t, 1)[0].Offset)
		exec(t, pool, `select setval('leat.position_seq', min(high)) from leat.partitions`)
		to, err := (&eventstore.Retention{Store: eventstore.New(pool), Age: 1}).Drop(ctx)
		require.NoError(t, err)
		require.Equal(t, 1, ask[int](t, pool, `select count(*) from leat.events where position <= $1`, to))
		exec(t, pool, `select leat.publish('s', '2')`)
		require.Equal(t, domain.Offset(1), tl.sink.next(t, 1)[0].Offset)
	})
}
