package commands

import (
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// eraseEventSearch finds the events related to a batch of messages to erase. That may read most of the log, so it runs
// outside any transaction. Each erasurePage then rereads these events, and searches only newer ones.
type eraseEventSearch struct {
	eraseReader
	searchedTo  domain.Position // the search has covered all events up to this position
	windows     []logWindow
	isLastBatch bool // this is the last batch

	// Messages still to erase. Corrections, forked copies and snapshots come before their originals, because a retry can
	// find them only through those.
	remainingMessageIDs []domain.MessageID
	hasPayload          map[domain.MessageID]bool // messages that still have their payloads
	messageCountByKey   map[erasure.Key]int       // number of messages to erase per key

	snapshots            []domain.MessageID // the messages that were found as snapshots of others
	searchedForSnapshots map[domain.MessageID]bool

	publishAndCopyEvents, relatedEvents []wire.Event // publish and copy events, and other related events; without their data
	eventsNamingProducers               []wire.Event // events that name the messages' producers; the first transaction pseudonymizes them all
}

// logWindow is a range of positions whose partitions one statement may lock.
type logWindow struct{ Low, High domain.Position }

const (
	logPartitionEndsSQL = `-- commands.logPartitionEnds
select upper(p) from unnest(leat_core.parts()) p`

	settledPositionSQL = `-- commands.settledPosition
select leat_core.settled_position()`

	partitionsPerWindow = 16
)

// logWindows splits the log into position ranges, each with few enough partitions for one statement to lock.
func logWindows(ctx context.Context, db stmt.Querier) ([]logWindow, error) {
	rows, _ := db.Query(ctx, logPartitionEndsSQL)
	ends, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	windows := []logWindow{{1, math.MaxInt64}}
	for i := partitionsPerWindow; i < len(ends); i += partitionsPerWindow {
		windows[len(windows)-1].High = ends[i-1]
		windows = append(windows, logWindow{ends[i-1], math.MaxInt64})
	}
	return windows, eventstore.FromPg(err)
}

// findRelatedEvents finds the events related to a batch of messages. With the last batch, the erasure also removes any other data
// that matches the selection.
func (j *eraseJob) findRelatedEvents(ctx context.Context, origins []domain.MessageID, last bool) (s *eraseEventSearch, err error) {
	s = &eraseEventSearch{eraseReader: j.newReader(j.env.Pool, last), isLastBatch: last, hasPayload: map[domain.MessageID]bool{}, messageCountByKey: map[erasure.Key]int{}}
	s.searchedForSnapshots = map[domain.MessageID]bool{}
	if err := stmt.QueryRow(ctx, s.db, settledPositionSQL, nil, &s.searchedTo); err != nil {
		return nil, err
	}
	if s.windows, err = logWindows(ctx, s.db); err != nil {
		return nil, err
	}
	return s, s.searchWithRelatives(ctx, s.subject.Add(origins...))
}

// searchWithRelatives searches the log for the newly added messages, and for their corrections, forks and snapshots.
func (s *eraseEventSearch) searchWithRelatives(ctx context.Context, added []domain.MessageID) error {
	for {
		s.remainingMessageIDs = slices.Concat(added, s.remainingMessageIDs)
		if err := s.search(ctx, added); err != nil {
			return eventstore.FromPg(err)
		}
		relatives, err := s.correctionsAndForks(ctx)
		if err != nil {
			return err
		}
		snapshots, err := s.findSnapshots(ctx)
		if err != nil {
			return err
		}
		if added = s.subject.Add(slices.Concat(snapshots, relatives)...); added == nil {
			break
		}
	}
	// The selection may have matched a snapshot too, after its event.
	s.snapshots = union(s.snapshots, nil)
	s.remainingMessageIDs = slices.Concat(s.snapshots, slices.DeleteFunc(s.remainingMessageIDs, func(id domain.MessageID) bool {
		_, isSnapshot := slices.BinarySearch(s.snapshots, id)
		return isSnapshot
	}))
	clear(s.messageCountByKey)
	for _, m := range s.subject.Messages() {
		s.messageCountByKey[erasure.Key{Channel: m.Channel, Name: m.Key}]++
	}
	return nil
}

// search finds the publish and copy events of the added messages, and the other related events of all messages.
func (s *eraseEventSearch) search(ctx context.Context, added []domain.MessageID) error {
	keep := func(list *[]wire.Event) eventVisitor {
		return func(e *eventToErase) {
			s.addEventToSubject(e)
			*list = append(*list, wire.Event{
				Position: e.Position, At: e.At, Kind: e.Kind, Channel: e.Channel, RoutingKey: e.RoutingKey,
				Messages: e.Messages, Ranges: e.Ranges, Origins: e.Origins,
			})
			if e.hasPayload {
				s.hasPayload[domain.MessageID(e.Position)] = true
			}
		}
	}
	for _, w := range s.windows {
		if err := s.readPublishesAndCopies(ctx, keep(&s.publishAndCopyEvents), added, w); err != nil {
			return err
		}
	}
	s.relatedEvents = nil
	s.eventsNamingProducers = nil
	if err := s.findProducers(ctx, keep(&s.relatedEvents)); err != nil {
		return err
	}
	read := s.relatedEventsReader()
	for _, w := range s.windows {
		if err := read(ctx, keep(&s.relatedEvents), w); err != nil {
			return err
		}
		if key := s.selectedKey(); key != nil {
			if err := s.readEvents(ctx, keep(&s.relatedEvents), `leat_core.deliveries_with_key($1, $2, $3, $4)`, key, s.job.channelIDs, w.Low, w.High); err != nil {
				return err
			}
		}
		if err := s.job.reportProgress(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Retention can keep a message but drop the events that identify its producer. These queries find the affected streams,
// and list their producers from the catalog snapshots, since any of them may have appended the message.
const (
	streamsPredatingLogSQL = `-- commands.streamsPredatingLog
select array_agg(distinct m.channel) from unnest($1::bigint[], $2::integer[]) m (id, channel), leat.log_begin b where m.id < b.first_position`

	snapshotProducersSQL = `-- commands.snapshotProducers
select r.state ->> 'channel_id', r.state
from leat_core.events_in($2, $3) s, jsonb_array_elements(s.data -> 'rows') r (state)
where s.kind = 'catalog.snapshot' and leat_core.is_rare(s.kind, s.data) and s.data ->> 'table' = 'stream_producers'
  and (r.state ->> 'channel_id')::integer = any ($1)`
)

// findProducers identifies the producers that appended the messages being erased through the Durable Streams protocol.
func (s *eraseEventSearch) findProducers(ctx context.Context, visit eventVisitor) error {
	var (
		ids           []domain.MessageID
		streams, kept []domain.ChannelID
	)
	origins := s.subject.Origins()
	for _, m := range s.subject.Messages() {
		if _, published := slices.BinarySearch(origins, m.ID); published && m.Offset >= 0 {
			ids = append(ids, m.ID)
			streams = append(streams, parseChannelID(m.Channel))
		}
	}
	if err := stmt.QueryRow(ctx, s.db, streamsPredatingLogSQL, []any{ids, streams}, &kept); err != nil {
		return err
	}
	blame := func(e *wire.Event) {
		s.subject.Blame(e)
		s.eventsNamingProducers = append(s.eventsNamingProducers, wire.Event{Channel: e.Channel, Data: slices.Clone(e.Data)})
	}
	for i, w := range s.windows {
		if kept != nil {
			var e wire.Event
			rows, _ := s.db.Query(ctx, snapshotProducersSQL, pgx.QueryExecModeCacheDescribe, kept, w.Low, w.High)
			if _, err := pgx.ForEachRow(rows, []any{&e.Channel, (*[]byte)(&e.Data)}, func() error { blame(&e); return nil }); err != nil {
				return err
			}
		}
		low, _ := slices.BinarySearch(ids, domain.MessageID(w.Low))
		high, _ := slices.BinarySearch(ids, domain.MessageID(w.High))
		if low == high {
			continue
		}
		next := s.windows[min(i+1, len(s.windows)-1)] // a publish's events may spill into the next range of the log
		err := s.readEvents(ctx, func(e *eventToErase) { blame(&e.Event); visit(e) }, `leat_core.producers_of($1, $2, $3)`, ids[low:high], w.Low, next.High)
		if err != nil {
			return err
		}
	}
	return nil
}

// nextPageLength returns how many messages the next transaction erases, at most size. They must all lie in one range of log
// partitions (a logWindow), to limit the number of locks.
func (s *eraseEventSearch) nextPageLength(size int) (n int) {
	if len(s.remainingMessageIDs) == 0 {
		return 0
	}
	w := s.windows[slices.IndexFunc(s.windows, func(w logWindow) bool { return domain.Position(s.remainingMessageIDs[0]) < w.High })]
	for n < min(size, len(s.remainingMessageIDs)) && domain.Position(s.remainingMessageIDs[n]) >= w.Low && domain.Position(s.remainingMessageIDs[n]) < w.High {
		n++
	}
	return n
}
