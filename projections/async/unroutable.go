package async

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

const routedInRangeSQL = `-- async.routedInRange
select e.message_ids
from leat.events e
where e.position > $1
  and e.position <= $2
  and e.kind = 'message.routed'
  and e.data ->> 'cause' = 'link'`

// A range can end between a publish and its routing. Both are in one transaction, so the routing is visible, and among the
// exchange's next events. With "between", only the index events_batches has their order.
const routedAfterRangeSQL = `-- async.routedAfterRange
select e.message_ids
from unnest($1::integer[]) c (id)
cross join lateral (
    select e.message_ids, e.kind, e.data
    from leat.events e
    where e.channel_id between c.id and c.id and e.message_ids is not null and e.position > $2 and e.position <= $2 + 1000000
    order by e.channel_id, e.position
    limit 1000
) e
where e.kind = 'message.routed' and e.data ->> 'cause' = 'link' and $2 >= any (e.message_ids)`

// unroutableMessages returns the messages of a range that were published to an exchange, and reached no queue or stream.
func (r Range) unroutableMessages(ctx context.Context, tx pgx.Tx, publishes []publishGroup) (map[int64]*publishGroup, error) {
	left := map[int64]*publishGroup{}
	for i := range publishes {
		for _, id := range publishes[i].ToRoute {
			left[id] = &publishes[i]
		}
	}
	if len(left) == 0 {
		return nil, nil
	}
	if err := removeRouted(ctx, tx, left, routedInRangeSQL, r.After, r.UpTo); err != nil || len(left) == 0 {
		return nil, err
	}
	var exchanges []domain.ChannelID
	listed := map[domain.ChannelID]bool{}
	for _, p := range left {
		if !listed[p.Channel] {
			listed[p.Channel] = true
			exchanges = append(exchanges, p.Channel)
		}
	}
	return left, removeRouted(ctx, tx, left, routedAfterRangeSQL, exchanges, r.UpTo)
}

// removeRouted removes the messages that a statement returns. Like collectRange, it plans the statement for its range.
func removeRouted(ctx context.Context, tx pgx.Tx, messages map[int64]*publishGroup, sql string, args ...any) error {
	rows, _ := tx.Query(ctx, sql, append([]any{pgx.QueryExecModeCacheDescribe}, args...)...) // ForEachRow returns the error
	var ids []int64
	_, err := pgx.ForEachRow(rows, []any{&ids}, func() error {
		for _, id := range ids {
			delete(messages, id)
		}
		return nil
	})
	return err
}

func (f *statsAccumulator) countUnroutable(messages map[int64]*publishGroup) {
	for id, p := range messages {
		m := f.ensureMinute(p.Channel, p.At)
		m.counts[countUnroutable]++
		m.counts[lastUnroutable] = max(m.counts[lastUnroutable], id)
	}
}
