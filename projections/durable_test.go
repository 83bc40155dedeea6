package projections_test

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/projections"
)

// Queues deliver after a crash without a rebuild.
func TestDurableViewsSurviveACrash_System(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"}) // only the server crashes, not the machine
	pool, err := dbtest.Connect(ctx, server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{"limit_messages": 100}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x', n::text) from generate_series(1, 10) n`)
	exec(t, pool, `select leat.poll('q', 3, '1 hour')`)

	server.Kill()
	require.NoError(t, server.Restart(ctx))
	pool.Reset()
	require.Empty(t, differences(t, views, false))
	var polled int
	require.NoError(t, pool.QueryRow(ctx, `select count(*) from leat.poll('q')`).Scan(&polled))
	require.Equal(t, 7, polled)
}
