package queries

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Routing counts the recent publishes to an exchange.
type Routing struct {
	Exchange   string
	Published  int64
	Unroutable int64 // those that reached no queue or stream, also through further exchanges
	// Dropping says that most messages were unroutable, and that the last of those still would be.
	Dropping bool
	LastID   domain.MessageID // the last unroutable message; 0 for a default exchange of AMQP, which stores none
	// VHost and Queue are the missing queue that a default exchange was last asked for. VHost is "" for other exchanges.
	VHost, Queue string
}

const recentRoutingSQL = `-- queries.RecentRouting
select c.name,
       m.published,
       m.unroutable,
       case when 2 * m.unroutable > m.published then not exists (
           select from leat_core.event(m.last) e, leat_core.routes_of(array[c.id], array[coalesce(e.routing_key, '')], array[e.headers]))
           else false end,
       m.last,
       '',
       ''
from leat.channels c
cross join lateral (
    select coalesce(sum(m.published), 0)::bigint, coalesce(sum(m.unroutable), 0)::bigint, coalesce(max(m.last_unroutable), 0)
    from leat.channel_minutes m
    where m.generation = ` + liveStatisticsSQL + ` and m.channel_id = c.id and m.minute > statement_timestamp() - $1::interval
) m (published, unroutable, last)
where c.kind = 'exchange' and c.deleted_at is null
order by c.id`

const recentDefaultRoutingSQL = `-- queries.recentDefaultRouting
select m.exchange,
       m.published,
       m.unroutable,
       2 * m.unroutable > m.published and not exists (
           select from leat.channels c
           where c.name = concat(nullif(m.vhost, '/') || '.', m.queue) and c.deleted_at is null
             and c.kind <> 'exchange' and coalesce(c.amqp ->> 'vhost', m.vhost) = m.vhost),
       0::bigint,
       m.vhost,
       m.queue
from (
    select m.exchange,
           sum(m.published)::bigint as published,
           sum(m.unroutable)::bigint as unroutable,
           (array_agg(m.vhost order by m.unroutable > 0 desc, m.minute desc))[1] as vhost,
           (array_agg(m.queue order by m.unroutable > 0 desc, m.minute desc))[1] as queue
    from leat.default_exchange_minutes m
    where m.minute > statement_timestamp() - $1::interval
    group by m.exchange
) m
order by m.exchange`

// RecentRouting counts the publishes within the time recent. It returns all exchanges, the oldest first, and then the default exchanges
// of AMQP that had any. No name is repeated.
func (q *Queries) RecentRouting(ctx context.Context, recent time.Duration) ([]Routing, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Routing], recentRoutingSQL, recent)
	if err != nil {
		return nil, stmt.Wrap(err, "count unroutable messages")
	}
	defaults, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Routing], recentDefaultRoutingSQL, recent)
	for _, d := range defaults {
		if i := slices.IndexFunc(list, func(r Routing) bool { return r.Exchange == d.Exchange }); i < 0 {
			list = append(list, d)
		} else { // outside AMQP, an exchange can take any name
			list[i].Published += d.Published
			list[i].Unroutable += d.Unroutable
			list[i].Dropping = list[i].Dropping || d.Dropping
		}
	}
	return list, stmt.Wrap(err, "count the messages for missing queues")
}
