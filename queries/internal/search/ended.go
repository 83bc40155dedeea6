package search

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
	"leat/queries/internal/trace"
)

// endingKind returns the kind of event that leaves a message in a state, if that is one in which it has ended.
func endingKind(s record.State) (kind eventstore.Kind, ok bool) {
	if s == record.Dead {
		return eventstore.MessageDeadLettered, true
	}
	kind = eventstore.Kind("message." + s)
	move, known := record.Transitions[kind]
	return kind, known && move.State == nil
}

func (f *FindFilter) checkEnding() error {
	if _, ok := endingKind(f.Ended); !ok && f.Ended != "" {
		return request.InvalidField("ended", "must be acked, dead, discarded, expired, purged or redriven")
	}
	if f.DeadLetters && f.Ended != record.Purged && f.Ended != record.Redriven && f.Ended != record.Dead {
		return request.InvalidField("ended", "must be purged, redriven or dead for dead letters")
	}
	return nil
}

// matchesEnding reports whether the message of a hit has ended as the filter says.
func (f *FindFilter) matchesEnding(m *record.Message, h searchHit) bool {
	if f.Ended == "" {
		return true
	}
	if m.State != f.Ended || f.DeadLetters && m.DiedAt == nil {
		return false
	}
	if !f.selectsContent() {
		return m.End.Position == h.position // a message can die more than once
	}
	return !m.End.At.Before(f.endedSince) && (f.Until.IsZero() || m.End.At.Before(f.Until))
}

var omittedBeginnings = spec.Omission{
	Reason: "retention", Detail: "Some messages that ended in this period are left out, because the log has lost their beginning. Its events still list their IDs.",
}

// foundMessage returns a message with as much of its history as a search asks for.
func foundMessage(ctx context.Context, page *history.Page, f *FindFilter, id eventstore.MessageID) (record.Message, error) {
	if !f.Full && f.Ended == "" {
		return trace.ReplayMessage(ctx, page, id, nil, nil)
	}
	var events []record.Event
	var previous, last record.Event // the last two that changed the state
	m, err := trace.ReplayMessage(ctx, page, id, nil, func(e record.Event) {
		e = record.OwnPartOf(e)
		if f.Full {
			events = append(events, e)
		}
		if _, moves := record.Transitions[e.Kind]; moves {
			previous, last = last, e
		}
	})
	m.History = events
	if _, ended := endingKind(m.State); ended {
		m.End = &last
		if previous.Kind == eventstore.MessageDeadLettered && m.State != record.Dead {
			m.DiedAt = &previous.At
			m.Reason, m.Detail, m.ErrorClass = record.FailureOf(previous.Data)
		} else if m.State == record.Discarded {
			_, m.Detail, m.ErrorClass = record.FailureOf(last.Data)
		}
	}
	return m, err
}

// appendEndings appends a hit for each message of an event, the newest first.
func (f *FindFilter) appendEndings(hits []searchHit, e *record.Event) []searchHit {
	ids := slices.Clone(e.MessageIDs)
	for _, r := range e.MessageRanges {
		for id := r.First; id <= r.Last; id++ {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for _, id := range slices.Backward(ids) {
		if h := (searchHit{position: e.Position, id: id}); !f.alreadyReturned(h) {
			hits = append(hits, h)
		}
	}
	return hits
}

const findEndingsSQL = `-- queries.findEndings
select ` + record.EventColumns + `
from leat.events e
join leat.channels c on c.id = e.channel_id
where e.position between $1 and $2
  and e.kind = $3::text::leat.event_kind
  and ($4::timestamptz is null or e.at >= $4)
  and ($5::timestamptz is null or e.at < $5)
  and ($6::integer[] is null or e.channel_id = any ($6))
order by e.position desc
limit $7`

func liveEndings(ctx context.Context, db *history.Database, f *FindFilter, all history.Range, limit int) (hits []searchHit, low eventstore.Position, err error) {
	p, err := nextSearchRange(ctx, db, f, all, limit)
	if err != nil {
		return nil, 0, err
	}
	kind, _ := endingKind(f.Ended)
	events, err := stmt.WithCustomPlan(ctx, db.Pool, record.ScanEvent, findEndingsSQL,
		p.Low, p.High, string(kind), stmt.OptionalTime(f.Since), stmt.OptionalTime(f.Until), stmt.Int32s(f.Channels), maxFindCandidates)
	for i := range events {
		if hits = f.appendEndings(hits, &events[i]); len(hits) >= limit || i+1 == maxFindCandidates {
			return hits, events[i].Position, err
		}
	}
	return hits, p.Low, err
}

func archivedEndings(ctx context.Context, a *history.Archive, f *FindFilter, all history.Range, limit int) (hits []searchHit, low eventstore.Position, err error) {
	m, err := newSearchMatcher(ctx, a, f)
	if err != nil {
		return nil, 0, err
	}
	kind, _ := endingKind(f.Ended)
	endings := history.EventsFilter{Since: f.Since, Until: f.Until, Kinds: []eventstore.Kind{kind}}
	scanned := 0
	low = all.Low
	err = a.Files.Scan(all.Low, all.High, true, f.Since, f.Until, endings.Kinds, "", func(w *wire.Event) (bool, error) {
		if e := record.FromWire(w); history.FilterMatches(&endings, e) && (m.channels == nil || slices.Contains(m.channels, e.Channel)) {
			hits = f.appendEndings(hits, e)
		}
		scanned++
		if scanned < maxFindEvents && len(hits) < limit {
			return true, nil
		}
		low = w.Position
		return false, nil
	})
	return hits, low, err
}
