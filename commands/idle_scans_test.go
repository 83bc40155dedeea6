package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/quiet"
	"leat/migrations/dbtest"
)

// A periodic scan is skipped only while nothing can have become deliverable.
func TestScansRestWhileTheLogIsStill(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	var scan quiet.Scan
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
