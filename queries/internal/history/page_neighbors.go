package history

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// promptInterval is safely below the time after which scanNearbyEventsSQL gives up on a message that seems to have ended.
const promptInterval = 5 * time.Second

// neighbor follows one message through a sweep or a scan of its channel, to tell where the search in message_events.go would stop.
type neighbor struct {
	*loadedMessage
	complete  bool            // it has ended among the nearby events, so only republishes and parkings can follow
	irregular bool            // the scan cannot tell, so the message needs a search of its own
	leftAt    domain.Position // where it left its queue, or 0
	restingAt time.Time       // the time of an event that may have been its end
	dead      bool            // that event has dead-lettered it
}

// leavesQueue reports whether a kind of event ends a message for certain. An expired one may still be dead-lettered.
func leavesQueue(kind domain.Kind) bool {
	move, moves := record.Transitions[kind]
	return moves && move.State == nil && kind != eventstore.MessageExpired
}

// follow notes the next event that lists the message.
func (n *neighbor) follow(e *record.Event) {
	if leavesQueue(e.Kind) {
		n.leftAt = e.Position
	}
	if e.Position-domain.Position(n.ID) > lateEventDistance {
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

// addEvent adds the next event that lists a message to its history, unless that is decided.
func (l *pageLoader) addEvent(n *neighbor, e *record.Event) error {
	if n.isDecided() || e.ChannelID != n.ChannelID {
		return nil
	}
	n.follow(e)
	return l.addPosition(n.loadedMessage, e.Position)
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

// scanToEnd finds the events of messages of one channel, which are sorted by ID. It starts over, and reads all that can still
// change in one statement, so that a busy consumer leaves no hole in a history. Like
// leat_core.closed_late, it opens closed partitions one at a time, and only one after the messages have left their queue.
func (l *pageLoader) scanToEnd(ctx context.Context, list []*neighbor) error {
	parts, err := stmt.Collect(ctx, l.view.db.Pool, pgx.RowToStructByPos[Range], latePartitionsSQL, list[0].ChannelID, list[0].ID, Infinity-1)
	if err != nil {
		return err
	}
	closed, active := parts[:len(parts)-1], parts[len(parts)-1]
	for _, n := range list {
		if err := l.restart(n); err != nil {
			return err
		}
	}
	nearby := Range{domain.Position(list[0].ID), domain.Position(list[len(list)-1].ID) + lateEventDistance}
	if err := l.scan(ctx, list, nearby, active); err != nil {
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

// neighborEventsSQL finds the events of channel $1 that may list one of the messages $8, from $2 to $3. It reads the positions $4 to $5 by
// the index events_batches, and $6 to $7 by events_late. The planner removes the branches of an empty range.
const neighborEventsSQL = `-- queries.neighborEvents
` + selectWithoutPayloadSQL + `
from (select * from (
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
  and (cardinality(b.message_ids) <> 1 or b.message_ranges is not null or b.message_ids[1] + 0 = any ($8::bigint[]))
  and ` + isOrdinaryEventSQL + `
) e` + joinChannelNameSQL + `
order by e.position + 0 -- a plain column would tempt the planner to scan the primary key`

const fromLateEventsSQL = `
        from leat_core.events_in($6, $7::bigint + 1) b
        where $6 <= $7
          and b.channel_id = $1
          and b.message_ids is not null
          and leat_core.spread(b.position, b.message_ids, b.message_ranges)`

// scan adds the events in two ranges to the messages that they list.
func (l *pageLoader) scan(ctx context.Context, list []*neighbor, nearby, late Range) error {
	ids := idsOf(list)
	first, last := ids[0], ids[len(ids)-1]
	late.Low = max(late.Low, domain.Position(last)+lateEventDistance+1) // the earlier ones are nearby events
	return stmt.ScanWithCustomPlan(ctx, l.view.db.Pool, l.row.scanTargets(), func() error {
		row := l.row.event()
		for i := range listedBy(row, ids) {
			if err := l.addEvent(list[i], l.keep(row)); err != nil {
				return err
			}
		}
		return nil
	}, neighborEventsSQL, list[0].ChannelID, first, last, nearby.Low, nearby.High, late.Low, late.High, stmt.Int64s(ids))
}

const neighborRepublishesSQL = `-- queries.neighborRepublishes
` + selectWithoutPayloadSQL + `
from leat_core.republish_events($1::integer[], $2::bigint, $3::bigint) e` + joinChannelNameSQL

// addRepublishes adds the events that have published some sorted messages again.
func (l *pageLoader) addRepublishes(ctx context.Context, list []*neighbor) error {
	if len(list) == 0 {
		return nil
	}
	ids := idsOf(list)
	channels := make([]domain.ChannelID, len(list))
	for i, n := range list {
		channels[i] = n.ChannelID
	}
	slices.Sort(channels)
	return stmt.ScanWithGenericPlan(ctx, l.view.db.Pool, l.row.scanTargets(), func() error {
		row := l.row.event()
		for i := range listedBy(row, ids) {
			if row.ChannelID != list[i].ChannelID {
				continue
			}
			if err := l.addPosition(list[i].loadedMessage, l.keep(row).Position); err != nil {
				return err
			}
		}
		return nil
	}, neighborRepublishesSQL, stmt.Int32s(slices.Compact(channels)), ids[0], ids[len(ids)-1])
}

func idsOf(list []*neighbor) []domain.MessageID {
	ids := make([]domain.MessageID, len(list))
	for i, n := range list {
		ids[i] = n.ID
	}
	return ids
}

// listedBy yields the indexes of those sorted IDs that an event lists.
func listedBy(e *record.Event, ids []domain.MessageID) iter.Seq[int] {
	return func(yield func(int) bool) {
		for _, id := range e.MessageIDs {
			if i, found := slices.BinarySearch(ids, id); found && !yield(i) {
				return
			}
		}
		for _, r := range e.MessageRanges {
			for i, _ := slices.BinarySearch(ids, r.First); i < len(ids) && ids[i] <= r.Last; i++ {
				if !yield(i) {
					return
				}
			}
		}
	}
}
