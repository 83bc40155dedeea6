package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/queries/internal/forwarding"
	"leat/queries/internal/stmt"
)

// ErrorQueues returns the names of the queues in which messages wait that one of the given queues has moved there as dead
// letters. It leaves out retry loops and delay queues. It reads only a part of each queue, so it may also name a long one that
// has only the dead letters of other queues.
func (q *Queries) ErrorQueues(ctx context.Context, queues []string) (names []string, err error) {
	if len(queues) == 0 {
		return nil, nil
	}
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		found, err := forwarding.FindErrorQueues(ctx, tx, queues, nil)
		for _, queue := range found {
			names = append(names, queue.Name)
		}
		return err
	})
	return names, stmt.Wrap(err, "find the error queues")
}

const errorQueueSizesSQL = `-- queries.errorQueueSizes
select s.*
from unnest($1::text[]) with ordinality n (name, i)
cross join lateral (
    select coalesce(sum(cardinality(r.ids)), 0), coalesce(sum(cardinality(r.ids)) filter (where (r.headers ? 'leat-deaths') is not true), 0)
    from leat.queue_runs r
    where r.channel_id = (select c.id from leat.channels c where c.name = n.name and c.deleted_at is null) and r.state <= ` + stmt.Delayed + `
) s
order by n.i`

// ErrorQueueBacklogs describes the error queues that ErrorQueues names for a queue, and that queue itself if it is one. If queue is "", it
// describes all error queues. They are in the order of their names.
func (q *Queries) ErrorQueueBacklogs(ctx context.Context, queue string) (found []ErrorQueue, err error) {
	var only []string
	if queue != "" {
		only = []string{queue}
	}
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		if found, err = forwarding.FindErrorQueues(ctx, tx, only, only); err != nil || len(found) == 0 {
			return err
		}
		names := make([]string, len(found))
		for i := range found {
			names[i] = found[i].Name
		}
		type size struct{ Messages, NotForwarded int64 }
		counts, err := stmt.Collect(ctx, tx, pgx.RowToStructByPos[size], errorQueueSizesSQL, names)
		for i, n := range counts {
			found[i].Messages, found[i].NotForwarded = n.Messages, n.NotForwarded
		}
		return err
	})
	return found, stmt.Wrap(err, "find the error queues")
}

// MayDelay reports whether a queue is a delay queue, or too new to tell. An expiry in such a queue is no failure.
func (q *Queries) MayDelay(ctx context.Context, queue string) (bool, error) {
	may, err := forwarding.MayDelay(ctx, q.pool, queue)
	return may, stmt.Wrap(err, "find out whether %s is a delay queue", queue)
}
