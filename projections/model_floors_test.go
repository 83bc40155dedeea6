package projections_test

import (
	"context"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// heldSQL has the number of messages that wait or are in flight, for each queue.
const heldSQL = `
select c.id, (select coalesce(sum(cardinality(r.ids)), 0) from leat.queue_runs r where r.channel_id = c.id and r.state < 3) as held
from leat.channels c
where c.kind = 'queue' and c.deleted_at is null`

// beginStep randomly raises the queues' floors. It returns a function to call after the test step, which checks that no
// message lies below a floor, and that the step's events account for the change in each queue's length.
func (m *model) beginStep(t *rapid.T) (check func()) {
	if rapid.Bool().Draw(t, "raise floors") {
		m.exec(t, `select leat_core.raise_floor(c) from leat.channels c where c.kind = 'queue' and c.deleted_at is null`)
	}
	var since int64
	var queues, held []int64
	require.NoError(t, m.pool.QueryRow(context.Background(),
		`select leat_core.settled_position(), array_agg(h.id), array_agg(h.held) from (`+heldSQL+`) h`).Scan(&since, &queues, &held))
	return func() {
		require.Empty(t, m.found(t, `
			select r.first_id from leat.queue_runs r, leat_core.floor_of(r.channel_id) f
			where r.state = 0 and not r.fifo and r.first_id < f.ids[r.rank + 1] or r.state = 2 and r.delivery < f.delivery
			union all
			select l.head_id from leat.lanes l, leat_core.floor_of(l.channel_id) f where l.state = 0 and l.head_id < f.ids[1]`), "below a floor")
		require.Empty(t, m.found(t, `
			select h.id from (`+heldSQL+`) h
			join unnest($2::bigint[], $3::bigint[]) b (id, held) using (id)
			where h.held <> b.held + (leat_core.held_change(h.id, $1, $1)).total`, since, queues, held), "queues with a wrong tally")
	}
}
