package commands_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// recurringJob is the schedule "job" with overlap skip on the queue "q". It is due only when the test says so.
type recurringJob struct {
	broker
	t    *testing.T
	spec commands.ScheduleSpec
	due  time.Time // its latest regular time
}

func newRecurringJob(t *testing.T, b broker, mode string, policy commands.PolicyPatch) *recurringJob {
	t.Helper()
	b.declare("q", mode, policy)
	j := &recurringJob{broker: b, t: t, due: time.Now().UTC().Add(-time.Hour).Truncate(time.Hour)}
	j.spec = commands.ScheduleSpec{Name: "job", Cron: fmt.Sprintf("0 %d * * *", j.due.Hour()), Channel: "q", RoutingKey: "k", Overlap: "skip"}
	j.redeclare()
	return j
}

func (j *recurringJob) must(_ any, err error) {
	j.t.Helper()
	require.NoError(j.t, err)
}

func (j *recurringJob) redeclare() { j.must(j.DeclareSchedule(ctx, "ann", j.spec)) }

func (j *recurringJob) state() queries.Schedule {
	s, err := queries.New(j.pool).Schedule(ctx, "job")
	require.NoError(j.t, err)
	return s
}

func (j *recurringJob) makeDue() { exec(j.t, j.pool, `update leat.schedules set next_at = $1`, j.due) }

// fires makes the schedule due, and reports whether it publishes.
func (j *recurringJob) fires() bool {
	j.t.Helper()
	before := j.state()
	j.makeDue()
	j.runTask("schedules")
	after := j.state()
	require.Empty(j.t, after.Failure)
	return after.MessageID != before.MessageID
}

func (j *recurringJob) count(kind string) int {
	return len(texts(j.t, j.pool, `select 'x' from leat.events where kind::text = $1`, kind))
}

func (j *recurringJob) rebuild() { exec(j.t, j.pool, `select leat_core.rebuild_views()`) }

func TestScheduleSkipsWhileItsRunIsUnfinished(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			j := newRecurringJob(t, setup(t), mode, commands.PolicyPatch{})
			j.declare("copies", spec.Standard, commands.PolicyPatch{})
			j.must(j.Change(ctx, "", commands.DeclareLink{Spec: spec.LinkSpec{Source: "q", Target: "copies"}}))
			require.True(t, j.fires())
			require.False(t, j.fires(), "ready")
			j.spec.RoutingKey = ""
			j.redeclare()
			require.False(t, j.fires(), "under its former key")
			taken := j.receive("q", 1)
			require.False(t, j.fires(), "in flight")
			j.ack("q", taken...)
			require.True(t, j.fires(), "acked, though its copy waits")
			require.False(t, j.fires(), "ready, without a key")
			j.must(j.Snooze(ctx, settle("q", j.receive("q", 1)...), time.Hour))
			require.False(t, j.fires(), "delayed")
			j.must(j.Purge(ctx, commands.PurgeRequest{Queue: "q"}))
			require.True(t, j.fires(), "purged")
			j.must(j.Erase(ctx, commands.EraseRequest{IDs: []domain.MessageID{j.state().MessageID}, Reason: "asked"}))
			j.spec.TTL = time.Millisecond
			j.redeclare()
			require.True(t, j.fires(), "erased")
			j.spec.TTL = 0
			j.redeclare()
			require.Eventually(t, j.fires, timeout, time.Millisecond, "expired, and not swept yet")
			j.must(j.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", j.receive("q", 1)...), Action: commands.DeadLetterAction}))
			require.True(t, j.fires(), "failed")
			j.verify()
		})
	}
}

func TestScheduleSkipsWhileACircuitHoldsItsRun(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.FIFO, commands.PolicyPatch{})
	circuit := commands.CircuitRequest{Queue: "q", RoutingKey: "k"}
	j.must(j.OpenCircuit(ctx, circuit))
	require.True(t, j.fires())
	require.Equal(t, "dead:1", j.states("q"))
	require.False(t, j.fires())
	j.must(j.CloseCircuit(ctx, circuit, false))
	require.True(t, j.fires(), "the key has gone on without it")
}

func TestScheduleFindsItsRunAmongOthers(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{MaxPriority: new(200)})
	j.publishTexts("q", "other", "before")
	require.True(t, j.fires())
	j.publishTexts("q", "k", "after")
	j.rebuild()
	require.False(t, j.fires(), "a rebuild merges neighbours")
	j.must(j.AlterMessage(ctx, "", "q", j.state().MessageID, commands.MessagePatch{Priority: new(200)}))
	require.False(t, j.fires(), "with another priority")
	j.ack("q", j.poll(commands.PollRequest{Queue: "q", Max: 1})...)
	require.True(t, j.fires())
}

func TestOnlyTheLastRegularRunBlocks(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{})
	j.must(j.RunSchedule(ctx, "", "job"))
	require.True(t, j.fires(), "a run by hand does not block")
	j.spec.Overlap = ""
	j.redeclare()
	require.True(t, j.fires(), "the default is allow")
	regular := j.state().MessageID
	j.spec.Overlap = "skip"
	j.redeclare()
	for range 2 {
		require.False(t, j.fires())
		byHand, err := j.RunSchedule(ctx, "", "job")
		require.NoError(t, err)
		require.NoError(t, j.CancelMessage(ctx, "", "q", byHand.MessageID))
		require.Equal(t, regular, j.state().SkippedFor)
	}
	require.False(t, j.fires())
	require.NoError(t, j.CancelMessage(ctx, "", "q", regular))
	require.True(t, j.fires(), "earlier runs do not block")
	require.Nil(t, j.state().SkippedSince)
}

