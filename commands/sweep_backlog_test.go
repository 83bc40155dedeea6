package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// overdueMessages fills two pages of a sweep, and begins a third.
const overdueMessages = 2001

// fillOverdue gives the queue "q" delayed messages, each with a run and a key of its own, and then backdates them with a statement.
func fillOverdue(t *testing.T, mode, backdate string) broker {
	t.Helper()
	b := setup(t)
	b.declare("q", mode, commands.PolicyPatch{})
	for first := 1; first <= overdueMessages; first += 1000 {
		exec(t, b.pool, `select leat.publish_batch('q', array_agg('x'::text), array_agg(n::text),
				deliver_ats => array_agg(now() + interval '1 hour' + n * interval '1 ms'))
			from generate_series($1::integer, $2) n`, first, min(first+999, overdueMessages))
	}
	exec(t, b.pool, backdate)
	return b
}

func (b broker) sweepUntilPause() {
	b.t.Helper()
	for range 10 {
		pause, err := b.pauseAfterTask("sweep")
		require.NoError(b.t, err)
		if pause > 0 {
			return
		}
	}
	require.Fail(b.t, "the sweeper never pauses")
}

func TestOverdueDelaysCatchUp(t *testing.T) {
	t.Parallel()
	b := fillOverdue(t, spec.Standard, `update leat.queue_runs set due_at = due_at - interval '2 hours'`)
	b.sweepUntilPause()
	require.Equal(t, overdueMessages, counted(t, b.pool, `select count(*) from leat.queue_runs where state = 0`))
}

func TestOverdueTimersCatchUp_Long(t *testing.T) {
	t.Parallel()
	const (
		overdue = `due_at - interval '2 hours'`
		expire  = `update leat.queue_runs set expires_at = ` + overdue
	)
	for name, c := range map[string]struct{ mode, backdate, left string }{
		"TTLs":        {spec.Standard, expire, `leat.queue_runs where state = 1`},
		"FIFO TTLs":   {spec.FIFO, expire, `leat.queue_runs where state <= 1`},
		"FIFO delays": {spec.FIFO, `update leat.lanes set due_at = ` + overdue, `leat.lanes where due_at < now()`},
		"empty lanes": {spec.FIFO, `delete from leat.queue_runs; update leat.lanes set state = 3, due_at = ` + overdue, `leat.lanes`},
		"leases": {spec.Standard, `update leat.queue_runs set state = 0;
			select leat.poll('q', 1000) from generate_series(1, 3);
			update leat.queue_runs set due_at = ` + overdue, `leat.queue_runs where state = 2`},
		"dead letters": {spec.Standard, `update leat.channels set dead_letter_retention = '1 minute';
			select leat_core.dead_letter_runs(c, now(), 'test', 'expired', null, array(select ctid from leat.queue_runs)) from leat.channels c;
			update leat.queue_runs set died_at = died_at - interval '1 hour'`, `leat.queue_runs`},
		"dedup IDs": {spec.Standard, `insert into leat.dedup select 1, n, n, now() - interval '1 hour' from generate_series(1, 20001) n`, `leat.dedup`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := fillOverdue(t, c.mode, c.backdate)
			require.GreaterOrEqual(t, counted(t, b.pool, `select count(*) from `+c.left), overdueMessages)
			b.sweepUntilPause()
			require.Zero(t, counted(t, b.pool, `select count(*) from `+c.left))
		})
	}
}

