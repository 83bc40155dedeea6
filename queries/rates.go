package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Rates is the recent throughput of a channel, in messages per second.
type Rates struct {
	Channel  string
	Incoming float64  // published or copied
	Outgoing *float64 // acked; nil unless the channel is a queue
}

// The period ends at the first event that the statistics lack, so that their lag does not look like a drop in traffic.
const ratesSQL = `-- queries.Rates
with statistics as materialized (
    select p.generation,
           coalesce((select e.at from leat_core.next_event(p.position + 1) e), statement_timestamp()) as reached
    from leat.projections p
    where p.name = 'statistics' and p.state = 'live'
)
select c.name,
       m.arrived / t.seconds,
       case when c.kind = 'queue' then m.acked / t.seconds end
from statistics s
cross join lateral (select date_trunc('minute', s.reached) - interval '1 minute') p (start)
cross join lateral (select extract(epoch from s.reached - p.start)::float8) t (seconds)
cross join unnest($1::integer[]) i (id)
cross join lateral (select c.name, c.kind from leat.channels c where c.id = i.id limit 1) c
cross join lateral (
    select coalesce(sum(m.published + m.copied), 0)::float8 as arrived,
           coalesce(sum(m.acked), 0)::float8 as acked
    from leat.channel_minutes m
    where m.generation = s.generation and m.channel_id = i.id and m.minute >= p.start
) m
where s.reached > statement_timestamp() - interval '1 minute'`

// Rates returns the average throughput of channels since the start of the previous minute. It returns nothing if the
// statistics are more than a minute behind.
func (q *Queries) Rates(ctx context.Context, channels []domain.ChannelID) ([]Rates, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Rates], ratesSQL, stmt.Int32s(channels))
	return list, stmt.Wrap(err, "read the rates of channels")
}
