package eventstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// Neither retention nor listing the partitions opens a partition that is not being dropped. The test locks one, so
// opening it would block.
func TestRetentionLeavesLaterPartitionsAlone_Long(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	dbtest.Age(t, c.pool, 7)
	c.exec(`insert into leat.projections (name, generation, version, state, position) values ('slow', 1, 1, 'live', $1)`, 2*dbtest.AgedPartition)
	release := dbtest.BlockPartition(t, c.pool, 4)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for _, want := range []domain.Position{2 * dbtest.AgedPartition, 0} {
		to, err := c.retention().Drop(ctx)
		require.NoError(t, err)
		require.Equal(t, want, to)
	}
	state, err := c.retention().State(ctx)
	require.NoError(t, err)
	require.NotNil(t, state.Partitions[3].LastAt)
	require.Equal(t, []string{"messages", "messages", "stream", "stream"}, c.pins())
	release()
	c.whole()
}

// Retention keeps a copy's original message and reports it as needed, whether the copy's later partition is active,
// closed or partly trimmed.
func TestLateCopyKeepsItsOrigin_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('late', 'stream', 'stream', '{}', 'test')`)
	var id int64
	require.NoError(t, c.pool.QueryRow(t.Context(), `select leat.publish('q', 'old')`).Scan(&id))
	c.exec(`select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`)
	for range 3 {
		c.fill()
	}
	c.exec(`select leat.publish('late', 'first')`)
	c.exec(`select leat.recover('q', array[$1::bigint], target => 'late')`, id)
	for range 3 {
		require.Equal(t, []string{"stream"}, c.pins())
		c.fill()
	}
	c.exec(`select leat_core.alter_channel('late', '{"retention_messages": 1}', 'test'), leat_core.trim_streams(10)`)
	require.Equal(t, []string{"stream"}, c.pins())

	c.exec(`insert into leat.projections (name, generation, version, state, position) values ('slow', 1, 1, 'live', $1)`, smallPartition)
	require.EqualValues(t, smallPartition, c.drop())
	var payload string
	require.NoError(t, c.pool.QueryRow(t.Context(),
		`select convert_from(payload, 'UTF8') from leat_core.stream_contents((leat_core.live_channel('late')).id, 1, 1)`).Scan(&payload))
	require.Equal(t, "old", payload)
}
