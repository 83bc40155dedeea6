package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// misdate moves the last event of a kind into the future, as if the clock had been ahead when it was appended.
func (s *tiers) misdate(kind, ahead string) {
	s.exec(fmt.Sprintf(`begin; set local session_replication_role = replica;
		update leat.events set at = at + '%s' where position = (select max(position) from leat.events where kind = '%s'); commit`, ahead, kind))
}

func (s *tiers) appendFromTheFuture() {
	s.exec(`insert into leat.events (kind, actor, at) values ('access.denied', 'test', now() + '1 year')`)
}

// findings returns the doctor's checks of one name. Open transactions count as an hour old.
func (s *tiers) findings(name string) (found []api.Check) {
	d := doctor{pool: s.pool, queries: s.queries, tasks: &eventstore.Tasks{}, extraTxAgeForTests: time.Hour}
	d.loadAlertState(s.Context())
	d.checkArchive()
	d.alertState.Status.Now = d.alertState.Status.Now.Add(-d.extraTxAgeForTests)
	d.reportMisdatedSchedules()
	for _, check := range d.checks {
		if check.Name == name {
			found = append(found, check)
		}
	}
	return found
}

func TestMaintenanceGoesOnAfterTheClockWasAhead(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.exec(`update leat.archiver set every = '1 hour'`)

	// The archive and seals.
	s.appendFromTheFuture()
	require.True(t, s.state().Due)
	seal, err := s.store.Seal(t.Context(), time.Hour)
	require.NoError(t, err)
	require.NotNil(t, seal)

	// Erasures in the archive.
	s.eraseKey("Ada")
	s.exec(`update leat.archive_erasures set due_at = now() + '1 year'`)
	require.NoError(t, s.archive())
	require.Zero(t, s.state().Erasures)
	require.NotContains(t, s.archived(), "Ada")

	// The scrub of the archive.
	s.exec(`update leat.archiver set scrubbed_at = now() + '1 year'`)
	_, err = s.archiver.follower.Check(t.Context())
	require.NoError(t, err)
	require.Equal(t, "true", s.text(`select (scrubbed_at < now() + '1 hour')::text from leat.archiver`))

	// The retention of streams.
	s.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{"retention_age": "1 hour"}', 'test'), leat.publish('s', '0')`)
	s.misdate("message.published", "1 year")
	s.exec(`select leat_core.trim_streams(100)`)
	for _, age := range []string{"-3 hours", "-2 hours", "0"} {
		s.exec(`select leat.publish('s', '1')`)
		s.misdate("message.published", age)
	}
	s.exec(`select leat_core.trim_streams(100)`)
	require.Equal(t, "3", s.text(`select first_offset::text from leat.streams`))
}

func TestRetentionGoesOnAfterTheClockWasAhead(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.endPartition()
	s.misdate("access.denied", "1 year")
	require.Equal(t, "true", s.text(`select leat_core.end_partition('1 hour')::text`), "a partition that begins in the future")
	s.exec(`select leat_core.make_partitions(), leat_core.append('access.denied', null, 'test')`)
	require.NoError(t, s.archive())

	log, err := (&eventstore.Retention{Store: s.store, Age: time.Hour}).State(t.Context())
	require.NoError(t, err)
	misdated := log.Partitions[1]
	require.Contains(t, misdated.Pins, domain.LogPin{What: "young", Position: misdated.Low}, "it is only as old as the events after it")
	require.Equal(t, misdated.High-1, s.drop())

	s.misdate("access.denied", "1 year") // now the first event of the log
	s.exec(`insert into leat.consumer_activity (generation, channel_id, consumer, first_seen, last_seen, delivered, acked, failed, released)
		values (1, 1, 'worker', now(), now(), 1, 1, 0, 0)`)
	s.exec(`select leat_core.prune_history(100)`)
	require.Equal(t, "1", s.text(`select count(*)::text from leat.consumer_activity`), "current summaries are pruned")
}

func TestVerifyAfterAStepBack(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	differences := func(function string) string { return s.text(`select count(*)::text from leat_core.` + function) }

	s.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat.publish_batch('s', array['1', '2'])`)
	s.exec(`select leat_core.declare_point('s', 'p', 1, 'earliest', null, null, null, 'test', null)`)
	s.exec(`select leat.commit_point('s', 'p', 0, 0)`)
	s.misdate("point.committed", "1 minute")
	s.exec(`select leat.commit_point('s', 'p', 1, 1)`)
	require.Equal(t, "0", differences("verify_streams()"))

	s.exec(`select leat.publish('q', '1', 'k', dedup_id => 'swept'); delete from leat.dedup`)
	require.Equal(t, "1", differences("verify_dedup()"))
	s.appendFromTheFuture()
	require.Equal(t, "0", differences("verify_dedup()"), "the id had expired by the clock")
	s.exec(`select leat.publish('q', '1', 'k', dedup_id => 'lost'); delete from leat.dedup`)
	require.Equal(t, "1", differences("verify_dedup()"), "an id from after the step")
}

func TestDoctorNamesAMisdatedSchedule(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	_, err := s.commands.DeclareSchedule(t.Context(), "test", commands.ScheduleSpec{Name: "nightly", Cron: "0 3 * * *", Channel: "q", RoutingKey: "k", Payload: []byte("1")})
	require.NoError(t, err)
	require.Empty(t, s.findings("schedules"))
	runByHand := func() (daysAway string) {
		_, err := s.commands.RunSchedule(t.Context(), "test", "nightly")
		require.NoError(t, err)
		return s.text(`select extract(day from next_at - now())::text from leat.schedules`)
	}

	s.exec(`update leat.schedules set next_at = next_at + '24 hours'`)
	require.Empty(t, s.findings("schedules"), "one run has fired early, and none is missed")
	require.Equal(t, "1", runByHand())

	s.exec(`update leat.schedules set next_at = next_at + '8760 hours'`)
	found := s.findings("schedules")
	require.Len(t, found, 1)
	require.False(t, found[0].OK)
	require.Contains(t, found[0].Mend, "leat schedule run nightly --")
	require.Equal(t, "0", runByHand())
	require.Empty(t, s.findings("schedules"))

	s.exec(`update leat.schedules set next_at = next_at + '8760 hours'`)
	for _, reason := range []string{"wrong date", ""} {
		require.NoError(t, s.commands.PauseSchedule(t.Context(), "test", "nightly", reason))
		require.Empty(t, s.findings("schedules"))
	}
}

func TestDoctorOfABlockedArchive(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.exec(`update leat.archiver set every = '1 minute'`)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(t.Context())) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('q', '1', 'k')`)
	require.NoError(t, err)
	blocker := fmt.Sprint("the end of process ", tx.Conn().PgConn().PID())
	require.Contains(t, s.findings("archive")[0].Detail, "later events wait for "+blocker)

	s.exec(`update leat.archiver set failure = 'timeout'`)
	require.Contains(t, s.findings("archive")[0].Detail, "has stalled: timeout")

	s.exec(`update leat.archiver set failure = ''`)
	s.exec(`insert into leat.events (kind, actor, at) values ('access.denied', 'test', now() - interval '3 hours')`)
	found := s.findings("archive")[0]
	require.False(t, found.OK)
	require.Contains(t, found.Detail, "is 3 hours behind")
	require.Contains(t, found.Detail, blocker)
	require.Contains(t, found.Mend, "leat serve --archive", "the transaction is younger than the lag")
	require.False(t, s.state().Due, "a run could not archive anything")
}
