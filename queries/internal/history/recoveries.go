package history

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Recovery is an event that has returned dead letters to their queue.
type Recovery struct {
	Age    time.Duration
	Ranges [][]domain.MessageID // pairs of a first ID, and the ID after the last
}

// The comparisons of rows make the planner choose the index events_batches.
const recoveriesSQL = `-- queries.recoveries
with last as materialized (
    select e.position, e.kind, e.at, e.message_ids, e.message_ranges
    from (select $2::bigint as id, $1::integer as channel, false as unsettled, null::bigint as death, null::bigint as most, $2::bigint as after) m
    cross join lateral (
        ` + scanNearbyEventsSQL + nearbyEventPositionsSQL + `
        union all` + lateEventsSQL + `
    ) s
    cross join lateral (select e.* from leat_core.event(s.position) e offset 0) e
    where e.kind = 'message.recovered'
    order by e.position desc
    limit 1
)
select statement_timestamp() - e.at,
       array(
           select array[i.id, i.id + 1] from unnest(e.message_ids) i (id)
           union all
           select array[lower(r.ids), upper(r.ids)] from unnest(e.message_ranges) r (ids))
from last l
cross join lateral (
    select l.*
    union all
    (select e.position, e.kind, e.at, e.message_ids, e.message_ranges
    from leat_core.active_events() e
    where (e.channel_id, e.position) < ($1, l.position) and e.channel_id >= $1 and e.message_ids is not null
    order by e.channel_id desc, e.position desc
    limit 500)
    union all
    (select e.position, e.kind, e.at, e.message_ids, e.message_ranges
    from leat_core.active_events() e
    where (e.channel_id, e.position) > ($1, l.position) and e.channel_id <= $1 and e.message_ids is not null
    order by e.channel_id, e.position
    limit 500)
) e
where e.kind = 'message.recovered'`

// Recoveries returns the last recovery of a message, or nothing. Dead letters are often recovered one by one, or key by key, so it adds
// the recoveries among the queue's 1,000 events around that one.
func Recoveries(ctx context.Context, db stmt.Batcher, queue domain.ChannelID, message domain.MessageID) ([]Recovery, error) {
	return stmt.WithGenericPlan(ctx, db, pgx.RowToStructByPos[Recovery], recoveriesSQL, queue, message)
}
