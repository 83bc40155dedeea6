package async_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// Batches of two positions end between most publishes and their routing.
func TestUnroutableMessagesAreCountedExactly(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	do(t, pool, `select leat_core.declare_channel(x, 'exchange', 'topic', '{}', 'test') from unnest('{entry,chained}'::text[]) x`)
	do(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	do(t, pool, `select leat_core.declare_link('entry', 'chained', jsonb_populate_record(null::leat.links, '{"match": "topic", "pattern": "a.*"}'), 'test')`)
	do(t, pool, `select leat_core.declare_link('chained', 'q', jsonb_populate_record(null::leat.links, '{"match": "topic", "pattern": "*.b"}'), 'test')`)
	do(t, pool, `select leat_core.write_messages((leat_core.live_channel('entry')).id, true, '{a.b,z,a.z,a.b,a.b}', '{1,2,3,4,5}')`)
	last := one[int64](t, pool, `select leat.publish('entry', 'x', 'z')`)
	do(t, pool, `select leat.publish('entry', 'x', 'a.b') from generate_series(1, 3)`)
	do(t, pool, `select leat.publish('q', 'x')`)

	config := quick(t, pool)
	config.BatchSize = 2
	run(t, config)
	caughtUp(t, pool)
	require.Equal(t, []int64{3, last}, one[[]int64](t, pool, `select array[sum(unroutable)::bigint, max(last_unroutable)] from leat.channel_minutes`))
}
