package eventstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// requireOutcomes checks what the point "p" has done with the first six messages of the stream "s".
func (c *chain) requireOutcomes(want string) {
	c.t.Helper()
	var all string
	require.NoError(c.t, c.pool.QueryRow(c.t.Context(), `
		select string_agg(leat.point_outcome('s', 'p', n), ' ' order by n) from generate_series(0, 5) n`).Scan(&all))
	require.Equal(c.t, want, all)
}

func TestRetentionKeepsOutcomesOfPoints(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	requireAcrossDrop := func(want string) {
		t.Helper()
		c.requireOutcomes(want)
		c.fill()
		require.NotZero(t, c.drop())
		c.requireOutcomes(want)
	}
	const reset = `select leat_core.reset_point('s', 'p', 'offset', $1, null, null, 'test')`
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	c.exec(`select leat.create_point('s', 'p'), leat_core.set_failure_policy('s', 'p', 1, 'q', null, 'test')`)
	c.exec(`select leat.publish_batch('s', '{a,b,c}'::bytea[])`)
	c.exec(`select leat.fail_point('s', 'p', 0, 'bad'), leat.commit_point('s', 'p', 1, 1)`)
	requireAcrossDrop("parked committed pending pending pending pending")

	c.exec(`select leat.skip_point('s', 'p', 2)`)
	c.exec(reset, 0)
	c.exec(`select leat.publish_batch('s', '{d,e,f}'::bytea[])`)
	c.exec(reset, 4)
	c.exec(`select leat.commit_point('s', 'p', 4, 4)`)
	requireAcrossDrop("parked committed skipped skipped committed pending")

	c.exec(`select leat_core.alter_channel('s', '{"retention_messages": 1}', 'test'), leat_core.trim_streams(10)`)
	requireAcrossDrop("parked committed skipped skipped committed pending")
	c.whole()
}

func TestRetentionKeepsAPointFloating(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{"retention_messages": 1}', 'test')`)
	for range 2 {
		c.exec(`select leat.publish_batch('s', '{a,b,c}'::bytea[])`)
		c.exec(`select leat_core.trim_streams(10)`)
		c.exec(`select leat.create_point('s', 'p')`)
		c.fill()
		require.NotZero(t, c.drop())
	}
	c.whole()
	c.exec(`select from leat.read_point('s', 'p')`)
	c.fill()
	require.NotZero(t, c.drop())
	c.requireOutcomes("skipped skipped skipped skipped skipped pending")
	c.whole()
}

func TestRetentionKeepsLossesOfPoints(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{"retention_messages": 1}', 'test')`)
	c.exec(`select leat.create_point('s', 'p')`)
	for first := 0; first < 6; first += 3 { // the second loss joins one that only the log.dropped event has
		c.exec(`select leat.publish_batch('s', '{a,b,c}'::bytea[])`)
		c.exec(`select leat.commit_point('s', 'p', $1, $1)`, first)
		c.exec(`select leat_core.trim_streams(10)`)
		c.exec(`select leat.commit_point('s', 'p', $1, $2)`, first+1, first+2)
		c.fill()
		require.NotZero(t, c.drop())
	}
	c.requireOutcomes("committed skipped committed committed skipped committed")
	c.whole()
}
