package commands_test

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
	"leat/projections"
)

// breakChannels makes every change to the tables' rows fail for the channels whose name begins with "broken", until repair is called.
func (b broker) breakChannels(t *testing.T, tables ...string) (repair func()) {
	t.Helper()
	exec(t, b.pool, `
		create function public.injected() returns trigger language plpgsql as $$
		begin
			if (select c.name like 'broken%' from leat.channels c where c.id = coalesce(new.channel_id, old.channel_id)) then
				raise 'injected';
			end if;
			return null;
		end $$`)
	for _, table := range tables {
		exec(t, b.pool, `create trigger injected after insert or update or delete on leat.`+table+` for each row execute function public.injected()`)
	}
	return func() { exec(t, b.pool, `drop function public.injected() cascade`) }
}

// setTimers declares a channel for each kind of timer, and gives it work that is soon due.
func (b broker) setTimers(t *testing.T, prefix string) {
	t.Helper()
	soon := time.Millisecond
	take := func(queue string) []commands.Delivery {
		b.publishTexts(queue, "k", "1")
		return b.poll(commands.PollRequest{Queue: queue})
	}
	b.declare(prefix+"delay", spec.Standard, commands.PolicyPatch{})
	b.publish(prefix+"delay", commands.Message{Delay: 100 * soon})
	b.declare(prefix+"lane", spec.FIFO, commands.PolicyPatch{})
	b.publish(prefix+"lane", commands.Message{RoutingKey: "k", Delay: 100 * soon})
	b.declare(prefix+"lease", spec.Standard, commands.PolicyPatch{})
	b.endLeases(prefix+"lease", take(prefix+"lease")...)
	b.declare(prefix+"ttl", spec.Standard, commands.PolicyPatch{MessageTTL: &soon})
	exec(t, b.pool, `select leat.publish($1, '1') from generate_series(1, 1100)`, prefix+"ttl") // more than a page
	b.declare(prefix+"probe", spec.FIFO, commands.PolicyPatch{Circuit: commands.CircuitPatch{CoolDown: &soon}})
	b.rejectIn(prefix+"probe", take(prefix+"probe")...)
	b.declare(prefix+"dead", spec.Standard, commands.PolicyPatch{DeadLetterRetention: &soon})
	b.rejectIn(prefix+"dead", take(prefix+"dead")...)
	b.declare(prefix+"dedup", spec.Standard, commands.PolicyPatch{DedupWindow: &soon})
	b.publish(prefix+"dedup", commands.Message{DedupID: "once"})
	b.stream(prefix+"stream", commands.PolicyPatch{Retention: commands.RetentionPatch{Messages: new(int64(1))}})
	b.publishTexts(prefix+"stream", "k", "1", "2")
}

// pendingTimersSQL selects the channels in which the work of setTimers is not done.
const pendingTimersSQL = `
select c.name from leat.channels c
where c.id in (select channel_id from leat.lanes where due_at is not null and c.name like '%lane')
   or c.id in (select channel_id from leat.queue_runs where c.name similar to '%(ttl|dead)')
   or c.name in (select channel from leat.queue_messages where state = 'in_flight')
   or c.id in (select channel_id from leat.queue_runs where state = 1 and c.name like '%delay')
   or c.id in (select channel_id from leat.circuits where state = 'open')
   or c.id in (select channel_id from leat.dedup)
   or c.id in (select channel_id from leat.stream_ends e join leat.streams s using (channel_id) where e.next_offset - s.first_offset > 1)
order by c.id`

// Whichever step of a task fails for some channels, the task names them, serves the others, and catches up after the repair.
func TestTasksGoOnBesideFailingChannels(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.setTimers(t, "broken-")
	broken := texts(t, b.pool, pendingTimersSQL)
	require.Len(t, broken, 8)
	b.setTimers(t, "healthy-")
	runUntil := func(pending []string) (sweepErr, trimErr error) {
		require.Eventually(t, func() bool {
			sweepErr = b.tryTask("sweep")
			trimErr = b.tryTask("streams")
			return slices.Equal(pending, texts(t, b.pool, pendingTimersSQL))
		}, timeout, 5*time.Millisecond)
		return sweepErr, trimErr
	}

	repair := b.breakChannels(t, "events", "queue_runs", "lanes", "dedup")
	sweepErr, trimErr := runUntil(broken)
	for _, queue := range broken[:7] {
		require.ErrorContains(t, sweepErr, "channel "+queue+": ERROR: injected")
	}
	require.NotContains(t, sweepErr.Error(), "healthy")
	require.ErrorIs(t, b.tryTask("sweep"), supervise.ErrPartial, "a sweep of the other channels succeeds")
	require.EqualError(t, trimErr, "it works, except for channel broken-stream: ERROR: injected (SQLSTATE P0001)")

	repair()
	sweepErr, trimErr = runUntil(nil)
	require.NoError(t, sweepErr)
	require.NoError(t, trimErr)
	b.verify()
}

// A publish with an old snapshot leaves its message in leat.unplaced, for others to place.
func TestUnplacedMessageFailsOnlyItsChannel_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, queue := range []string{"broken", "q", "unused"} {
		b.declare(queue, spec.FIFO, commands.PolicyPatch{})
	}
	exec(t, b.pool, `begin isolation level repeatable read; select leat.publish('broken', '1', 'k'); commit`)
	b.breakChannels(t, "queue_runs")
	b.publishTexts("q", "k", "1")
	_, err := b.Change(ctx, "test", commands.DeleteChannel{Name: "unused"})
	require.NoError(t, err)
	require.ErrorContains(t, b.tryTask("sweep"), "channel broken")
}

func TestRecountGoesOnBesideAFailingChannel_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, queue := range []string{"broken", "q"} {
		b.declare(queue, spec.Standard, limit(10))
		b.publishTexts(queue, "k", "1")
	}
	exec(t, b.pool, `update leat.queue_sizes set messages = 5 * messages`)
	b.breakChannels(t, "queue_sizes")
	err := projections.New(b.pool, slog.New(slog.DiscardHandler)).MendSizes(ctx)
	require.ErrorIs(t, err, supervise.ErrPartial)
	require.ErrorContains(t, err, "channel broken")
	require.Equal(t, []string{"5", "1"}, texts(t, b.pool, `select sum(messages)::text from leat.queue_sizes group by channel_id order by channel_id`))
}
