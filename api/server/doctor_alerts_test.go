package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/queries"
)

func TestDoctorNamesARetryingPoint(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	execute(t, pool, `select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	execute(t, pool, `select leat.publish_batch('s', array['1', '2'])`)
	execute(t, pool, `select leat_core.declare_point('s', p.name, p.partitions, 'earliest', null, null, null, 'test', null)
		from (values ('single', 1), ('group', 2), ('healthy', 1)) p (name, partitions)`)
	readers := func() (details []string) {
		for _, check := range Examine(t.Context(), pool).Checks {
			if check.Name == "readers" && check.OK {
				details = append(details, check.Detail)
			}
		}
		return details
	}
	require.Equal(t, []string{""}, readers())
	for _, reason := range []string{"refused", "timeout"} {
		execute(t, pool, `select leat.fail_point('s', p, 0, '`+reason+`') from unnest('{single,group}'::text[]) p`)
	}
	require.ElementsMatch(t, []string{
		"point group of stream s is retrying offset 0 after 2 failed attempts: timeout",
		"point single of stream s is retrying offset 0 after 2 failed attempts: timeout",
	}, readers())

	execute(t, pool, `select leat.commit_point('s', 'single', 0, 0)`)
	execute(t, pool, `select leat.fail_point('s', 'group', 0, 'again') from generate_series(1, 3)`)
	require.Empty(t, readers(), "one point has moved on, and the other has stopped")
}

func TestDoctorCountsHeldKeys(t *testing.T) {
	t.Parallel()
	var d doctor
	d.alertState.Points = []eventstore.Point{{Stream: "s", Name: "free", HoldKeys: true}, {Stream: "s", Name: "p", ParkIn: "parked", HeldKeys: 2}}
	require.True(t, d.reportHeldKeys())
	require.Len(t, d.checks, 1)
	require.Equal(t, "point p of stream s holds 2 keys, whose messages wait in queue parked", d.checks[0].Detail)
}

func TestDoctorNoticesThatNoBrokerIsAlive(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	execute(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	execute(t, pool, `insert into leat.brokers (id, looks, since, until) values ('b', false, now(), now() + interval '1 day')`)
	require.NotContains(t, fmt.Sprint(Examine(t.Context(), pool)), "no broker is alive")
	execute(t, pool, `update leat.brokers set until = now()`)
	require.Contains(t, fmt.Sprint(Examine(t.Context(), pool)), "brokers true no broker is alive")
}

func TestDoctorFindsRetriesBehindScheduledMessages(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	execute(t, pool, `
		select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test');
		select leat.publish('q', 'later', deliver_at => now() + n * interval '1 hour') from generate_series(1, 101) n;
		select leat.publish_batch('q', array['1', '2']);
		select leat.nack('q', array(select receipt from leat.poll('q', 2)), 'retry', delay => '1 hour')`)
	fronts, err := queries.New(pool).BacklogFronts(t.Context(), time.Minute)
	require.NoError(t, err)
	require.EqualValues(t, 2, fronts[0].FailedWaiting)
}
