package commands_test

import (
	"testing"

	"leat/migrations/dbtest"
)

// A page of a return, and a return by ID, cost the same however many messages the error queue has before and after them.
func TestReturnCostsWhatItReturns_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('failed', 'queue', 'standard', '{}', 'test');
		select leat_core.declare_channel(name, 'queue', 'standard', jsonb_build_object('dead_letter_to', 'failed', 'dead_letter_keep', name = 'keeps'), 'test')
		from unnest('{moves,keeps}'::text[]) name;
		select leat_core.make_partitions(ahead => 2); -- or else a publish would add them between the measurements
		create table middle (queue integer, id bigint)`)
	requireFlatAfter(t, pool, 4, func(n int) {
		for range n {
			for _, queue := range []string{"moves", "keeps"} {
				fillSingly(t, pool, queue, 500, false)
				exec(t, pool, `select leat.nack($1, array(select receipt from leat.poll($1, 500)), 'deadLetter')`, queue)
			}
		}
		exec(t, pool, `truncate middle;
			insert into middle
			select r.channel_id, r.first_id from leat.queue_runs r where r.state = 0 order by r.first_id desc offset 2999 limit 1`)
		exec(t, pool, `analyze`) // no vacuum: the index of dead letters still has those that have moved
	}, "",
		`select count(*) from middle m, leat_core.plan_return(m.queue, null, m.id - 1, 1e15::bigint, 1000)`,
		`select count(*) from middle m, leat_core.plan_return(m.queue, array[m.id], 0, 1e15::bigint, 0)`,
		`select count(*) from middle m, leat_core.plan_return(m.queue, null, m.id - 1, 1e15::bigint, 1000,
			row('k', null, 'text', null, '2000-01-01', null, null), target => 'moves')`,
		`select leat_core.return_messages(m.queue, min(p.source_id), 'test', array_agg(p.id), array_agg(p.run), array_agg(p.parent), moving => true)
		from middle m, leat_core.plan_return(m.queue, null, m.id + 200, 1e15::bigint, 100) p
		group by m.queue`,
		`select leat_core.return_messages(m.queue, min(p.source_id), 'test', array_agg(p.id), array_agg(p.run), array_agg(p.parent))
		from middle m, leat_core.plan_return(m.queue, null, m.id - 1, 1e15::bigint, 100) p
		group by m.queue`,
	)
}
