package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/stmt"
)

// Backlog says whether the messages of a queue are being consumed.
type Backlog struct {
	Queue                          string
	Ready, Delayed, InFlight, Dead int64
	NewDead                        int64            // dead letters that died recently
	Oldest                         domain.MessageID // the message that has waited longest; 0 if none waits
	Wait                           time.Duration    // how long Oldest has waited since it was published or became due
	Consumers                      int64            // consumers connected to any broker
	Idle                           *time.Duration   // time since a consumer last received or settled a message; nil if never, or if no message waits
	Paused                         bool
	PauseReason                    string
	Full                           *float64 // share of the limit that is used; nil: there is no limit
	OpenCircuits                   int64
	InFlightFor                    time.Duration // age of the oldest unsettled delivery
	ProcessingTimeout              time.Duration
	Retrying                       int64 // delayed messages that have failed before; included in Delayed

	FailedWaiting  int64   // ready or delayed messages that have failed before
	FailedInFlight int64   // messages in flight that have failed before
	DeliveryRate   float64 // 0: there is no limit
	ForwardsDead   bool    // dead letters move to another channel, and do not stay in the queue

	// Unless AlertOldest is 0, these replace Oldest and Wait for the alerts. There, a recovered dead letter waits since its recovery,
	// and all messages of a delay queue wait if it has an expectedWait.
	AlertOldest domain.MessageID
	AlertWait   time.Duration
}

const backlogsSQL = `-- queries.Backlogs
with runs as (select r.* from leat.queue_runs r),` + backlogsOfRunsSQL

// backlogsFromQueueHeadsSQL reads only the first runs of each priority and state, the newest retries and dead letters,
// and in a FIFO queue the first runs of the keys that are next, in flight or delayed.
const backlogsFromQueueHeadsSQL = `-- queries.BacklogFronts
with runs as (
    select r.*
    from leat.channels c
    cross join lateral (
        with first_delayed as materialized (
            select r.* from leat.queue_runs r where r.channel_id = c.id and r.state = ` + stmt.Delayed + ` and r.first_id > 0 order by r.first_id limit 100
        ), held as materialized (
            (select r.* from leat.queue_runs r where r.channel_id = c.id and r.state = ` + stmt.InFlight + ` and r.first_id > 0 order by r.delivery limit 100)
            union all
            select r.* from first_delayed r
            union all -- retries may be behind many messages that are scheduled for later
            select r.*
            from (
                select r.* from leat.queue_runs r
                where r.channel_id = c.id and r.state = ` + stmt.Delayed + ` and r.first_id > 0 and r.first_id > (select max(f.first_id) from first_delayed f)
                order by r.first_id desc limit 100
            ) r
            where r.deliveries > 0
        )
        select r.* from held r where r.state = ` + stmt.InFlight + ` or not r.fifo
        union all
        (select r.* from leat.queue_runs r where r.channel_id = c.id and r.state = ` + stmt.Dead + ` and r.died_at is not null order by r.died_at desc limit 100)
        union all
        select r.*
        from generate_series(least(0, 9 - c.max_priority), 9) p (rank)
        cross join lateral (
            select r.* from leat.queue_runs r where r.channel_id = c.id and r.state = ` + stmt.Ready + ` and not r.fifo and r.rank = p.rank::smallint
            order by r.first_id limit 100
        ) r
        where c.mode <> 'fifo'
        union all
        select r.*
        from (
            select h.routing_key from held h where h.fifo
            union
            (select l.routing_key from leat.lanes l where l.channel_id = c.id and l.state = ` + stmt.LaneReady + ` order by l.head_id limit 100)
        ) k
        cross join lateral (
            select r.* from leat.queue_runs r
            where r.channel_id = c.id and r.state <= ` + stmt.Delayed + ` and (r.state = ` + stmt.Delayed + ` and not r.fifo)::integer = 0 and r.routing_key = k.routing_key
            order by r.rank, r.first_id limit 10
        ) r
    ) r
    where c.kind = 'queue' and c.deleted_at is null
),` + backlogsOfRunsSQL

// longestWaitingSQL chooses between the message f.ready, and f.due, which is a due time in milliseconds and a message.
const longestWaitingSQL = `
        select o.id,
               greatest(o.due_at, (select e.at from leat_core.next_event(o.id) e)) as since
        from (values (f.ready, null), (f.due[2], to_timestamp(f.due[1] / 1000.0))) o (id, due_at)
        where o.id is not null
        order by 2
        limit 1`

