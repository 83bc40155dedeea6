package eventstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRetentionKeepsOutcomesOfPoints(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	requireAcrossDrop := func(want string) {
		t.Helper()
		outcomes := func() (all string) {
			require.NoError(t, c.pool.QueryRow(t.Context(), `
				select string_agg(leat.point_outcome('s', 'p', n), ' ' order by n) from generate_series(0, 5) n`).Scan(&all))
			return all
		}
		require.Equal(t, want, outcomes())
		c.fill()
		require.NotZero(t, c.drop())
		require.Equal(t, want, outcomes())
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
