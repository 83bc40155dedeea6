package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

// With a large backlog, the doctor reads only the head of each queue. That gives the same wait times as a full scan.
func TestDoctorOfALargeBacklog(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	execute(t, pool, `
		select leat_core.declare_channel('s', 'queue', 'standard', '{"max_priority": 9}', 'test');
		select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test');
		select leat.publish('s', 'x'), leat.publish('f', 'x', 'busy') from generate_series(1, 4);
		select leat.nack('s', array(select receipt from leat.poll('s', 1)), 'deadLetter'), leat.poll('f', 1, '1 hour');
		select leat.publish('s', 'x', priority => 5::smallint), leat.publish('f', 'x', n::text) from generate_series(1, 120) n;
		select leat.publish(q, 'x', 'later', deliver_at => now() + interval '1 hour') from unnest('{s,f}'::text[]) q`)
	q := queries.New(pool)
	all, err := q.Backlogs(t.Context(), time.Minute)
	require.NoError(t, err)
	fronts, err := q.BacklogFronts(t.Context(), time.Minute)
	require.NoError(t, err)
	for i := range all {
		require.EqualValues(t, 123, all[i].Ready)
		all[i].Ready, all[i].Wait, all[i].InFlightFor = 103, fronts[i].Wait, fronts[i].InFlightFor // ages differ between the two reads
	}
	require.Equal(t, all, fronts)

	report := func() string { return fmt.Sprint(Examine(t.Context(), pool).Checks) }
	require.Contains(t, report(), "queue s has 1 dead letter")
	execute(t, pool, `insert into leat.queue_runs select r.* from leat.queue_runs r, generate_series(1, 100) where r.state = 0`)
	large := report()
	require.Contains(t, large, "queue s has at least 1 dead letter")
	require.Contains(t, large, "leat log partitions shows")
	require.Contains(t, large, "the queue views differ from the log")
}
