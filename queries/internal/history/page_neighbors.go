package history

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

const (
	// promptDistance is how many positions after a message its end is first looked for. That suffices without a backlog.
	promptDistance = 1024
	// promptInterval is safely below the time after which scanNearbyEventsSQL gives up on a message that seems to have ended.
	promptInterval = 5 * time.Second
)

// neighbor follows one message through a scan of its channel, to tell where the search in message_events.go would stop.
type neighbor struct {
	*loadedMessage
	complete  bool                // it has ended among the nearby events, so only republishes can follow
	irregular bool                // the scan cannot tell, so the message needs a search of its own
	leftAt    eventstore.Position // where it left its queue, or 0
	restingAt time.Time           // the time of an event that may have been its end
	dead      bool                // that event has dead-lettered it
}

// leavesQueue reports whether a kind of event ends a message for certain. An expired one may still be dead-lettered.
func leavesQueue(kind eventstore.Kind) bool {
	move, moves := record.Transitions[kind]
	return moves && move.State == nil && kind != eventstore.MessageExpired
}

// follow notes the next event that lists the message.
func (n *neighbor) follow(e *record.Event) {
	if leavesQueue(e.Kind) {
		n.leftAt = e.Position
	}
	if e.Position-eventstore.Position(n.ID) > lateEventDistance {
		return
	}
	if n.dead && (leavesQueue(e.Kind) || e.Kind == eventstore.MessageRecovered) { // so its death was not its end
		n.dead = false
		n.restingAt = time.Time{}
	}
	resting := !n.restingAt.IsZero()
	if e.Kind == eventstore.CircuitHalfOpened || resting && e.At.Sub(n.restingAt) > promptInterval {
		n.irregular = true // the search follows a probe beyond its end, and may give up on a message at rest
		return
	}
	if e.Kind == eventstore.MessageDeadLettered || e.Kind == eventstore.MessageExpired { // kinds: leaves - ends + message.dead_lettered
		n.dead = e.Kind == eventstore.MessageDeadLettered
		n.restingAt = e.At
	}
	passedOn := e.Kind == eventstore.MessageRouted || e.Kind == eventstore.MessageCopied // kinds: arrives - message.published + message.routed
	n.complete = leavesQueue(e.Kind) || passedOn && n.InExchangeOrStream()
}

func (n *neighbor) isDecided() bool { return n.complete || n.irregular }

// restart puts a message back to where a scan begins.
func (l *pageLoader) restart(n *neighbor) error {
	l.clearPositions(n.loadedMessage)
	*n = neighbor{loadedMessage: n.loadedMessage}
	if i := slices.IndexFunc(n.events, func(e *record.Event) bool { return leavesQueue(e.Kind) }); i >= 0 { // in the archive
		n.leftAt = n.events[i].Position
	}
	if n.ID != n.Origin || n.Archived {
		return nil
	}
	n.irregular = n.origin.Payload == nil // an erasure is not among the channel's events
	if n.InExchangeOrStream() {
		n.restingAt = n.At
	}
	return l.addPosition(n.loadedMessage, n.Position)
}

// scanNeighbors finds the events of messages of one channel, which are sorted by ID. It returns those for which it cannot.
func (l *pageLoader) scanNeighbors(ctx context.Context, list []*loadedMessage) (irregular []*loadedMessage, err error) {
	all := make([]*neighbor, len(list))
	for i, m := range list {
		all[i] = &neighbor{loadedMessage: m}
	}
	if err := l.scanFromStart(ctx, all, promptDistance, noPositions); err != nil {
		return nil, err
	}
	if waiting := slices.DeleteFunc(slices.Clone(all), (*neighbor).isDecided); len(waiting) > 0 {
		if err := l.scanToEnd(ctx, waiting); err != nil {
			return nil, err
		}
	}
	if err := l.addRepublishes(ctx, all); err != nil {
		return nil, err
	}
	for _, n := range all {
		if n.irregular {
			l.clearPositions(n.loadedMessage)
			irregular = append(irregular, n.loadedMessage)
		}
	}
	return irregular, nil
}

// latePartitionsSQL lists the closed partitions after a message that have late events of its channel, and then the range
// of the active ones.
const latePartitionsSQL = `-- queries.latePartitions
select c.low, c.high - 1
from leat.closed_partitions c
where c.high > $2
  and $1 = any (c.late)
union all
select coalesce(max(c.high), 1), $3
from leat.closed_partitions c
order by 1`

// scanToEnd reads all that can still change in one statement, so that a busy consumer leaves no hole in a history. Like
// leat_core.closed_late, it opens closed partitions one at a time, and only one after the messages have left their queue.
func (l *pageLoader) scanToEnd(ctx context.Context, list []*neighbor) error {
	parts, err := stmt.Collect(ctx, l.view.db.Pool, pgx.RowToStructByPos[Range], latePartitionsSQL, list[0].ChannelID, list[0].ID, Infinity-1)
	if err != nil {
		return err
	}
	closed, active := parts[:len(parts)-1], parts[len(parts)-1]
	if err := l.scanFromStart(ctx, list, lateEventDistance, active); err != nil {
		return err
	}
	list = slices.DeleteFunc(list, (*neighbor).isDecided)
	for _, part := range closed {
		if len(list) == 0 {
			break
		}
		if err := l.scan(ctx, list, noPositions, part); err != nil {
			return err
		}
		list = slices.DeleteFunc(list, func(n *neighbor) bool { return n.leftAt > 0 && n.leftAt < part.Low })
	}
	return nil
}

