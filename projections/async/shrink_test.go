package async_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// These three lists classify every table by how it grows.
var (
	// Tables that grow with traffic. The test checks that they shrink again.
	shrinking = strings.Fields(`channel_flows channel_minutes checkpoint_runs circuits closed_partitions consumer_activity dedup events failing_keys
		key_pages lanes lasting_dedup message_causes pending_messages queue_runs republishes snapshot_chunks snapshots stream_spans`)

	// Tables with a fixed number of rows, either in total or per existing object. A row of key_spans is deleted along
	// with its key_pages.
	bounded = strings.Fields(`access archive_erasures archive_restore archiver brokers checkpoints configuration consumer_orders format1_log home key_spans lease_heartbeats
		links log_begin log_identity log_origin mirrors nightly_archives nightly_erasures notifications outboxes passwords permissions point_cursors points projections queue_depths queue_floors queue_sizes queue_uses relays
		route_versions schedules schema_versions sessions settled slow_commits sql_functions stream_heads streams tickets topology_writer unplaced users
		vhosts views_alive channel_totals statistics_bounds witness erasure_count default_exchange_minutes`)

	growing = map[string]string{
		"lane_checks":        "filled once, by the upgrade from a release up to 1.8.0; the sweeper empties it",
		"wide_runs":          "filled once, after the upgrade from a release up to 1.3.0; a rebuild empties it",
		"channel_hours":      "one row for each channel and hour with events, until Retention.StatsAge",
		"channels":           "a deleted channel keeps its row, because seals, archives and kept events name it",
		"epochs":             "one row for each stream and restore tells returning readers what they have lost",
		"mirror_checkpoints": "one row for each target lets a later mirror resume",
		"repeated_events":    "one row for each change of access that a restore has lost, so that a later takeover does not repeat it",
		"spent_versions":     "one row for each erased or lost key, so that its versions never repeat",
		"stream_keys":        "a key keeps its last version after its messages are trimmed, so that versions never repeat",
		"stream_producers":   "a producer may repeat its last request at any time",
		"token_secrets":      "as tokens",
		"tokens":             "revoked and expired tokens stay listed until their user is deleted",
		"tree_segments":      "one row for each seal: proofs of later events need its hashes",
	}
)

// trafficSQL generates traffic whose keys, consumers and minutes never recur, so it leaves rows that have to be pruned.
const trafficSQL = `
select leat.publish(c, 'x', '%[1]d/' || n, dedup_id => '%[1]d/' || n) from generate_series(1, 20) n, unnest('{q,s}'::text[]) c;
select leat.publish('s', 'x', dedup_id => 'effect', caused_by => array[leat.publish('s', 'x')]);
select leat.nack('q', array(select p.receipt from leat.poll('q', 1, consumer => 'c%[1]d/' || n) p), 'deadLetter') from generate_series(1, 20) n;
select leat_core.begin_republish(leat_core.plan_republish('s', 'q', null, null, null, null, null, null, null, 0, 'test'), 'test');
update leat.republishes set finished = true`

func TestEveryTableShrinks_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	tables := one[[]string](t, pool, `select array_agg(c.relname::text) from pg_class c
		where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'p') and not c.relispartition`)
	for _, table := range tables {
		assert.True(t, slices.Contains(shrinking, table) || slices.Contains(bounded, table) || growing[table] != "",
			"what removes the rows of leat.%s? Add it to a list", table)
	}
	count := func() map[string]int {
		rows := map[string]int{}
		for _, table := range tables {
			rows[table] = one[int](t, pool, `select count(*) from leat.`+table)
		}
		return rows
	}
	do(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{"circuit": true, "circuit_threshold": 9, "dead_letter_retention": "1 ms"}', 'test'),
		leat_core.declare_channel('s', 'stream', 'stream', '{"retention_age": "1 ms"}', 'test')`)
	run(t, quick(t, pool))
	catchUp := func() {
		last := one[int64](t, pool, `select last_value from leat.position_seq`)
		require.Eventually(t, func() bool {
			return one[bool](t, pool, `select count(*) = 4 and min(position) >= $1 from leat.projections`, last)
		}, forgiving, 5*time.Millisecond)
	}
	rollOver := func() {
		do(t, pool, `select setval('leat.position_seq', (last_value / $1 + 1) * $1), leat.make_partitions() from leat.position_seq`, dbtest.AgedPartition)
		do(t, pool, `select leat_core.append('log.archived', null, 'test', '{}', '{"from": 0, "to": 0}')`)
		catchUp()
	}
	retention := &eventstore.Retention{Store: eventstore.New(pool), Age: time.Nanosecond}
	var rests []map[string]int
	for round := range 2 {
		do(t, pool, fmt.Sprintf(trafficSQL, round))
		rollOver()
		do(t, pool, `insert into leat.channel_minutes
			select r.*
			from (select distinct on (channel_id) to_jsonb(m) as row, minute from leat.channel_minutes m) m, generate_series(1, 20) n,
			    jsonb_populate_record(null::leat.channel_minutes, m.row || jsonb_build_object('minute', m.minute - make_interval(days => 1, mins => n))) r`)
		rollOver()
		do(t, pool, `select leat_core.checkpoint(0); select leat_core.take_snapshot() from generate_series(1, 10)`)
		const indexKeysSQL = `select leat_core.index_keys(1) from generate_series(1, 20)`
		do(t, pool, indexKeysSQL)
		full := count()

		do(t, pool, `update leat.dedup set expires_at = now(); update leat.lanes set due_at = now() where state = 3`) // simulate the passage of time
		do(t, pool, `select leat.sweep(null), leat_core.trim_streams(100)`)
		rollOver()
		_, err := retention.Drop(t.Context())
		require.NoError(t, err)
		do(t, pool, `select leat.make_partitions()`)
		do(t, pool, indexKeysSQL)
		rest := count()
		for _, table := range shrinking {
			assert.Less(t, rest[table], full[table], table)
		}
		rests = append(rests, rest)
	}
	for _, table := range tables {
		if table != "channel_minutes" && growing[table] == "" { // channel_minutes may have grown because a new minute has begun
			assert.LessOrEqual(t, rests[1][table], rests[0][table], table)
		}
	}
}
