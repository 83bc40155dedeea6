package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/queries/internal/forwarding"
	"leat/queries/internal/stmt"
)

// QueueMinute says what became of the messages of a queue in one minute.
type QueueMinute struct {
	Queue          string
	Age            time.Duration // from the start of the minute to the time that the statistics have reached
	Arrived        int64         // published or copied
	Delivered      int64
	Acked          int64
	Failed         int64 // failed attempts
	FailedAfterAck int64 // those of Failed that followed the minute's last ack
	Died           int64 // messages whose last attempt failed
	Recovered      int64 // dead letters that were put back or corrected; not those that went to another channel
	Expired        int64 // 0 for a delay queue, whose purpose is to forward expired messages
	Overflowed     int64 // dropped, because the queue was full
	Discarded      int64
	Waiting        int64 // messages in the queue at the end of the minute, without dead letters
}

// Ages count up to the first event that the statistics lack, because it may be an ack.
const recentMinutesSQL = `-- queries.RecentMinutes
with statistics as materialized (
    select p.generation,
           coalesce((select e.at from leat_core.next_event(p.position + 1) e), statement_timestamp()) as reached
    from leat.projections p
    where p.name = 'statistics' and p.state = 'live'
), chosen as materialized (
    select c.id,
           c.name,
           coalesce((select d.waiting from leat.queue_depths d where d.generation = s.generation and d.channel_id = c.id), 0) as waiting,
           ` + forwarding.OnlyForwardsSQL + ` as delays
    from statistics s
    cross join leat.channels c
    where c.kind = 'queue' and c.deleted_at is null
      and (c.name in (select unnest($3::text[])) or (
          select true
          from leat.channel_minutes m
          where m.generation = s.generation and m.channel_id = c.id and m.minute > s.reached - $1::interval
            and m.retried + m.lease_expired + m.rejected + m.expired + m.overflowed + m.discarded > 0
          limit 1
      ) or (
          select m.expired > 0 from leat.channel_minutes m where m.generation = s.generation and m.channel_id = c.id order by m.minute desc limit 1
      ))
)
select c.name,
       s.reached - m.minute,
       m.published + m.copied,
       m.delivered,
       m.acked,
       m.retried + m.lease_expired + m.rejected,
       m.failed_after_ack,
       least(m.dead_lettered, m.rejected + m.lease_expired),
       m.recovered - m.redriven,
       case when c.delays then 0 else m.expired end,
       m.overflowed,
       m.discarded,
       (c.waiting + m.waiting - sum(m.waiting) over (partition by c.id order by m.minute desc))::bigint
from statistics s
cross join chosen c
cross join lateral (
    select m.* from leat.channel_minutes m where m.generation = s.generation and m.channel_id = c.id order by m.minute desc limit $2
) m
order by c.id, m.minute desc`

// RecentMinutes returns the last minutes with events, at most limit for each queue, the newest first. It covers the queues in which a
// message has failed or was dropped within the time recent, those whose last minute has an expiry, and those that are named in also.
func (q *Queries) RecentMinutes(ctx context.Context, recent time.Duration, limit int, also []string) ([]QueueMinute, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[QueueMinute], recentMinutesSQL, recent, limit, also)
	return list, stmt.Wrap(err, "read the recent statistics of queues")
}

// fromNewestBatchesSQL reads the events that name messages of the channel c, the newest first. With "between", only the index
// events_batches has this order. With "=", the planner could search the primary key, through the events of all other channels.
const fromNewestBatchesSQL = `
    from leat_core.active_events() e
    where e.channel_id between c.id and c.id and e.message_ids is not null
    order by e.channel_id desc, e.position desc`

// commonestErrorsSQL reads the log, and not leat.failing_keys, whose counts include all earlier incidents. Texts that differ only in
// their values count together, and the newest stands for them.
const commonestErrorsSQL = `-- queries.CommonestErrors
select c.name, f.error
from unnest($1::text[]) n (name)
join leat.channels c on c.name = n.name and c.deleted_at is null
cross join lateral (
    select (array_agg(e.error order by e.position desc))[1] as error
    from (
        select e.position,
               e.kind,
               cardinality(e.message_ids) as messages,
               coalesce(nullif(concat_ws(': ', nullif(e.data ->> 'errorClass', ''), nullif(left(e.data ->> 'detail', 200), '')), ''),
                   case when e.kind = 'message.lease_expired' then 'the lease expired' end) as error,
               count(*) filter (where e.kind = 'message.acked') over (order by e.position desc) as later_acks
        from (select e.* ` + fromNewestBatchesSQL + ` limit 200) e
    ) e
    where e.kind in ('message.retried', 'message.lease_expired', 'message.dead_lettered') and e.error is not null
    group by leat_core.without_values(e.error)
    order by sum(e.messages) filter (where e.later_acks = 0) desc nulls last, sum(e.messages) desc, max(e.position) desc
    limit 1
) f`

// CommonestErrors returns, by queue, the error with which most attempts have failed since the last ack, or else before it. It samples the
// last 200 events of each queue, and leaves out a queue if none of them names an error.
func (q *Queries) CommonestErrors(ctx context.Context, queues []string) (map[string]string, error) {
	found, err := valuesByChannel[string](ctx, q, commonestErrorsSQL, queues)
	return found, stmt.Wrap(err, "read the errors of queues")
}