// However many messages die together, one sweep handles only about a page of them, and ends the timers of other queues too.
func TestSweepIsBoundedByMessages(t *testing.T) {
	t.Parallel()
	const (
		messages = 1600
		expire   = `update leat.queue_runs set expires_at = now() - interval '1 s' where state = 0`
	)
	forwarding := commands.PolicyPatch{DeadLetterExpired: new(true), DeadLetterTo: new("errors"), MaxDeliveries: new(1)}
	for name, c := range map[string]struct{ mode, overdue string }{
		"TTLs":      {spec.Standard, expire},
		"FIFO TTLs": {spec.FIFO, expire},
		"last attempts": {spec.Standard, `select leat.poll('q', 1000) from generate_series(1, 2);
			update leat.queue_runs set due_at = now() - interval '1 s'`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("errors", spec.Standard, commands.PolicyPatch{})
			b.declare("neighbour", c.mode, commands.PolicyPatch{})
			b.declare("q", c.mode, forwarding)
			exec(t, b.pool, `select leat.publish_batch('q', array_agg('x'::text), array_agg((n / 100)::text))
				from generate_series(0, $1 - 1) n group by n / 800`, messages)
			exec(t, b.pool, c.overdue)
			b.publishTexts("neighbour", "k", "x")
			exec(t, b.pool, `update leat.queue_runs set expires_at = now() where channel_id = (leat_core.live_channel('neighbour')).id`)

			forwarded := func() int {
				return counted(t, b.pool, `select count(*) from leat.queue_messages where channel = 'errors'`)
			}
			require.Equal(t, []string{"true"}, texts(t, b.pool, `select more::text from leat.sweep(null)`))
			require.LessOrEqual(t, forwarded(), 1200)
			require.Empty(t, b.states("neighbour"))
			b.sweepUntilPause()
			require.Equal(t, messages, forwarded())
		})
	}
}

// A TTL that has just ended does not wait for the pages of another queue.
func TestRecentExpiryPassesABacklog(t *testing.T) {
	t.Parallel()
	b := fillOverdue(t, spec.Standard, `update leat.queue_runs set expires_at = now()`)
	b.declare("neighbour", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("neighbour", "k", "x")
	exec(t, b.pool, `update leat.queue_runs set expires_at = clock_timestamp() where expires_at is null; select leat.sweep(null)`)
	require.Empty(t, b.states("neighbour"))
	require.NotEmpty(t, b.states("q"))
}

// After a mass expiry in a FIFO queue, a poll gets the messages that are left, and does not keep the sweeper from the expired ones.
func TestFIFOPollLeavesAMassExpiryToTheSweeper(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.publishDocuments(1, 400)
	exec(t, b.pool, `update leat.queue_runs set expires_at = now() where routing_key not in ('doc-00001', 'doc-00300', 'doc-00400')`)
	b.publishDocuments(101, 1) // behind the last message that the poll expires itself

	claim := b.keepOpen(`select`)
	var keys []string
	require.NoError(t, claim.QueryRow(ctx, `select array_agg(routing_key order by routing_key) from leat.poll('q', 10)`).Scan(&keys))
	require.Equal(t, []string{document(1), document(101), document(300), document(400)}, keys)
	exec(t, b.pool, `select leat.sweep(null)`)
	require.Less(t, counted(t, b.pool, `select count(*) from leat.queue_runs where expires_at is not null`), 120)
	require.NoError(t, claim.Commit(ctx))
	b.sweepUntilPause()
	require.Equal(t, "in_flight:4", b.states("q"))
}

// An expiry that opens a circuit also moves the messages that wait behind it, so they count towards the page.
func TestSweepIsBoundedByHeldMessages_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{DeadLetterExpired: new(true)})
	for range 3 {
		fillSingly(t, b.pool, "q", 1000, false)
	}
	exec(t, b.pool, `update leat.queue_runs set expires_at = now() where first_id in (select min(first_id) from leat.queue_runs group by routing_key)`)
	const dead = `select count(*) from leat.queue_messages where state = 'dead'`
	exec(t, b.pool, `select leat.sweep(null)`)
	require.LessOrEqual(t, counted(t, b.pool, dead), 1300)
	b.sweepUntilPause()
	require.Equal(t, 3000, counted(t, b.pool, dead))
}

// The retention of dead letters has one page for all queues.
func TestSweepOfDeadLettersIsBounded(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, queue := range []string{"a", "b"} {
		b.declare(queue, spec.Standard, commands.PolicyPatch{DeadLetterRetention: new(time.Hour)})
		b.makeDead(queue, "k", numbered(40)...)
	}
	const sweep = `select leat_core.sweep_dead(now() + interval '2 hours', '-infinity', 2)`
	require.GreaterOrEqual(t, counted(t, b.pool, sweep), 2, "a full page asks for another sweep")
	require.Equal(t, 40, counted(t, b.pool, `select count(*) from leat.queue_messages`))
}
