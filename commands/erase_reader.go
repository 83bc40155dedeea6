package commands

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// eraseReader feeds events from the log to an erasure.Subject.
type eraseReader struct {
	job       *eraseJob
	db        stmt.Querier
	selection erasure.Selection // set only for the last batch: until then, other messages still use the selected key
	subject   *erasure.Subject
}

func (j *eraseJob) newReader(db stmt.Querier, last bool) eraseReader {
	r := eraseReader{job: j, db: db}
	if last {
		r.selection = j.selection
	}
	r.subject = erasure.NewSubject(r.selection)
	for _, residue := range j.residues {
		r.subject.AddResidue(residue)
	}
	return r
}

// selectedKey returns the routing key of which all messages are erased, or nil.
func (r *eraseReader) selectedKey() *string {
	if key := r.selection.RoutingKey; key != nil && *key != "" && r.selection.Headers == nil {
		return key
	}
	return nil
}

// messageAndChannelIDs returns the IDs of the messages being erased and of their copies, and the channels that they belong to.
// dropped lists those that are no longer in the log. If there are any, channels is nil, because their channels are
// unknown.
func (r *eraseReader) messageAndChannelIDs() (ids []domain.MessageID, channels []domain.ChannelID, dropped []domain.MessageID) {
	channels = []domain.ChannelID{}
	for _, m := range r.subject.Messages() {
		ids = append(ids, m.ID)
		channels = append(channels, parseChannelID(m.Channel))
	}
	dropped = slices.DeleteFunc(r.subject.Origins(), func(id domain.MessageID) bool {
		_, found := slices.BinarySearch(ids, id)
		return found
	})
	if len(dropped)+len(r.job.residues) > 0 {
		return slices.Concat(ids, dropped), nil, dropped
	}
	slices.Sort(channels)
	return ids, slices.Compact(channels), nil
}

// eventToErase is an event as an erasure reads it: with the channel's ID in place of its name, and without large,
// irrelevant fields.
type eventToErase struct {
	wire.Event
	hasUnsaltedHash bool // an older release sealed the event with an unsalted hash
	hasPayload      bool // the event still has its payload
}

type eventVisitor func(*eventToErase)

func (r *eraseReader) addEventToSubject(e *eventToErase) {
	r.subject.Learn(&e.Event, e.hasUnsaltedHash)
}

// eventsToEraseSQL builds a query for the events at the positions that the given subquery returns. For a copy event
// with headers, the last column lists the original messages that are already erased.
func eventsToEraseSQL(positions string) string {
	return `-- commands.eventsToErase
select e.position, e.at, e.kind::text, coalesce(e.channel_id::text, ''), e.stream_offset, e.routing_key, coalesce(e.content_type, ''),
       case when e.kind = 'message.published' then jsonb_build_object('leat-schedule', e.headers -> 'leat-schedule') else e.headers end,
       coalesce(e.message_ids, array[e.position]),
       array(select unnest(array[lower(r), upper(r) - 1]) from unnest(e.message_ranges) r),
       e.origin_ids,
       case when e.kind = 'log.dropped' then e.data - '{kept,forgotten,streams,spentVersions}'::text[]
            when e.kind = 'config.applied' then e.data #- '{configuration,channels}' #- '{configuration,links}'
            else e.data end,
       leat_core.has_unsalted_digest(e.position), e.payload is not null,
       case when e.headers is not null then array(
           select p.position from leat_core.closed_events(e.origin_ids) p where p.position is not null and p.payload is null) end
from leat_core.closed_events(array(select distinct f.position from ` + positions + ` f (position) order by 1)) e
where e.position is not null`
}

func (r *eraseReader) readEvents(ctx context.Context, visit eventVisitor, positions string, args ...any) error {
	var (
		e            eventToErase
		ends, erased []domain.MessageID
	)
	rows, _ := r.db.Query(ctx, eventsToEraseSQL(positions), args...)
	_, err := pgx.ForEachRow(rows, []any{
		&e.Position, &e.At, &e.Kind, &e.Channel, &e.Offset, &e.RoutingKey, &e.ContentType, (*[]byte)(&e.Headers),
		&e.Messages, &ends, &e.Origins, (*[]byte)(&e.Data), &e.hasUnsaltedHash, &e.hasPayload, &erased,
	}, func() error {
		for pair := range slices.Chunk(ends, 2) {
			e.Ranges = append(e.Ranges, [2]domain.MessageID(pair))
		}
		r.subject.ErasedBefore(erased...)
		visit(&e)
		e = eventToErase{} // do not reuse the slices, which visit may retain
		return nil
	})
	return err
}

func (r *eraseReader) readPublishesAndCopies(ctx context.Context, visit eventVisitor, origins []domain.MessageID, w logWindow) error {
	if len(origins) == 0 || domain.Position(slices.Min(origins)) >= w.High {
		return nil
	}
	return r.readEvents(ctx, visit, `leat_core.arrivals_of($1, $2, $3)`, origins, w.Low, w.High)
}

// relatedEventsReader returns a function that reads the events that may contain data from the messages found so far.
func (r *eraseReader) relatedEventsReader() func(context.Context, eventVisitor, logWindow) error {
	ids, channels, _ := r.messageAndChannelIDs()
	_, keys := keyColumns(slices.Collect(maps.Keys(r.subject.Keys())))
	if key := r.selectedKey(); key != nil {
		keys = append(keys, *key)
	}
	_, producers := keyColumns(r.subject.Producers())
	return func(ctx context.Context, visit eventVisitor, w logWindow) error {
		var deliveries []domain.Position
		err := r.readEvents(ctx, func(e *eventToErase) {
			visit(e)
			if isDelivery(&e.Event) {
				deliveries = append(deliveries, e.Position)
			}
		}, `leat_core.echoes_of($1, $2, $3, $4, $5, $6)`, ids, channels, keys, producers, w.Low, w.High)
		if err != nil || deliveries == nil {
			return err
		}
		return r.readEvents(ctx, visit, `leat_core.rest_of_claims($1)`, deliveries)
	}
}

func isDelivery(e *wire.Event) bool { return e.Kind == string(eventstore.MessageDelivered) }

const forkedCopiesSQL = `-- commands.forkedCopies
select array(select leat_core.fork_relatives($1, $2))`

// correctionsAndForks returns the messages that share most of their data with those being erased: corrected versions of dead
// letters, their originals, and the partial copies made when a stream is forked in the middle of a message.
func (r *eraseReader) correctionsAndForks(ctx context.Context) (parts []domain.MessageID, err error) {
	var (
		streams []domain.ChannelID
		offsets []int64
	)
	for _, m := range r.subject.Messages() {
		if m.Offset >= 0 {
			streams = append(streams, parseChannelID(m.Channel))
			offsets = append(offsets, m.Offset)
		}
	}
	if streams != nil {
		err = stmt.QueryRow(ctx, r.db, forkedCopiesSQL, []any{streams, offsets}, &parts)
	}
	return append(parts, r.subject.Relatives()...), err
}