func TestScheduleStartsAfreshInAnotherQueue(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{})
	require.True(t, j.fires())
	require.False(t, j.fires())
	j.spec.Channel = j.declare("other", spec.FIFO, commands.PolicyPatch{}).Name
	j.redeclare()
	require.Nil(t, j.state().SkippedSince)
	require.True(t, j.fires())

	require.NoError(t, j.PauseSchedule(ctx, "", "job", "audit"))
	require.NoError(t, j.DeleteChannel(ctx, "", "other", true))
	j.declare("other", spec.FIFO, commands.PolicyPatch{})
	j.redeclare()
	require.Empty(t, texts(t, j.pool, `select v::text from leat_core.verify_catalog() v`))
	require.True(t, j.fires())
}

func TestEachSkipIsLoggedOnce(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{})
	j.must(j.RunSchedule(ctx, "", "job"))
	require.True(t, j.fires())
	const lastRuns = `select (due_at, message_id, previous_message_id)::text from leat.schedules`
	before := texts(t, j.pool, lastRuns)
	since := j.due.AddDate(0, 0, -3)
	next := j.due.AddDate(0, 0, 1)
	exec(t, j.pool, `update leat.schedules set next_at = $1, failure = 'queue_full'`, since)
	var brokers sync.WaitGroup
	for _, b := range []broker{j.broker, serve(t, j.pool, commands.Config{}), serve(t, j.pool, commands.Config{})} {
		brokers.Go(func() { assert.NoError(t, b.tryTask("schedules")) })
	}
	brokers.Wait()
	skips := texts(t, j.pool, `select data::text from leat.events where kind = 'schedule.skipped'`)
	require.Len(t, skips, 1)
	require.JSONEq(t, fmt.Sprintf(`{"schedule":"job","reason":"overlap","message_id":"%d","from":%q,"before":%q}`,
		j.state().MessageID, since.Format(time.RFC3339), next.Format(time.RFC3339)), skips[0])

	require.False(t, j.fires())
	require.Equal(t, before, texts(t, j.pool, lastRuns))
	require.Equal(t, since, j.state().SkippedSince.UTC())
	require.Equal(t, next, j.state().NextAt.UTC())
	require.Empty(t, texts(t, j.pool, `select v::text from leat_core.verify_catalog() v`))
}

func TestScheduleWaitsForARebuild(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{})
	require.True(t, j.fires())
	tx, err := j.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	j.must(tx.Exec(ctx, `select leat_core.lose_views()`))
	require.False(t, j.fires(), "the views are locked")
	require.NoError(t, tx.Commit(ctx))
	require.False(t, j.fires(), "the views are empty")
	require.Zero(t, j.count("schedule.skipped"))
	j.rebuild()
	j.runTask("schedules")
	require.Equal(t, 1, j.count("schedule.skipped"))
}

func TestPausedSchedule(t *testing.T) {
	t.Parallel()
	j := newRecurringJob(t, setup(t), spec.Standard, commands.PolicyPatch{})
	before := j.state()
	exec(t, j.pool, `update leat.schedules set failure = 'queue_full', failed_at = now()`)
	for range 2 {
		require.NoError(t, j.PauseSchedule(ctx, "bob", "job", "audit"))
	}
	require.Equal(t, 2, j.count("schedule.declared"))
	require.False(t, j.fires())
	require.NoError(t, j.PauseSchedule(ctx, "bob", "job", ""))
	j.runTask("schedules")
	require.Equal(t, before, j.state(), "it has its actor, has no failure, and does not catch up")
	require.Zero(t, j.count("schedule.skipped"))

	j.makeDue()
	require.NoError(t, j.PauseSchedule(ctx, "bob", "job", ""))
	require.Equal(t, j.due, j.state().NextAt.UTC(), "a needless resume loses no run")

	require.NoError(t, j.PauseSchedule(ctx, "bob", "job", "audit"))
	j.spec.Priority = 1
	j.redeclare()
	j.must(j.RunSchedule(ctx, "bob", "job"))
	require.False(t, j.fires())
	require.Equal(t, "ready:1", j.states("q"))
}

func TestFindingTheLastRunIgnoresTheBacklog_Cost(t *testing.T) {
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		j := newRecurringJob(t, setupOwn(t), mode, commands.PolicyPatch{})
		// Each message gets a run of its own. Half are delayed, and a third have the schedule's key.
		grow := func(n int) {
			exec(t, j.pool, `select count(leat.publish('q', 'x'::text, case when i % 3 = 0 then 'k' else repeat('k', 100) || i % 50 end,
				deliver_at => case when i % 2 = 0 then now() + '1 day' end)) from generate_series(1, $1) i`, n)
		}
		cost := func() dbtest.Cost {
			return dbtest.Measure(t, j.pool, "", `select leat_core.has_unfinished_message(s) from leat.schedules s`)
		}
		measure := func(backlog int) (waiting, gone dbtest.Cost) {
			grow(backlog / 2)
			require.True(t, j.fires())
			grow(backlog / 2)
			waiting = cost()
			require.NoError(t, j.CancelMessage(ctx, "", "q", j.state().MessageID))
			return waiting, cost()
		}
		exec(t, j.pool, `analyze leat.queue_runs`)
		smallWaiting, smallGone := measure(1000)
		largeWaiting, largeGone := measure(10_000)
		exec(t, j.pool, `analyze leat.queue_runs`)
		analyzed := cost()
		t.Log(mode, smallWaiting, largeWaiting, smallGone, largeGone, analyzed)
		dbtest.RequireFlat(t, mode+", waiting", smallWaiting, largeWaiting)
		dbtest.RequireFlat(t, mode+", gone", smallGone, largeGone)
		dbtest.RequireFlat(t, mode+", with fresh statistics", smallGone, analyzed)
	}
}
