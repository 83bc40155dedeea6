package commands_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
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
	b := fillOverdue(t, commands.Standard, `update leat.queue_runs set due_at = due_at - interval '2 hours'`)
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
		"TTLs":        {commands.Standard, expire, `leat.queue_runs where state = 1`},
		"FIFO TTLs":   {commands.FIFO, expire, `leat.queue_runs where state <= 1`},
		"FIFO delays": {commands.FIFO, `update leat.lanes set due_at = ` + overdue, `leat.lanes where due_at < now()`},
		"empty lanes": {commands.FIFO, `delete from leat.queue_runs; update leat.lanes set state = 3, due_at = ` + overdue, `leat.lanes`},
		"leases": {commands.Standard, `update leat.queue_runs set state = 0;
			select leat.poll('q', 1000) from generate_series(1, 3);
			update leat.queue_runs set due_at = ` + overdue, `leat.queue_runs where state = 2`},
		"dead letters": {commands.Standard, `update leat.channels set dead_letter_retention = '1 minute';
			select leat_core.dead_letter_runs(c, now(), 'test', 'expired', null, array(select ctid from leat.queue_runs)) from leat.channels c;
			update leat.queue_runs set died_at = died_at - interval '1 hour'`, `leat.queue_runs`},
		"dedup IDs": {commands.Standard, `insert into leat.dedup select 1, n, n, now() - interval '1 hour' from generate_series(1, 20001) n`, `leat.dedup`},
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
