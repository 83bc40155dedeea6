package replication_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/replication"
)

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
		require.Equal(t, eventstore.Offset(1), tl.sink.next(t, 1)[0].Offset)
	})
}
