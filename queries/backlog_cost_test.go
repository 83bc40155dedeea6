package queries_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

// Reading a queue's status or a page of its messages does not scan other queues. A page also does not scan the delayed
// messages that come after it.
func TestOtherMessagesCostNothing_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	run := func(sql string, args ...any) {
		_, err := pool.Exec(t.Context(), fmt.Sprintf(sql, args...))
		require.NoError(t, err)
	}
	run(`select leat_core.declare_channel(n, 'queue', 'standard', '{}', 'test') from unnest('{small,large}'::text[]) n`)
	var small, large int
	require.NoError(t, pool.QueryRow(t.Context(), `select (leat_core.live_channel('small')).id, (leat_core.live_channel('large')).id`).Scan(&small, &large))
	page := func(queue int, state any) []any { return []any{queue, 0, 11, state, 1000, 8000000, nil, nil, nil} }
	statements := []struct {
		name, sql string
		args      []any
	}{
		{"page", queries.MessagesSQL, page(small, nil)},
		{"page of a key", queries.KeyMessagesSQL, append(page(small, nil), "")},
		{"status", queries.ChannelSQL, []any{small}},
		{"delayed messages", queries.MessagesSQL, page(large, 1)},
		{"ready messages", queries.MessagesSQL, page(large, 0)},
	}
	costs := make([][]dbtest.Cost, len(statements))
	for _, n := range []int{400, 3600} {
		run(`select leat.publish('small', 'x')`)
		for _, times := range []string{"deliver_ats", "expires_ats"} { // distinct times give each message its own row in leat.queue_runs
			run(`select leat.publish_batch('large', array_agg('x'::text), %s => array_agg(now() + interval '1 day' + n * interval '1 ms'))
				from generate_series(1, %d) n`, times, n)
		}
		run(`select leat.poll('large', 400, '1 hour') from generate_series(1, %d)`, n/400)
		run(`vacuum analyze leat.queue_runs`)
		for i, s := range statements {
			costs[i] = append(costs[i], dbtest.Measure(t, pool, queries.PlansSQL, s.sql, s.args...))
		}
	}
	for i, s := range statements {
		t.Logf("%s: %+v", s.name, costs[i])
		dbtest.RequireFlat(t, s.name, costs[i][0], costs[i][1])
	}
}
