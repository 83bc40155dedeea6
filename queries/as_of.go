package queries

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// asOfTimeout is the timeout for a point-in-time query, which has to read the log.
const asOfTimeout = 60 * time.Second

const channelAtSQL = `-- queries.channelAt
select c.id, c.kind
from leat.channels c
where c.name = $2
  and c.epoch <= $1::bigint
  and (c.deleted_at is null or c.id = any ((select leat_core.channels_at($1))::integer[]))`

// channelAt returns the channel that had the name at the moment.
func (q *Queries) channelAt(ctx context.Context, name string, m Moment) (channelRef, error) {
	missing := domain.NewError(domain.ChannelNotFound, "There was no channel %.300q at that moment.", name)
	if request.CheckText("channel", name) != nil {
		return channelRef{}, missing
	}
	rows, err := q.pool.Query(ctx, channelAtSQL, m.Position, name)
	if err != nil {
		return channelRef{}, err
	}
	return rowOrNotFound(rows, pgx.RowToStructByPos[channelRef], missing)
}

// queueAt returns the queue that had the name at the moment.
func (q *Queries) queueAt(ctx context.Context, name string, m Moment) (domain.ChannelID, error) {
	c, err := q.channelAt(ctx, name, m)
	if err == nil && (c.Kind == spec.Exchange || c.Kind == spec.Stream) {
		e := domain.NewError(domain.ChannelNotFound, "There was no queue %q at that moment: it was of the kind %s.", name, c.Kind)
		e.Subcode = domain.SubcodeWrongKind
		return c.ID, e
	}
	return c.ID, err
}

// channelsAsOfSQL lists the channels at the moment, with their settings. It omits streams, whose history can be read
// directly.
const channelsAsOfSQL = `-- queries.channelsAsOf
with chosen as materialized (
    select c.id
    from leat.channels c
    where ` + history.ChannelExistedSQL + `
      and c.kind <> 'stream'
), living as materialized (
    select (jsonb_populate_record(c, coalesce(d.data, '{}'))).*
    from leat.channels c
    left join leat_core.last_events('{channel.declared,channel.altered}', array(table chosen), $1) d on d.channel_id = c.id
    where c.id = any (array(table chosen))
), folded as (
    select f.*,
           f.state = ` + stmt.Ready + ` or (f.state = ` + stmt.Delayed + ` and f.due_at <= $3) as is_ready
    from leat_core.counts_at($1, array(select c.id from living c where c.kind = 'queue')) f
), counts as materialized (
    select f.channel_id,
           sum(f.messages) filter (where f.is_ready) as ready,
           sum(f.messages) filter (where f.state = ` + stmt.Delayed + ` and not f.is_ready) as delayed,
           sum(f.messages) filter (where f.state = ` + stmt.Delayed + ` and not f.is_ready and f.attempts > 0) as retrying,
           sum(f.messages) filter (where f.state = ` + stmt.InFlight + `) as in_flight,
           sum(f.messages) filter (where f.state = ` + stmt.Dead + `) as dead,
           min(f.id) filter (where f.is_ready) as oldest,
           min(f.delivery) filter (where f.state = ` + stmt.InFlight + `) as oldest_delivery
    from folded f
    group by f.channel_id
), open as materialized (
    select k.channel_id, count(*) as circuits
    from leat_core.fold_circuits($1, array(select c.id from living c where c.mode = 'fifo'), leat_core.lists_before($1)) k
    group by k.channel_id
)
select ` + channelColumnsSQL + `,
       coalesce(n.ready, 0)::bigint,
       coalesce(n.delayed, 0)::bigint,
       coalesce(n.retrying, 0)::bigint,
       coalesce(n.in_flight, 0)::bigint,
       coalesce(n.dead, 0)::bigint,
       coalesce(o.circuits, 0),
       greatest($3 - e.at, interval '0'),
       greatest($3 - v.at, interval '0'),
       null, null, 0, 0, 0, 0, false, 0
from living c
left join leat.channels d on d.id = c.dead_letter_to
left join counts n on n.channel_id = c.id
left join open o on o.channel_id = c.id
left join lateral leat_core.next_event(n.oldest) e on true
left join lateral leat_core.event(n.oldest_delivery) v on true
order by c.name`

// ChannelsAsOf lists the queues and exchanges that existed at the moment, by name, with the
// numbers of their messages.
func (q *Queries) ChannelsAsOf(ctx context.Context, m Moment) ([]ChannelStatus, error) {
	err := q.db.CheckReconstructable(ctx, m, nil)
	if err == nil {
		err = q.db.CheckSettingsKnown(ctx, m, nil)
	}
	if err != nil {
		return nil, stmt.Wrap(err, "list channels as of %d", m.Position)
	}
	channels, err := queryAsOf(ctx, q, m, scanChannel, channelsAsOfSQL, m.Position, nil, m.At)
	return channels, stmt.Wrap(err, "list channels as of %d", m.Position)
}

// ChannelAsOf returns the queue or exchange that had the name at the moment.
func (q *Queries) ChannelAsOf(ctx context.Context, name string, m Moment) (c ChannelStatus, err error) {
	found, err := q.channelAt(ctx, name, m)
	if err == nil && found.Kind == spec.Stream {
		err = request.InvalidField("asOf", "is for queues and exchanges: a stream keeps its own past, so read it from a time on")
	}
	if err == nil {
		err = q.db.CheckReconstructable(ctx, m, &found.ID)
	}
	if err == nil {
		err = q.db.CheckSettingsKnown(ctx, m, &found.ID)
	}
	if err != nil {
		return c, stmt.Wrap(err, "look at channel %q as of %d", name, m.Position)
	}
	channels, err := queryAsOf(ctx, q, m, scanChannel, channelsAsOfSQL, m.Position, found.ID, m.At)
	if err != nil {
		return c, stmt.Wrap(err, "look at channel %q as of %d", name, m.Position)
	}
	return channels[0], nil
}

