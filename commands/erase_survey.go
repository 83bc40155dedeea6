package commands

import (
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// eraseSurvey finds the events that concern a batch of messages. That may read most of the log, so it has no transaction.
// The pages read these events again, and search only what is newer.
type eraseSurvey struct {
	eraseReader
	settled eventstore.Position // the survey has seen all events up to here
	windows []logWindow
	last    bool // no further messages follow

	// Still to erase. Relatives come first: after an interruption, they are found again only through the others.
	origins []eventstore.MessageID
	intact  map[eventstore.MessageID]bool // those that have their payloads
	perKey  map[erasure.Key]int           // how many messages a key loses

	arrivals, echoes []wire.Event // without their data
	blamed           []wire.Event // of producers, which the first page renames as a whole
}

// logWindow is a range of positions whose partitions one statement may lock.
type logWindow struct{ Low, High eventstore.Position }

const (
	partsSQL = `-- commands.parts
select upper(p) from unnest(leat_core.parts()) p`

	settledSQL = `-- commands.settled
select leat_core.settled_position()`

	partsOfWindow = 16
)

// logWindows divides all positions into windows.
func logWindows(ctx context.Context, db stmt.Querier) ([]logWindow, error) {
	rows, _ := db.Query(ctx, partsSQL)
	ends, err := pgx.CollectRows(rows, pgx.RowTo[eventstore.Position])
	windows := []logWindow{{1, math.MaxInt64}}
	for i := partsOfWindow; i < len(ends); i += partsOfWindow {
		windows[len(windows)-1].High = ends[i-1]
		windows = append(windows, logWindow{ends[i-1], math.MaxInt64})
	}
	return windows, eventstore.FromPg(err)
}

// survey reads the log for some messages. After the last ones, the erasure also removes what the selection matches elsewhere.
func (j *eraseJob) survey(ctx context.Context, origins []eventstore.MessageID, last bool) (s *eraseSurvey, err error) {
	s = &eraseSurvey{eraseReader: j.newReader(j.env.Pool, last), last: last, intact: map[eventstore.MessageID]bool{}, perKey: map[erasure.Key]int{}}
	if err := stmt.QueryRow(ctx, s.db, settledSQL, nil, &s.settled); err != nil {
		return nil, err
	}
	if s.windows, err = logWindows(ctx, s.db); err != nil {
		return nil, err
	}
	return s, s.cover(ctx, s.subject.Add(origins...))
}

// cover reads the log for messages that were added to the subject, and for their relatives.
func (s *eraseSurvey) cover(ctx context.Context, added []eventstore.MessageID) error {
	for {
		s.origins = slices.Concat(added, s.origins)
		if err := s.search(ctx, added); err != nil {
			return eventstore.FromPg(err)
		}
		relatives, err := s.relatives(ctx)
		if err != nil {
			return err
		}
		if added = s.subject.Add(relatives...); added == nil {
			break
		}
	}
	clear(s.perKey)
	for _, m := range s.subject.Messages() {
		s.perKey[erasure.Key{Channel: m.Channel, Name: m.Key}]++
	}
	return nil
}

// search finds the arrivals of some messages, and the echoes of all.
func (s *eraseSurvey) search(ctx context.Context, added []eventstore.MessageID) error {
	keep := func(list *[]wire.Event) eventVisitor {
		return func(e *erasedEvent) {
			s.learn(e)
			*list = append(*list, wire.Event{
				Position: e.Position, At: e.At, Kind: e.Kind, Channel: e.Channel, RoutingKey: e.RoutingKey,
				Messages: e.Messages, Ranges: e.Ranges, Origins: e.Origins,
			})
			if e.intact {
				s.intact[eventstore.MessageID(e.Position)] = true
			}
		}
	}
	for _, w := range s.windows {
		if err := s.readArrivals(ctx, keep(&s.arrivals), added, w); err != nil {
			return err
		}
	}
	s.echoes, s.blamed = nil, nil
	if err := s.blameProducers(ctx, keep(&s.echoes)); err != nil {
		return err
	}
	read := s.echoReader()
	for _, w := range s.windows {
		if err := read(ctx, keep(&s.echoes), w); err != nil {
			return err
		}
		if key := s.selectedKey(); key != nil {
			if err := s.read(ctx, keep(&s.echoes), `leat_core.deliveries_with_key($1, $2, $3, $4)`, key, s.job.scope, w.Low, w.High); err != nil {
				return err
			}
		}
		if err := s.job.report(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Retention keeps a message without the events of its producer. Then any producer in a snapshot may have been it.
const (
	keptStreamsSQL = `-- commands.keptStreams
select array_agg(distinct m.channel) from unnest($1::bigint[], $2::integer[]) m (id, channel), leat.log_begin b where m.id < b.first_position`

	formerProducersSQL = `-- commands.formerProducers
select r.state ->> 'channel_id', r.state
from leat_core.events_in($2, $3) s, jsonb_array_elements(s.data -> 'rows') r (state)
where s.kind = 'catalog.snapshot' and leat_core.is_rare(s.kind, s.data) and s.data ->> 'table' = 'stream_producers'
  and (r.state ->> 'channel_id')::integer = any ($1)`
)

// blameProducers finds the producers of Durable Streams that have appended the messages.
func (s *eraseSurvey) blameProducers(ctx context.Context, visit eventVisitor) error {
	var (
		ids           []eventstore.MessageID
		streams, kept []eventstore.ChannelID
	)
	origins := s.subject.Origins()
	for _, m := range s.subject.Messages() {
		if _, published := slices.BinarySearch(origins, m.ID); published && m.Offset >= 0 {
			ids, streams = append(ids, m.ID), append(streams, subjectChannel(m.Channel))
		}
	}
	if err := stmt.QueryRow(ctx, s.db, keptStreamsSQL, []any{ids, streams}, &kept); err != nil {
		return err
	}
	blame := func(e *wire.Event) {
		s.subject.Blame(e)
		s.blamed = append(s.blamed, wire.Event{Channel: e.Channel, Data: slices.Clone(e.Data)})
	}
	for i, w := range s.windows {
		if kept != nil {
			var e wire.Event
			rows, _ := s.db.Query(ctx, formerProducersSQL, pgx.QueryExecModeCacheDescribe, kept, w.Low, w.High)
			if _, err := pgx.ForEachRow(rows, []any{&e.Channel, (*[]byte)(&e.Data)}, func() error { blame(&e); return nil }); err != nil {
				return err
			}
		}
		low, _ := slices.BinarySearch(ids, eventstore.MessageID(w.Low))
		high, _ := slices.BinarySearch(ids, eventstore.MessageID(w.High))
		if low == high {
			continue
		}
		next := s.windows[min(i+1, len(s.windows)-1)] // a request may reach into it
		err := s.read(ctx, func(e *erasedEvent) { blame(&e.Event); visit(e) }, `leat_core.producers_of($1, $2, $3)`, ids[low:high], w.Low, next.High)
		if err != nil {
			return err
		}
	}
	return nil
}

// pageOf returns how many of the next messages a page of some size takes. They lie in one window, which bounds its locks.
func (s *eraseSurvey) pageOf(size int) (n int) {
	if len(s.origins) == 0 {
		return 0
	}
	w := s.windows[slices.IndexFunc(s.windows, func(w logWindow) bool { return eventstore.Position(s.origins[0]) < w.High })]
	for n < min(size, len(s.origins)) && eventstore.Position(s.origins[n]) >= w.Low && eventstore.Position(s.origins[n]) < w.High {
		n++
	}
	return n
}
