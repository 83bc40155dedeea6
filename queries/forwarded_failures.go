package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/stmt"
)

// forwardedFailuresSQL adds up two kinds of failure. The statistics count the dead letters that a nack has caused, but not those
// whose last lease expired, so it estimates these: they are the dead letters that neither a nack nor a TTL explains. The estimate
// is at most the number of expired leases, and 0 in a queue in which no message has ever run out of attempts.
const forwardedFailuresSQL = `-- queries.ForwardedFailures
select c.id,
       c.name,
       coalesce(c.dead_letter_to, 0),
       coalesce(c.dead_letter_key, ''),
       f.messages
from unnest($1::text[]) n (name)
join leat.channels c on c.name = n.name and c.deleted_at is null
cross join lateral (
    select sum(least(m.redriven, m.rejected + case
        when t.dead_lettered ?| '{retries_exhausted,non_retryable}' then least(m.lease_expired, greatest(o.others, 0))
        else 0 end))::bigint as messages
    from leat.channel_totals t
    join leat.channel_minutes m on m.generation = t.generation and m.channel_id = t.channel_id
    cross join lateral (select m.dead_lettered - m.rejected - case when c.dead_letter_expired then m.expired else 0 end) o (others)
    where t.generation = ` + liveStatisticsSQL + ` and t.channel_id = c.id and m.minute > statement_timestamp() - $2::interval
) f
where f.messages > 0`

type forwardingQueue struct {
	ID       domain.ChannelID
	Name     string
	Target   domain.ChannelID
	Key      string
	Messages int64
}

func (f forwardingQueue) entry() forwarding.Waypoint {
	return forwarding.Waypoint{Channel: f.Target, Key: f.Key}
}

// clearedQueuesSQL counts the messages that operators have recently returned, moved or purged. The statistics also count as redriven
// the dead letters that a queue forwards by itself, and as purged what it drops at its limit.
const clearedQueuesSQL = `-- queries.clearedQueues
select c.id, c.name, f.messages
from leat.channels c
cross join lateral (
    select sum(greatest(m.redriven - m.dead_lettered, 0) + greatest(m.purged - m.overflowed, 0))::bigint as messages
    from leat.channel_minutes m
    where m.generation = ` + liveStatisticsSQL + ` and m.channel_id = c.id and m.minute > statement_timestamp() - $1::interval
) f
where c.kind = 'queue' and c.deleted_at is null and f.messages > 0`

type clearedQueue struct {
	ID       domain.ChannelID
	Name     string
	Messages int64
}

// ForwardedFailures returns, by queue, how many messages have failed their last attempt within the time recent, and have moved to its
// dead-letter target. It leaves out the queues that have none, that get them back through a retry loop, or whose failures an operator
// has dealt with.
func (q *Queries) ForwardedFailures(ctx context.Context, recent time.Duration, queues []string) (map[string]int64, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[forwardingQueue], forwardedFailuresSQL, queues, recent)
	if err != nil || len(list) == 0 {
		return nil, stmt.Wrap(err, "count the failures that queues have forwarded")
	}
	var targets []domain.ChannelID
	for _, queue := range list {
		targets = append(targets, queue.Target)
	}
	routes, err := forwarding.ReadRoutes(ctx, q.pool, targets)
	if err != nil {
		return nil, stmt.Wrap(err, "read the routes of dead letters")
	}
	cleared, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[clearedQueue], clearedQueuesSQL, recent)
	if err != nil {
		return nil, stmt.Wrap(err, "count the messages that have left error queues")
	}
	counts := map[string]int64{}
	for _, queue := range list {
		if routes.MayReach(queue.entry(), queue.ID, queue.Name) {
			continue
		}
		over, err := q.isDealtWith(ctx, queue, routes, cleared)
		if err != nil {
			return nil, err
		}
		if !over {
			counts[queue.Name] = queue.Messages
		}
	}
	return counts, nil
}

// isDealtWith reports whether operators have taken as many messages out of a queue's error queues as it has forwarded, and have left
// none of its failures there. An empty error queue alone says nothing, because a consumer may ack the failures as they come.
func (q *Queries) isDealtWith(ctx context.Context, source forwardingQueue, routes forwarding.Routes, cleared []clearedQueue) (bool, error) {
	var taken int64
	for _, queue := range cleared {
		if routes.MayReach(source.entry(), queue.ID, queue.Name) {
			taken += queue.Messages
		}
	}
	if taken < source.Messages {
		return false, nil
	}
	holding, err := q.ErrorQueues(ctx, []string{source.Name})
	return len(holding) == 0, err
}