const circuitsAsOfSQL = `-- queries.circuitsAsOf
with page as materialized (
    select r.*
    from leat_core.fold_circuits($1, array(
        select c.id
        from leat.channels c
        where ` + history.ChannelExistedSQL + `
          and c.mode = 'fifo'), leat_core.lists_before($1), $3) r
    where ($4::text is null or r.state = $4)
      and (r.channel_id, r.routing_key) > ($5::bigint, $6::text)
    order by r.channel_id, r.routing_key
    limit $7
), opened as materialized (
    select r.channel_id, r.routing_key, coalesce(r.opened_at, f.opened_at, r.changed_at) as at
    from page r
    left join (
        select * from leat_core.first_openings($1, array(select p.channel_id from page p where p.opened_at is null))
        where exists (select from page p where p.opened_at is null)
    ) f using (channel_id, routing_key)
), admitted as materialized (
    select * from leat_core.admitted_at($1, array(select distinct p.channel_id from page p))
)
select r.channel_id,
       c.name,
       r.routing_key,
       r.state,
       coalesce(r.message_id, 0),
       coalesce(r.reason, ''),
       o.at,
       r.changed_at,
       r.probe_at,
       array(
           select a.id from admitted a where a.channel_id = r.channel_id and a.routing_key = r.routing_key and a.at >= o.at
           union
           select r.message_id where r.state = 'half_open'
           order by 1),
       null::bigint
from page r
join opened o using (channel_id, routing_key)
join leat.channels c on c.id = r.channel_id
order by r.channel_id, r.routing_key`

func (q *Queries) circuitsAsOf(ctx context.Context, f CircuitsFilter, after request.KeysetCursor, limit int) ([]Circuit, error) {
	var channel *domain.ChannelID
	if f.Channel != "" {
		found, err := q.channelAt(ctx, f.Channel, *f.AsOf)
		if err != nil {
			return nil, err
		}
		channel = &found.ID
	}
	if err := q.db.CheckReconstructable(ctx, *f.AsOf, channel); err != nil {
		return nil, err
	}
	return queryAsOf(ctx, q, *f.AsOf, pgx.RowToStructByPos[Circuit], circuitsAsOfSQL, f.AsOf.Position, channel, f.RoutingKey, stmt.NullIfEmpty(f.State),
		after.SortNumber, after.SortText, limit+1)
}

// setupAsOfTxSQL sets the timeout of a point-in-time query and disables JIT. It also reads leat.events to lock it, so that
// retention cannot drop events that later statements of the transaction need.
const setupAsOfTxSQL = `-- queries.setupAsOfTx
select set_config('statement_timeout', $1, true), set_config('jit', 'off', true), (select true from only leat.events limit 1)`

// queryAsOf runs a point-in-time query and collects its rows.
func queryAsOf[T any](ctx context.Context, q *Queries, m Moment, scan pgx.RowToFunc[T], sql string, args ...any) (list []T, err error) {
	err = q.withAsOfTx(ctx, m, func(tx pgx.Tx) (err error) {
		list, err = stmt.Collect(ctx, tx, scan, sql, args...)
		return err
	})
	return list, err
}

// withAsOfTx runs statements that replay the log, one query at a time and with a statement timeout. A replay is slow
// while an old log's snapshots are still being backfilled.
func (q *Queries) withAsOfTx(ctx context.Context, m Moment, read func(pgx.Tx) error) error {
	select {
	case q.asOfSemaphore <- struct{}{}:
		defer func() { <-q.asOfSemaphore }()
	case <-ctx.Done():
		return ctx.Err()
	}
	err := q.runPreferringReplica(ctx, func(q *Queries) error {
		err := pgx.BeginTxFunc(priority.With(ctx, priority.Scan), q.pool, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, setupAsOfTxSQL, strconv.FormatInt(asOfTimeout.Milliseconds(), 10)); err != nil {
				return err
			}
			return read(tx)
		})
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused.Code == "57014" && ctx.Err() == nil {
			slow := domain.NewError(domain.Busy, "Reading the log up to this moment takes longer than %s.", asOfTimeout)
			slow.RetryAfter = asOfTimeout
			return slow
		}
		return err
	})
	if err != nil {
		return err
	}
	// Check again: if retention dropped this part of the log while the query waited for its turn, the result lacks the
	// dropped messages.
	return q.db.CheckPositionRetained(ctx, m.Position)
}

const streamsAsOfSQL = `-- queries.StreamsAsOf
select c.name
from leat.channels c
where ` + history.ChannelExistedSQL + `
  and c.kind = 'stream'
order by c.name`

// StreamsAsOf returns the names of the streams that existed at the moment, which ChannelsAsOf leaves out.
func (q *Queries) StreamsAsOf(ctx context.Context, m Moment) ([]string, error) {
	names, err := stmt.Collect(ctx, q.pool, pgx.RowTo[string], streamsAsOfSQL, m.Position, nil)
	return names, stmt.Wrap(err, "list streams as of %d", m.Position)
}