// backlogsOfRunsSQL computes the backlogs from runs. A run keeps its due_at when it becomes ready. In a delay queue, only
// messages without a TTL count as waiting. The full join prevents a nested loop, whose cost would be quadratic in the
// number of queues; coalesce keeps the planner from turning it into a left join.
const backlogsOfRunsSQL = `
counts as materialized (
    select r.channel_id, ` + messageCountColumnsSQL + `,
           sum(cardinality(r.ids)) filter (where r.state = ` + stmt.Dead + ` and r.died_at > statement_timestamp() - $1::interval) as new_dead,
           sum(cardinality(r.ids)) filter (where r.state <= ` + stmt.Delayed + ` and r.deliveries > 0) as failed_waiting,
           sum(cardinality(r.ids)) filter (where r.state = ` + stmt.InFlight + ` and r.deliveries > 1) as failed_in_flight,
           min(r.first_id) filter (where r.state = ` + stmt.Ready + ` and r.due_at is null) as first_ready,
           min(array[(date_part('epoch', r.due_at) * 1000)::bigint, r.first_id])
               filter (where r.state <= ` + stmt.Delayed + ` and r.due_at <= statement_timestamp()) as first_due,
           min(r.first_id) filter (where r.state = ` + stmt.Ready + ` and r.due_at is null and r.expires_at is null) as first_ready_without_ttl,
           min(array[(date_part('epoch', r.due_at) * 1000)::bigint, r.first_id])
               filter (where r.state <= ` + stmt.Delayed + ` and r.due_at <= statement_timestamp() and r.expires_at is null) as first_due_without_ttl
    from runs r
    group by r.channel_id
)
select c.name,
       coalesce(n.ready, 0),
       coalesce(n.delayed, 0),
       coalesce(n.in_flight, 0),
       coalesce(n.dead, 0),
       coalesce(n.new_dead, 0),
       coalesce(w.id, 0),
       greatest(clock_timestamp() - w.since, interval '0'),
       (select coalesce(sum(u.consumers), 0) from leat.queue_uses u where u.channel_id = c.id),
       clock_timestamp() - a.last_seen,
       c.paused <> '',
       c.paused,
       case when c.limit_messages + c.limit_bytes > 0 then ` + limitUsageSQL + ` end,
       (select count(*) from leat.circuits k where k.channel_id = c.id and k.state <> 'closed'),
       greatest(clock_timestamp() - (select e.at from leat_core.event(n.oldest_delivery) e where n.oldest_delivery is not null), interval '0'),
       c.processing_timeout,
       coalesce(n.retrying, 0),
       coalesce(n.failed_waiting, 0),
       coalesce(n.failed_in_flight, 0),
       c.delivery_rate,
       c.forwards_dead,
       coalesce(x.id, 0),
       greatest(clock_timestamp() - x.since, interval '0')
from (
    select c.*, ` + forwarding.OnlyForwardsSQL + ` as delays, not c.dead_letter_keep and ` + forwarding.HasTargetSQL + ` as forwards_dead
    from leat.channels c
    where c.kind = 'queue' and c.deleted_at is null
) c
full join counts n on n.channel_id = c.id
left join lateral (
    select max(a.last_seen) as last_seen
    from leat.consumer_activity a
    where n.ready > 0
      and a.generation = (select p.generation from leat.projections p where p.name = 'consumers' and p.state = 'live')
      and a.channel_id = c.id
      and ` + hasConsumedSQL + `
) a on true
left join lateral (
    select o.*
    from (
        select case when c.delays then n.first_ready_without_ttl else n.first_ready end,
               case when c.delays then n.first_due_without_ttl else n.first_due end
    ) f (ready, due)
    cross join lateral (` + longestWaitingSQL + `) o
) w on true
left join lateral (
    select o.*
    from (select n.first_ready, n.first_due where c.expected_wait > '0' and c.delays offset 0) f (ready, due)
    cross join lateral (` + longestWaitingSQL + `) o
) x on true
where coalesce(c.id, 0) > 0
order by c.id`

// Backlogs describes all queues, the one with the oldest backlog first. Dead letters younger than recent count as new.
func (q *Queries) Backlogs(ctx context.Context, recent time.Duration) ([]Backlog, error) {
	return q.backlogs(ctx, backlogsSQL, recent)
}

// BacklogFronts describes the backlogs of all queues at a bounded cost per queue. Unlike Backlogs, it reads only the
// messages that have waited longest, so its counts are lower bounds.
func (q *Queries) BacklogFronts(ctx context.Context, recent time.Duration) ([]Backlog, error) {
	return q.backlogs(ctx, backlogsFromQueueHeadsSQL, recent)
}

func (q *Queries) backlogs(ctx context.Context, sql string, recent time.Duration) (list []Backlog, err error) {
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, preferHashAggregateSQL); err != nil {
			return err
		}
		list, err = stmt.Collect(ctx, tx, pgx.RowToStructByPos[Backlog], sql, recent)
		if err != nil {
			return err
		}
		return restartRecoveredWaits(ctx, tx, list)
	})
	return list, stmt.Wrap(err, "read the backlogs of queues")
}
