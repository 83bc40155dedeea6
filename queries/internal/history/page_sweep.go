package history

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// A sweep reads a range of the log once, for all messages of a page that lie in it. That replaces a lookup for the creation of
// each, one for its content, and a search for its history.
const (
	// promptDistance is how far a sweep reads beyond its last message. Without a backlog, all messages have ended by then.
	promptDistance = 1024
	// maxSweptPositions is the number of positions that a sweep passes for the cost of one message's lookups.
	maxSweptPositions = 128
	// maxSweptPayloadSQL limits the memory of a sweep. originsSQL reads larger payloads, and stops when the page is full.
	maxSweptPayloadSQL = "4096"
)

// denseRuns returns the parts of a sorted list in which one sweep is cheaper than a lookup for each message. The sweep reads
// some positions beyond the part.
func denseRuns(ids []domain.MessageID, beyond int) (runs [][]domain.MessageID) {
	first := 0
	for i, id := range ids {
		if i+1 < len(ids) && ids[i+1]-id <= promptDistance {
			continue
		}
		run := ids[first : i+1]
		first = i + 1
		if len(run) >= minNeighbors && int(id-run[0])+beyond <= maxSweptPositions*len(run) {
			runs = append(runs, run)
		}
	}
	return runs
}

// sweepSQL reads the events in a range that publish the messages $3, or may list them. Each addition of 0 keeps the planner
// from an index, so that it reads the range in order and looks the IDs up in a hash table.
const sweepSQL = `-- queries.sweep
select ` + record.ColumnsBeforePayload + `case when octet_length(e.payload) <= ` + maxSweptPayloadSQL + ` then e.payload end` + record.ColumnsAfterPayload + `
from (
    select b.*
    from leat.events b
    where b.position between $1 and $2
      and ($4::integer[] is null or b.channel_id + 0 = any ($4))
      and case
          when b.message_ids is null then b.position + 0 = any ($3::bigint[])
          when cardinality(b.message_ids) = 1 and b.message_ranges is null then b.message_ids[1] = any ($3)
          else $1 <= any (b.message_ids) and $5 >= any (b.message_ids) or b.message_ranges && int8range($1, $5, '[]')
      end
      and ` + isOrdinaryEventSQL + `
    order by b.position
    offset 0
) e` + joinChannelNameSQL + `
order by e.position`

// sweep reads the log wherever the requested messages lie close together, and adds the creations that it finds there.
func (l *pageLoader) sweep(ctx context.Context, found map[domain.MessageID]record.Creation) error {
	ids := make([]domain.MessageID, len(l.Messages))
	for i, m := range l.Messages {
		ids[i] = m.ID
	}
	slices.Sort(ids)
	for _, run := range denseRuns(slices.Compact(ids), promptDistance) {
		if err := l.sweepRun(ctx, run, found); err != nil {
			return err
		}
	}
	return nil
}

func (l *pageLoader) sweepRun(ctx context.Context, run []domain.MessageID, found map[domain.MessageID]record.Creation) error {
	histories := make([][]*record.Event, len(run))
	room := l.eventsLeft()
	first, last := run[0], run[len(run)-1]
	err := stmt.ScanWithCustomPlan(ctx, l.view.db.Pool, l.row.scanTargets(), func() error {
		row := l.row.event()
		var e *record.Event
		for i := range listedBy(row, run) {
			room--
			if room < 0 {
				return errPageTooLarge
			}
			if e == nil {
				e = l.keep(row)
			}
			histories[i] = append(histories[i], e)
		}
		if row.Kind == eventstore.MessagePublished {
			l.keepPublish(row)
		}
		l.addCreations(found, row)
		return l.reserve(0)
	}, sweepSQL, first, last+promptDistance, stmt.Int64s(run), stmt.Int32s(l.Channels), last)
	for i, id := range run {
		l.swept[id] = histories[i]
	}
	return err
}

// keepPublish stores a message.published event, and its content unless that was too large or is erased.
func (l *pageLoader) keepPublish(row *record.Event) {
	e := l.keep(row)
	if row.Payload != nil {
		origin := *e
		origin.Payload = slices.Clone(row.Payload)
		l.origins[domain.MessageID(e.Position)] = &origin
	}
}

// sweepOriginsSQL is like originsSQL, for the small payloads of the messages $3.
const sweepOriginsSQL = `-- queries.sweepOrigins
select ` + originColumnsSQL + `
from leat.events e
where e.position between $1 and $2
  and e.position + 0 = any ($3::bigint[])
  and octet_length(e.payload) <= ` + maxSweptPayloadSQL

// sweepOrigins reads the content of those messages that lie close together.
func (l *pageLoader) sweepOrigins(ctx context.Context, ids []domain.MessageID, visit func(*record.Event) error) error {
	for _, run := range denseRuns(slices.Compact(slices.Sorted(slices.Values(ids))), 0) {
		if err := stmt.EachWithCustomPlan(ctx, l.view.db.Pool, scanOrigin, visit, sweepOriginsSQL, run[0], run[len(run)-1], stmt.Int64s(run)); err != nil {
			return err
		}
	}
	return nil
}
