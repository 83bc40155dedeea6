package history

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// lateEventDistanceSQL divides the search for a message's events. scanNearbyEventsSQL scans the channel's events up to this many positions after
// the message's ID. lateEventsSQL looks up the later ones in an index.
const lateEventDistanceSQL = "16384" // distance in log positions from a message's ID; must match the index events_late

// lateEventDistance is lateEventDistanceSQL as a number.
const lateEventDistance = 16384

// scanNearbyEventsSQL is a recursive query that finds the events of message m that closely follow it in the log, using the index
// events_batches. It starts at m.after, which is the message's ID or one of its events. Each step finds the channel's
// next event that lists the message's ID. It takes only as many steps as the outer query needs, and stops at the
// message's final event. While the message waits, each unrelated event costs one index entry and one list of IDs.
//
// For a message that consumers never settle (m.unsettled), it looks only for the events of its own transaction. Each step
// examines at most m.most events, unless that is null. A step that hits this limit without a match is marked as cut.
//
// A seemingly final event may be followed by another in the same transaction: dead-lettering after an expiry, or a copy
// to another channel after dead-lettering. These have almost the same timestamp, so the scan stops at the first clearly
// later event.
//
// Republish events can occur at any time, so this query skips them, and republishEventsSQL finds them. So can the
// parking of a stream's message, which parkingEvents finds.
//
// The scan for many messages has to stop at the same events; see neighbor.follow.
const scanNearbyEventsSQL = `
    with recursive steps as (
        select m.after as position, e.kind, e.at, e.data, true as named, false as cut,
            e.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.redriven') as ended, false as probe
        from (select) s
        left join lateral leat_core.event(m.after) e on true
        union all
        select n.position, n.kind, n.at, n.data, n.named, n.cut,
            s.ended or n.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.redriven')
                or (n.kind = 'message.routed' and m.unsettled)
                or (n.kind = 'message.copied' and m.unsettled),
            s.probe or n.kind = 'circuit.half_opened'
        from steps s
        cross join lateral (
            select b.position, b.kind, b.at, b.data, b.named, not b.named and not b.late as cut
            from (
                select b.position, b.kind, b.at, b.data,
                    row_number() over () as n,
                    b.position - m.id <= ` + lateEventDistanceSQL + ` and ` + eventListsMessageSQL + ` as named,
                    b.position - m.id > ` + lateEventDistanceSQL + ` or coalesce(b.at > s.at + interval '10 s' and (
                        s.position >= m.death
                        or s.ended
                        or s.kind = 'message.expired'
                        or (s.kind = 'message.published' and m.unsettled)), false) as late
                from (
                    select b.position, b.kind, b.at, b.data, b.message_ids, b.message_ranges
                    from leat_core.closed_batches(m.channel, m.id, s.position, m.id + ` + lateEventDistanceSQL + `, leat_core.active_from()) b
                    where leat_core.active_from() > 1 and s.position < leat_core.active_from()
                    union all
                    (select b.position, b.kind, b.at, b.data, b.message_ids, b.message_ranges
                    from leat.events b
                    where (b.channel_id, b.position) > (m.channel, s.position)
                      and b.channel_id <= m.channel
                      and b.position > s.position
                      and b.message_ids is not null
                      and leat_core.is_active(b.position)
                    order by b.channel_id, b.position
                    limit (select m.most)) -- the subquery hides the limit from the planner, which would otherwise sort
                    limit m.most
                ) b
            ) b
            where b.named or b.late or b.n = m.most
            limit 1 -- relies on the subquery's order: sorting here would read all its rows
        ) n
        where s.named
          and (s.ended is not true or (s.probe and s.kind not in ('circuit.closed', 'circuit.opened')))
    )
`

const nearbyEventPositionsSQL = `
    select s.position, s.cut
    from steps s
    where (s.named or s.cut)
      and s.kind is not null`

// eventListsMessageSQL tests whether event b lists the ID of message m. It excludes republishes and erasures, which republishEventsSQL
// and erasureEventSQL find.
const eventListsMessageSQL = `((m.id = any (b.message_ids) or coalesce(b.message_ranges @> m.id, false))
                        and ` + isOrdinaryEventSQL + `)`

const isOrdinaryEventSQL = `b.kind <> 'message.erased' and (b.kind <> 'message.routed' or b.data ->> 'cause' <> 'republish')`

// lateEventsSQL uses the index events_late to find the events of message m that occurred long after its publish. It is
// skipped if the scan of nearby events (scanNearbyEventsSQL) has already found the message's final event. The condition compares a
// difference of positions, so that the planner does not choose the primary key instead.
const lateEventsSQL = `
    select b.position, false as cut
    from leat_core.closed_late(m.channel, m.id, leat_core.active_from()) b
    where leat_core.active_from() > 1 and m.id < leat_core.active_from()` + isLateEventSQL + `
    union all
    select b.position, false
    from leat.events b
    where b.channel_id = m.channel` + inLateEventsIndexSQL + ` = 0
      and b.message_ids[1] = m.id` + isLateEventSQL + `
    union all
    select b.position, false
    from (values (4096), (1048576)) w (spread)
    join leat.events b
        on b.channel_id = m.channel` + inLateEventsIndexSQL + ` = w.spread
        and b.message_ids[1] between m.id - w.spread and m.id + w.spread` + isLateEventSQL + `
    union all
    select b.position, false
    from leat.events b
    where b.channel_id = m.channel` + inLateEventsIndexSQL + ` = -1` + isLateEventSQL