// Delays says why the messages of a queue are delayed, or were before their present attempt.
type Delays struct {
	Queue        string
	Postponed    bool           // some were snoozed or rescheduled, and none waits for the end of a backoff
	BackoffEnded *time.Duration // since the end of the latest backoff of a message that is still queued; 0 while it lasts, nil if there is none since the last ack
}

// A message is postponed if a consumer snoozes it, or an operator changes its due time. Either replaces an earlier backoff, but making
// it due at once only cuts that short. So its last event, apart from a new priority and its present attempt, says what it has waited for.
//
// Acks can list very many messages. Instead of searching them, the query ignores the delays that ended before the last ack.
const recentDelaysSQL = `-- queries.RecentDelays
select c.name,
       coalesce(d.postponed and (d.backoff_end > statement_timestamp()) is not true, false),
       case when d.backoff_end is not null then greatest(statement_timestamp() - d.backoff_end, '0') end
from unnest($1::text[]) n (name)
join leat.channels c on c.name = n.name and c.deleted_at is null
cross join lateral (
    select bool_or(m.postponed) as postponed, max(m.due_at) filter (where not m.postponed) as backoff_end
    from (
        select distinct on (e.id) e.kind, e.due_at, e.acked_at,
               e.kind = 'message.altered' and not (e.retry or e.by_hand and e.due_at = e.at and lag(e.kind) over message <> 'message.altered') as postponed
        from (
            select i.id, e.position, e.kind, e.at, e.due_at, e.acked_at, e.by_hand, e.retry,
                   lag(e.due_at) over (partition by i.id order by e.position) as earlier_due_at
            from (
                select e.position, e.kind, e.at, e.due_at, e.message_ids,
                       e.kind = 'message.altered' and e.data is null as by_hand,
                       e.data -> 'retry' is not null as retry,
                       max(e.at) filter (where e.kind = 'message.acked') over () as acked_at
                from (select e.* ` + fromNewestBatchesSQL + ` limit 200) e
            ) e
            cross join unnest(e.message_ids) i (id)
            where e.kind not in ('message.delivered', 'message.extended', 'message.released', 'message.acked', 'message.copied') -- kinds: leases + message.released + message.acked + message.copied
        ) e
        where not (e.by_hand and e.due_at = greatest(e.at, e.earlier_due_at)) -- only a new priority
        window message as (partition by e.id order by e.position)
        order by e.id, e.position desc
    ) m
    where m.kind in ('message.retried', 'message.lease_expired', 'message.altered') -- kinds: fails - message.dead_lettered + message.altered
      and m.due_at > coalesce(m.acked_at, '-infinity')
) d`

// RecentDelays describes the delays of each queue. It samples their last 200 events.
func (q *Queries) RecentDelays(ctx context.Context, queues []string) ([]Delays, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Delays], recentDelaysSQL, queues)
	return list, stmt.Wrap(err, "look for backoffs and snoozes")
}

// Death describes a message whose last attempt has failed, together with those of its copies that died in the same queue.
type Death struct {
	Queue     string
	Copies    int64         // more than 1 if the message goes round a retry loop
	Age       time.Duration // since the message was published; 0 if the log no longer says
	BeforeAck bool          // the queue has acked a message since the last of these deaths
}

// A copy arrives before it dies, so arrivals are sampled further back than deaths.
const recentDeathsSQL = `-- queries.RecentDeaths
select c.name,
       d.copies,
       coalesce(statement_timestamp() - (select e.at from leat_core.event(d.origin) e), '0'),
       d.before_ack
from unnest($1::text[]) n (name)
join leat.channels c on c.name = n.name and c.deleted_at is null
cross join lateral (
    with sample as materialized (
        select e.position, e.kind, e.message_ids, e.origin_ids, e.data ->> 'reason' as reason ` + fromNewestBatchesSQL + ` limit 400
    ), died as materialized (
        select i.id, e.position
        from (select s.* from sample s order by s.position desc limit 200) e
        cross join unnest(e.message_ids) i (id)
        where e.kind = 'message.dead_lettered' and e.reason not in ('expired', 'queue_full', 'circuit_open')
        order by e.position desc
        limit 200
    ), traced as (
        select coalesce(max(m.origin), m.id) as origin, max(m.died) as died
        from (
            select d.id, null::bigint as origin, d.position as died from died d
            union all
            select i.id, i.origin, null from sample e cross join unnest(e.message_ids, e.origin_ids) i (id, origin) where e.kind = 'message.copied'
        ) m
        group by m.id
        having max(m.died) is not null
    )
    select t.origin,
           count(*) as copies,
           max(t.died) < (select coalesce(max(e.position), 0) from sample e where e.kind = 'message.acked') as before_ack
    from traced t
    group by t.origin
) d`

// RecentDeaths returns the messages that have died in the last 200 events of each queue, at most 200 for a queue.
func (q *Queries) RecentDeaths(ctx context.Context, queues []string) ([]Death, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Death], recentDeathsSQL, queues)
	return list, stmt.Wrap(err, "read the recent dead letters of queues")
}

// valuesByChannel runs a query whose rows have a channel's name and a value.
func valuesByChannel[T any](ctx context.Context, q *Queries, sql string, args ...any) (map[string]T, error) {
	type row struct {
		Channel string
		Value   T
	}
	rows, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[row], sql, args...)
	values := make(map[string]T, len(rows))
	for _, r := range rows {
		values[r.Channel] = r.Value
	}
	return values, err
}
