package queries

import (
	"context"
	"time"

	"github.com/DataDog/sketches-go/ddsketch"
	"github.com/DataDog/sketches-go/ddsketch/store"
	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

const (
	// maxStatisticsSpan is the maximum time between From and To, unless Step is at least a day.
	maxStatisticsSpan      = 31 * 24 * time.Hour
	maxDailyStatisticsSpan = 366 * 24 * time.Hour
	defaultStatisticsSpan  = time.Hour
	// maxStatisticsSteps is the maximum number of intervals per channel in one result.
	maxStatisticsSteps = 2000
)

// StatisticsFilter selects statistics. Times are rounded to minutes: From down, To up.
type StatisticsFilter struct {
	Channel  string        // includes deleted channels that had the name; "" selects all
	From, To time.Time     // by the database's clock, To defaults to now, and From to an hour before To
	Step     time.Duration // whole minutes; 0: a single interval
	Total    bool          // one row for each interval, for all selected channels together
}

// Counts has the numbers of events that happened to messages in a channel.
type Counts struct {
	Published, Copied, Delivered, Acked, Retried, LeaseExpired, Released, DeadLettered, Recovered, Expired, Purged, Discarded int64

	Corrected int64 // dead letters that a correction has replaced
	Redriven  int64 // those of Recovered that have moved to another channel
	Failed    int64 // failed attempts: Retried, LeaseExpired, and the nacks that made dead letters
}

// Latencies summarizes message latencies. The percentiles are accurate to 1 %.
type Latencies struct {
	Count              int64
	P50, P90, P99, Max time.Duration
}

// Statistics are the numbers of one channel in one interval.
type Statistics struct {
	Channel  string
	From, To time.Time
	Counts
	Waiting       int64     // messages that a queue had at the end of the interval, without dead letters
	Dead          int64     // dead letters in the queue at the end of the interval
	FirstDelivery Latencies // latency from the publish or due time to the first delivery
	Ack           Latencies
}

// The message counts at the end of a minute are the current counts minus all later changes.
const statisticsSQL = `-- queries.Statistics
select *
from (
    select c.name,
           m.minute,
           m.published,
           m.copied,
           m.delivered,
           m.acked,
           m.retried,
           m.lease_expired,
           m.released,
           m.dead_lettered,
           m.recovered,
           m.expired,
           m.purged,
           m.discarded,
           m.corrected,
           m.redriven,
           m.failed,
           coalesce(d.waiting, 0) - coalesce(sum(m.waiting) over later, 0),
           coalesce(d.dead, 0) - coalesce(sum(m.dead) over later, 0),
           m.first_delivery,
           m.ack` + fromChannelMinutesSQL + `
    left join leat.channels l on l.name = c.name and l.deleted_at is null
    left join leat.queue_depths d on d.generation = ` + liveStatisticsSQL + ` and d.channel_id = l.id
    window later as (partition by c.name order by m.minute desc groups between unbounded preceding and 1 preceding)
) s
where s.minute < $3
order by s.name,
         s.minute`

const liveStatisticsSQL = stmt.LiveStatisticsSQL

// countsSQL selects the counts of a minute or an hour. noCountsSQL stands for all but the last three.
const (
	countsSQL = `m.published, m.copied, m.delivered, m.acked, m.retried, m.lease_expired, m.released, m.dead_lettered,
               m.recovered - m.corrected as recovered, m.expired, m.discarded, m.corrected, m.redriven,
               m.retried + m.lease_expired + m.rejected as failed, m.purged, m.waiting, m.dead`
	noCountsSQL = `0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0`
)

// hourlyUntilSQL is the time before which retention has rolled the minutes up into hours.
const hourlyUntilSQL = `(select coalesce(max(b.hourly_until), '-infinity') from leat.statistics_bounds b)`

// fromChannelMinutesSQL has the counts of the period, and the changes of depth after it. A recent period gets those from all
// later minutes. A queue that was deleted with messages gets a last row, in which they count as purged.
const fromChannelMinutesSQL = `
    from (
        select m.channel_id, m.minute, ` + countsSQL + `, m.first_delivery, m.ack
        from leat.channel_minutes m
        where $2::timestamptz >= ` + hourlyUntilSQL + `
          and m.generation = ` + liveStatisticsSQL + `
          and ($1::integer[] is null or m.channel_id = any ($1))
          and m.minute >= $2
        union all
        select c.id, r.*
        from leat.channels c
        cross join leat.projections live
        cross join lateral (` + oldPeriodSQL + `
        ) r
        where $2 < ` + hourlyUntilSQL + `
          and live.name = 'statistics' and live.state = 'live'
          and ($1 is null or c.id = any ($1))
          and (c.deleted_at is null or c.deleted_at >= $2 and (c.declared_at < $3
              or c.declared_at < $3 + interval '1 hour' and not leat_core.is_temporary(c))) -- the period's last hour counts in full
        union all
        select c.id, date_trunc('minute', c.deleted_at), ` + noCountsSQL + `, n.waiting + n.dead, -n.waiting, -n.dead, null, null
        from leat.channels c
        cross join leat.projections live
        cross join lateral leat_core.depth_at_deletion(c.id, live.generation) n
        where live.name = 'statistics' and live.state = 'live'
          and c.deleted_at >= $2
          and (c.deleted_at < $3 or $2 >= ` + hourlyUntilSQL + `)
          and ($1 is null or c.id = any ($1))
          and n.waiting + n.dead > 0
    ) m
    join leat.channels c on c.id = m.channel_id`

// oldPeriodSQL selects the rows of the channel c for a period that begins among the hours. It has four parts:
//   - the period's minutes;
//   - its hours, each at its first minute within the period;
//   - for a temporary queue, which has no hours, the depth with which its minutes begin;
//   - one row for all changes of depth after the period, which therefore are not read.
const oldPeriodSQL = `
            select m.minute, ` + countsSQL + `, m.first_delivery, m.ack
            from leat.channel_minutes m
            where m.generation = live.generation and m.channel_id = c.id and m.minute >= $2 and m.minute < $3::timestamptz
            union all
            select greatest(m.hour, $2), ` + countsSQL + `, null, null
            from leat.channel_hours m
            where m.channel_id = c.id and m.hour > $2 - interval '1 hour' and m.hour < $3
            union all
            select ` + hourlyUntilSQL + `, ` + noCountsSQL + `, 0, d.waiting - coalesce(h.waiting, 0), d.dead - coalesce(h.dead, 0), null, null
            from leat_core.depth_by_minutes(c, live.generation, '-infinity') d
            left join leat_core.depth_by_hours(c.id, 'infinity') h on true
            where leat_core.is_temporary(c) and $3 > ` + hourlyUntilSQL + ` and (d.waiting, d.dead) <> (coalesce(h.waiting, 0), coalesce(h.dead, 0))
            union all
            select $3, ` + noCountsSQL + `, 0, coalesce(n.waiting, 0) - d.waiting, coalesce(n.dead, 0) - d.dead, null, null
            from leat_core.depth_at(c, live.generation, $3) d
            left join leat.queue_depths n on n.generation = live.generation and n.channel_id = c.id and c.deleted_at is null
            where c.kind = 'queue' and (c.deleted_at < $3) is not true
            offset 0`

// totalStatisticsSQL sums the statistics per interval. Past queue depths are computed backwards from the current ones,
// so the minutes after the selected period form one extra interval, which is not returned.
const totalStatisticsSQL = `-- queries.totalStatistics
with intervals as (
    select case when m.minute < $3 then date_bin($4::interval, m.minute, $2) else $3 end as begin,
           sum(m.published) as published,
           sum(m.copied) as copied,
           sum(m.delivered) as delivered,
           sum(m.acked) as acked,
           sum(m.retried) as retried,
           sum(m.lease_expired) as lease_expired,
           sum(m.released) as released,
           sum(m.dead_lettered) as dead_lettered,
           sum(m.recovered) as recovered,
           sum(m.expired) as expired,
           sum(m.purged) as purged,
           sum(m.discarded) as discarded,
           sum(m.corrected) as corrected,
           sum(m.redriven) as redriven,
           sum(m.failed) as failed,
           sum(m.waiting) as waiting,
           sum(m.dead) as dead` + fromChannelMinutesSQL + `
    group by 1
), depth as (
    select sum(d.waiting) as waiting,
           sum(d.dead) as dead
    from leat.queue_depths d
    join leat.channels c on c.id = d.channel_id and c.deleted_at is null
    where d.generation = ` + liveStatisticsSQL + `
      and ($1 is null or d.channel_id = any ($1))
)
select *
from (
    select $5::text,
           begin,
           coalesce(i.published, 0),
           coalesce(i.copied, 0),
           coalesce(i.delivered, 0),
           coalesce(i.acked, 0),
           coalesce(i.retried, 0),
           coalesce(i.lease_expired, 0),
           coalesce(i.released, 0),
           coalesce(i.dead_lettered, 0),
           coalesce(i.recovered, 0),
           coalesce(i.expired, 0),
           coalesce(i.purged, 0),
           coalesce(i.discarded, 0),
           coalesce(i.corrected, 0),
           coalesce(i.redriven, 0),
           coalesce(i.failed, 0),
           coalesce(d.waiting, 0) - coalesce(sum(i.waiting) over later, 0),
           coalesce(d.dead, 0) - coalesce(sum(i.dead) over later, 0),
           null::bytea,
           null::bytea
    from generate_series($2::timestamptz, $3::timestamptz - interval '1 minute', $4) g (begin)
    full join intervals i using (begin)
    cross join depth d
    window later as (order by begin desc rows between unbounded preceding and 1 preceding)
) s
where s.begin < $3
order by s.begin`

// Statistics lists the statistics of channels, by name and time. Intervals without events
// are left out. With Total, there is a row for each interval, without a name and without
// latencies. The second result is the filter with rounded times.
//
// Where retention has dropped the events, only the counts of whole hours are left. Each hour counts in the first
// interval that it touches. StatisticsOmissions says so.
func (q *Queries) Statistics(ctx context.Context, f StatisticsFilter) ([]Statistics, StatisticsFilter, error) {
	if f.To.IsZero() {
		_, _, now, err := q.db.HeadAndTime(ctx)
		if err != nil {
			return nil, f, stmt.Wrap(err, "read statistics")
		}
		f.To = now
	}
	if f.From.IsZero() {
		f.From = f.To.Add(-defaultStatisticsSpan)
	}
	if err := f.normalize(); err != nil {
		return nil, f, err
	}
	if request.CheckText("channel", f.Channel) != nil {
		return nil, f, request.ChannelNotFound(f.Channel)
	}
	channels, err := q.db.ChannelsNamed(ctx, f.Channel)
	if err != nil {
		return nil, f, stmt.Wrap(err, "read statistics")
	}
	sql := statisticsSQL
	args := []any{stmt.Int32s(channels), f.From, f.To}
	if f.Total {
		sql, args = totalStatisticsSQL, append(args, f.Step, f.Channel)
	}
	var s intervalAggregator
	err = q.runPreferringReplica(ctx, func(q *Queries) error {
		s = intervalAggregator{filter: f}
		batch := &pgx.Batch{}
		batch.Queue(stmt.CustomPlanSQL)
		batch.Queue(sql, args...).Query(s.read)
		return q.pool.SendBatch(ctx, batch).Close()
	})
	return s.intervals, f, stmt.Wrap(err, "read statistics")
}

func (f *StatisticsFilter) normalize() error {
	f.From = f.From.UTC().Truncate(time.Minute)
	f.To = f.To.UTC().Add(time.Minute - time.Nanosecond).Truncate(time.Minute)
	switch span := f.To.Sub(f.From); {
	case span <= 0:
		return request.InvalidField("to", "must be after from")
	case span > maxDailyStatisticsSpan, span > maxStatisticsSpan+time.Hour && f.Step < 24*time.Hour: // a month may gain an hour when the clocks go back
		return request.InvalidField("from", "must be at most 31 days before to, or 366 days with a step of 24h or more")
	case f.Step == 0:
		f.Step = span
	case f.Step < time.Minute || f.Step%time.Minute != 0:
		return request.InvalidField("step", "must be whole minutes")
	case span > maxStatisticsSteps*f.Step:
		return request.InvalidField("step", "must not divide the time into more than %d intervals", maxStatisticsSteps)
	}
	return nil
}

// intervalAggregator aggregates per-minute statistics into intervals.
type intervalAggregator struct {
	filter                           StatisticsFilter
	intervals                        []Statistics
	firstDeliveryLatency, ackLatency *ddsketch.DDSketch // latency sketches of the last interval in list
}

func (s *intervalAggregator) read(rows pgx.Rows) error {
	var (
		channel    string
		minute     time.Time
		n          Counts
		waiting    int64
		dead       int64
		first, ack []byte
	)
	_, err := pgx.ForEachRow(rows, []any{
		&channel, &minute, &n.Published, &n.Copied, &n.Delivered, &n.Acked, &n.Retried, &n.LeaseExpired, &n.Released, &n.DeadLettered,
		&n.Recovered, &n.Expired, &n.Purged, &n.Discarded, &n.Corrected, &n.Redriven, &n.Failed, &waiting, &dead, &first, &ack,
	}, func() error {
		if err := s.ensureInterval(channel, minute); err != nil {
			return err
		}
		last := &s.intervals[len(s.intervals)-1]
		last.add(&n)
		last.Waiting = waiting
		last.Dead = dead
		if err := mergeSketch(&s.firstDeliveryLatency, first); err != nil {
			return err
		}
		return mergeSketch(&s.ackLatency, ack)
	})
	if err != nil {
		return err
	}
	return s.finishInterval()
}

// ensureInterval starts a new result row for the interval that contains the given minute, unless the last row already covers
// that channel and interval.
func (s *intervalAggregator) ensureInterval(channel string, minute time.Time) error {
	f := s.filter
	since := minute.Sub(f.From)
	from := f.From.Add(since - since%f.Step)
	if len(s.intervals) > 0 {
		if last := &s.intervals[len(s.intervals)-1]; last.Channel == channel && last.From.Equal(from) {
			return nil
		}
	}
	if err := s.finishInterval(); err != nil {
		return err
	}
	to := from.Add(f.Step)
	if to.After(f.To) {
		to = f.To
	}
	s.intervals = append(s.intervals, Statistics{Channel: channel, From: from, To: to})
	return nil
}

// finishInterval computes the percentiles of the last interval.
func (s *intervalAggregator) finishInterval() (err error) {
	if len(s.intervals) == 0 {
		return nil
	}
	last := &s.intervals[len(s.intervals)-1]
	if last.FirstDelivery, err = latenciesOf(s.firstDeliveryLatency); err != nil {
		return err
	}
	last.Ack, err = latenciesOf(s.ackLatency)
	s.firstDeliveryLatency = nil
	s.ackLatency = nil
	return err
}

func (c *Counts) add(n *Counts) {
	c.Published += n.Published
	c.Copied += n.Copied
	c.Delivered += n.Delivered
	c.Acked += n.Acked
	c.Retried += n.Retried
	c.LeaseExpired += n.LeaseExpired
	c.Released += n.Released
	c.DeadLettered += n.DeadLettered
	c.Recovered += n.Recovered
	c.Expired += n.Expired
	c.Purged += n.Purged
	c.Discarded += n.Discarded
	c.Corrected += n.Corrected
	c.Redriven += n.Redriven
	c.Failed += n.Failed
}

func mergeSketch(into **ddsketch.DDSketch, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	if *into != nil {
		return (*into).DecodeAndMergeWith(data)
	}
	sketch, err := ddsketch.DecodeDDSketch(data, store.DefaultProvider, nil)
	*into = sketch
	return err
}

func latenciesOf(sketch *ddsketch.DDSketch) (l Latencies, err error) {
	if sketch == nil || sketch.IsEmpty() {
		return l, nil
	}
	values, err := sketch.GetValuesAtQuantiles([]float64{0.5, 0.9, 0.99, 1})
	if err != nil {
		return l, err
	}
	l.Count = int64(sketch.GetCount())
	for i, to := range []*time.Duration{&l.P50, &l.P90, &l.P99, &l.Max} {
		*to = time.Duration(values[i] * float64(time.Second)).Round(time.Microsecond)
	}
	return l, nil
}

// Activity counts what a consumer did in a channel.
type Activity struct {
	Channel             string
	Consumer            string
	FirstSeen, LastSeen time.Time
	Delivered           int64 // messages delivered to the consumer
	Acked               int64
	Failed              int64 // messages that the consumer retried or dead-lettered
	Released            int64
	InFlight            *int64     // messages that the consumer holds now; nil while the views are rebuilt
	HeldSince           *time.Time // when the consumer received its oldest in-flight message
	Connections         []domain.Connection
	OldestMessageID     domain.MessageID // the first message that the consumer received at HeldSince
}

// hasConsumedSQL leaves out an operator who has only released the messages of a consumer, and the broker itself, which extends
// and releases leases under the name leat.
const hasConsumedSQL = `(a.released = 0 and a.consumer <> 'leat' or a.delivered + a.acked + a.failed > 0)`

const consumersSQL = `-- queries.Consumers
select c.name,
       b.consumer,
       coalesce(a.first_seen, k.since),
       coalesce(a.last_seen, k.since),
       coalesce(a.delivered, 0),
       coalesce(a.acked, 0),
       coalesce(a.failed, 0),
       coalesce(a.released, 0),
       case when exists (select from leat.views_alive) then coalesce(h.messages, 0) end,
       (select e.at from leat_core.event(h.oldest[1]) e),
       coalesce(k.connections, '[]'),
       coalesce(h.oldest[2], 0)
from (
    select a.*
    from leat.projections p
    join leat.consumer_activity a on a.generation = p.generation
    where p.name = 'consumers'
      and p.state = 'live'
      and ($1::integer is null or a.channel_id = $1)
      and ` + hasConsumedSQL + `
) a
full join (
    select u.channel_id, left(k.consumer, 200) as consumer, min(k.since) as since,
           jsonb_agg(to_jsonb(k) - 'consumer' - 'delivery'
               || jsonb_build_object('heldSince', (select e.at from leat_core.event(k.delivery) e where k.delivery is not null)) order by k.since) as connections
    from leat.queue_uses u
    cross join jsonb_to_recordset(u.connected) k (consumer text, client text, prefetch integer, since timestamptz, "inFlight" integer, delivery bigint)
    where u.consumers > 0
      and ($1 is null or u.channel_id = $1)
    group by 1, 2
) k on k.channel_id = a.channel_id and k.consumer = a.consumer
cross join lateral (select coalesce(a.channel_id, k.channel_id) as channel_id, coalesce(a.consumer, k.consumer) as consumer) b
join leat.channels c on c.id = b.channel_id and c.deleted_at is null
left join (
    select r.channel_id, left(r.owner, 200) as consumer, sum(cardinality(r.ids))::bigint as messages, min(array[r.delivery, r.first_id]) as oldest
    from leat.queue_runs r
    where r.state = ` + stmt.InFlight + ` and r.first_id > 0 -- matches the predicate of the partial index runs_leased
      and r.channel_id between coalesce($1, 0) and coalesce($1, 2147483647)
    group by 1, 2
) h on h.channel_id = b.channel_id and h.consumer = b.consumer
order by k.consumer is null, 4 desc, c.name, b.consumer
limit $2`

// Consumers lists consumers that are connected, and then those that took or settled messages. The latest are first.
// channel "" selects all.
func (q *Queries) Consumers(ctx context.Context, channel string, limit int) ([]Activity, error) {
	return queryRanking[Activity](ctx, q, priority.Listing, "list consumers", consumersSQL, channel, limit)
}

// Failing counts the failures of one routing key's messages that share a reason.
type Failing struct {
	Channel         string
	RoutingKey      string
	Reason          string // the error class; without one, the consumer's reason; without that, the broker's
	Failures        int64  // attempts that failed
	Dead            int64  // messages that became dead letters
	FirstAt, LastAt time.Time
	LastMessage     domain.MessageID
}

const topFailingKeysSQL = `-- queries.Failures
select c.name,
       k.routing_key,
       k.reason,
       k.failures,
       k.dead,
       k.first_at,
       k.last_at,
       k.last_message
from leat.projections p
join leat.failing_keys k on k.generation = p.generation
join leat.channels c on c.id = k.channel_id and c.deleted_at is null
where p.name = 'failures'
  and p.state = 'live'
  and ($1::integer is null or k.channel_id = $1)
order by k.failures + k.dead desc, k.last_at desc, c.name, k.routing_key, k.reason
limit $2`

// Failures lists the keys and reasons with the most failures. channel "" selects all.
func (q *Queries) Failures(ctx context.Context, channel string, limit int) ([]Failing, error) {
	var list []Failing
	err := q.runPreferringReplica(ctx, func(q *Queries) (err error) {
		list, err = queryRanking[Failing](ctx, q, priority.Scan, "list failures", topFailingKeysSQL, channel, limit)
		return err
	})
	return list, err
}

func queryRanking[T any](ctx context.Context, q *Queries, class priority.Class, what, sql, channel string, limit int) ([]T, error) {
	limit, err := request.CheckLimit(limit)
	if err != nil {
		return nil, err
	}
	id, err := q.optionalChannelID(ctx, channel)
	if err != nil {
		return nil, stmt.Wrap(err, "%s", what)
	}
	list, err := stmt.Collect(priority.With(ctx, class), q.pool, pgx.RowToStructByPos[T], sql, id, limit)
	return list, stmt.Wrap(err, "%s", what)
}