var noPositions = Range{1, 0}

// scanFromStart scans from the first message up to a distance after the last, and the late events in a range.
func (l *pageLoader) scanFromStart(ctx context.Context, list []*neighbor, distance eventstore.Position, late Range) error {
	for _, n := range list {
		if err := l.restart(n); err != nil {
			return err
		}
	}
	nearby := Range{eventstore.Position(list[0].ID), eventstore.Position(list[len(list)-1].ID) + distance}
	return l.scan(ctx, list, nearby, late)
}

const listingColumnsSQL = `b.position,
       b.at,
       b.kind::text,
       b.message_ids,
       case
           when b.message_ranges is not null
           then array(select unnest(array[lower(r), upper(r) - 1]) from unnest(b.message_ranges) r)
       end`

// scanListing reads listingColumnsSQL.
func scanListing(row pgx.CollectableRow) (e record.Event, err error) {
	var ends []eventstore.MessageID
	err = row.Scan(&e.Position, &e.At, &e.Kind, &e.MessageIDs, &ends)
	e.MessageRanges = record.RangesOf(ends)
	return e, err
}

// neighborEventsSQL finds the events of channel $1 that may list a message from $2 to $3. It reads the positions $4 to $5 by
// the index events_batches, and $6 to $7 by events_late. The planner removes the branches of an empty range.
const neighborEventsSQL = `-- queries.neighborEvents
select ` + listingColumnsSQL + `
from (
    select b.*
    from leat_core.events_in($4, $5::bigint + 1) b
    where $4 <= $5
      and (b.channel_id, b.position) between ($1, $4) and ($1, $5)
      and b.message_ids is not null
    union all
    select b.*
    from (values (0), (4096), (1048576)) w (spread)
    cross join lateral (
        select b.*` + fromLateEventsSQL + ` = w.spread
          and b.message_ids[1] between $2::bigint - w.spread and $3::bigint + w.spread
        offset 0
    ) b
    where $6 <= $7
    union all
    select b.*` + fromLateEventsSQL + ` = -1
) b
where ($2 <= any (b.message_ids) and $3 >= any (b.message_ids) or b.message_ranges && int8range($2, $3, '[]'))
  and ` + isOrdinaryEventSQL + `
order by b.position + 0 -- a plain column would tempt the planner to scan the primary key`

const fromLateEventsSQL = `
        from leat_core.events_in($6, $7::bigint + 1) b
        where $6 <= $7
          and b.channel_id = $1
          and b.message_ids is not null
          and leat_core.spread(b.position, b.message_ids, b.message_ranges)`

// scan adds the events in two ranges to the messages that they list.
func (l *pageLoader) scan(ctx context.Context, list []*neighbor, nearby, late Range) error {
	first, last := list[0], list[len(list)-1]
	late.Low = max(late.Low, eventstore.Position(last.ID)+lateEventDistance+1) // scanFromStart reads earlier ones as nearby events
	return stmt.EachWithCustomPlan(ctx, l.view.db.Pool, scanListing, func(e *record.Event) error {
		for _, n := range listedBy(e, list) {
			if n.isDecided() {
				continue
			}
			n.follow(e)
			if err := l.addPosition(n.loadedMessage, e.Position); err != nil {
				return err
			}
		}
		return nil
	}, neighborEventsSQL, first.ChannelID, first.ID, last.ID, nearby.Low, nearby.High, late.Low, late.High)
}

const neighborRepublishesSQL = `-- queries.neighborRepublishes
select ` + listingColumnsSQL + `
from leat_core.rare_events('{message.routed}', array[$1::integer], $2) b
where b.data ->> 'cause' = 'republish'
  and $2 <= any (b.message_ids)
  and $3 >= any (b.message_ids)`

func (l *pageLoader) addRepublishes(ctx context.Context, list []*neighbor) error {
	first, last := list[0], list[len(list)-1]
	return stmt.EachWithGenericPlan(ctx, l.view.db.Pool, scanListing, func(e *record.Event) error {
		for _, n := range listedBy(e, list) {
			if err := l.addPosition(n.loadedMessage, e.Position); err != nil {
				return err
			}
		}
		return nil
	}, neighborRepublishesSQL, first.ChannelID, first.ID, last.ID)
}

// listedBy returns those of some sorted messages that an event lists.
func listedBy(e *record.Event, list []*neighbor) (listed []*neighbor) {
	compareID := func(n *neighbor, id eventstore.MessageID) int { return cmp.Compare(n.ID, id) }
	for _, id := range e.MessageIDs {
		if i, found := slices.BinarySearchFunc(list, id, compareID); found {
			listed = append(listed, list[i])
		}
	}
	for _, r := range e.MessageRanges {
		first, _ := slices.BinarySearchFunc(list, r.First, compareID)
		end, _ := slices.BinarySearchFunc(list, r.Last+1, compareID)
		listed = append(listed, list[first:end]...)
	}
	return listed
}