const inLateEventsIndexSQL = `
      and leat_core.is_active(b.position)
      and leat_core.spread(b.position, b.message_ids, b.message_ranges)`

const isLateEventSQL = `
      and b.message_ids is not null
      and b.position - m.id > ` + lateEventDistanceSQL + `
      and ` + eventListsMessageSQL + `
      and coalesce((select bool_or(s.ended and not s.probe) from steps s where s.named), false) = false`

// republishEventsSQL finds the events that published m again, on the index events_rare.
const republishEventsSQL = `
    select r.position, false as cut
    from leat_core.republish_events(array[m.channel], m.id, m.id) r
    where m.id = any (r.message_ids)`

// erasureEventSQL finds the event that erased message m. That event may be anywhere in the log, but the message's leat-erased
// header has its position.
const erasureEventSQL = `
    select r.position, false as cut
    from leat_core.event(m.id) p
    cross join lateral leat_core.event(case when p.payload is null then (p.headers ->> 'leat-erased')::bigint end) r
    where p.kind = 'message.published'
      and r.kind = 'message.erased'`

// historySQL reads a page of a message's events. Its scan cannot resume from a republish or erasure event, so with such
// a cursor it restarts at the message's ID.
const historySQL = `-- queries.History
select ` + record.EventColumns + `
from (
    select s.position
    from (
        select $1::bigint as id, $4::integer as channel, $5::boolean as unsettled, $2::bigint as death, null::bigint as most, a.after
        from (
            select case
                when exists (
                    select
                    from leat_core.event($3::bigint) p
                    where p.kind = 'message.erased' or (p.kind = 'message.routed' and p.data ->> 'cause' = 'republish'))
                then $1::bigint
                else greatest($1::bigint, $3::bigint)
            end
            offset 0 -- keeps this subquery out of the argument of leat_core.event, so that it can be inlined
        ) a (after)
    ) m
    cross join lateral (
        ` + scanNearbyEventsSQL + `
        (` + nearbyEventPositionsSQL + `
          and s.position > $3
        limit $6)
        union all
        (select l.position, l.cut
        from (` + lateEventsSQL + `
        ) l
        where l.position > $3
        order by l.position
        limit $6)
        union all
        (` + republishEventsSQL + `
          and r.position > $3::bigint
        order by r.position
        limit $6)
        union all
        (` + erasureEventSQL + `
          and r.position > $3::bigint)
    ) s
    order by s.position
    limit $6
) s
cross join lateral leat_core.event(s.position) e
left join leat.channels c on c.id = e.channel_id
order by e.position`

func (db *Database) history(ctx context.Context, b *record.Creation, after request.Cursor, limit int) ([]record.Event, error) {
	deaths, err := db.DeadLetterPositions(ctx, []record.Creation{*b})
	if err != nil {
		return nil, err
	}
	events, err := stmt.WithGenericPlan(ctx, db.Pool, record.ScanEvent, historySQL, b.ID, deaths[0], after, b.ChannelID, b.InExchangeOrStream(), limit)
	if err != nil {
		return nil, err
	}
	parked, err := db.parkingEvents(ctx, []record.Creation{*b})
	for _, e := range parked[b.ID] {
		if e.Position > domain.Position(after) {
			events = append(events, e)
		}
	}
	events = sortedOnce(events)
	return events[:min(limit, len(events))], err
}

// sortedOnce sorts events by position, and removes those that several searches have found.
func sortedOnce(events []record.Event) []record.Event {
	slices.SortFunc(events, func(a, b record.Event) int { return cmp.Compare(a.Position, b.Position) })
	return slices.CompactFunc(events, func(a, b record.Event) bool { return a.Position == b.Position })
}

// deadLetterPositionsSQL finds the position of the event that dead-lettered each message, which is stored in its run. The
// result only shortens a search of the log, so the statement checks just the 100 nearest runs.
const deadLetterPositionsSQL = `-- queries.deadLetterPositions
select m.n,
       d.position
from unnest($1::bigint[], $2::integer[]) with ordinality m (id, channel, n)
cross join lateral (
    select r.delivery
    from (
        select r.delivery, r.ids
        from leat.queue_runs r
        where r.channel_id = m.channel
          and r.state = ` + stmt.Dead + `
          and r.first_id <= m.id
        order by r.first_id desc
        limit 100
    ) r
    where m.id = any (r.ids)
      and r.delivery is not null
    limit 1
) d (position)`

// DeadLetterPositions returns the position at which each message was dead-lettered, or Infinity. A dead letter's history ends there, so
// later events need not be searched. This is only an optimization: during a rebuild of the queue views, and on a
// replica, it returns Infinity for all messages.
func (db *Database) DeadLetterPositions(ctx context.Context, messages []record.Creation) ([]domain.Position, error) {
	ids, channels, list := record.MessageParameters(messages)
	for i := range list {
		list[i] = Infinity
	}
	if db.replica != nil {
		return list, nil
	}
	var (
		n     int
		death domain.Position
	)
	batch := &pgx.Batch{}
	batch.Queue(stmt.LockTimeoutSQL, "100ms")
	batch.Queue(stmt.PlannerSettingsSQL)
	batch.Queue(deadLetterPositionsSQL, ids, channels).Query(func(rows pgx.Rows) error {
		_, err := pgx.ForEachRow(rows, []any{&n, &death}, func() error {
			list[n-1] = death
			return nil
		})
		return err
	})
	err := db.Pool.SendBatch(ctx, batch).Close()
	if errors.Is(eventstore.FromPg(err), &domain.Error{Code: domain.Busy}) {
		return list, nil
	}
	return list, err
}
