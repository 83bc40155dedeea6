package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/queries/internal/forwarding"
	"leat/queries/internal/stmt"
)

// errorQueuesSQL follows the links from the queues' dead-letter targets, and looks into each queue that it reaches. Routes
// alone cannot tell which of these get the dead letters, because that depends on their keys and headers.
const errorQueuesSQL = `-- queries.ErrorQueues
with recursive sources as materialized (
    select c.name::text as name, c.dead_letter_to
    from unnest($1::text[]) n (name)
    cross join lateral (select * from leat.channels c where c.name = n.name and c.deleted_at is null offset 0) c
    where not c.dead_letter_keep and c.dead_letter_to is not null and not ` + forwarding.IsDelayQueueSQL + `
), reached (id) as (
    select s.dead_letter_to from sources s
    union
    select l.target_id from reached r cross join lateral (select l.target_id from leat.links l where l.source_id = r.id offset 0) l
)
select c.name
from reached t
cross join lateral (select * from leat.channels c where c.id = t.id and c.kind = 'queue' offset 0) c
where not ` + forwarding.IsDelayQueueSQL + ` and (
    select bool_or(m.source in (select s.name from sources s)) or count(*) = $2 and count(m.source) > 0
    from (
        select nullif(r.headers #>> '{leat-deaths,0,queue}', c.name) as source
        from leat.queue_runs r
        where r.channel_id = c.id and r.state <= ` + stmt.Delayed + `
        limit $2
    ) m)
order by c.name`

// errorQueueSample is how many rows of a queue ErrorQueues reads.
const errorQueueSample = 1000

// ErrorQueues returns the names of the queues in which messages wait that one of the given queues has moved there as dead
// letters. It leaves out retry loops and delay queues. It reads only a part of each queue, so it may also name a long one that
// has only the dead letters of other queues.
func (q *Queries) ErrorQueues(ctx context.Context, queues []string) (names []string, err error) {
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		names, err = stmt.Collect(ctx, tx, pgx.RowTo[string], errorQueuesSQL, queues, errorQueueSample)
		return err
	})
	return names, stmt.Wrap(err, "find the error queues")
}
