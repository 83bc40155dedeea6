package search

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/trace"
)

// endingKind returns the kind of event that leaves a message in a state, if that is one in which it has ended.
func endingKind(s record.State) (kind domain.Kind, ok bool) {
	if s == record.Dead {
		return eventstore.MessageDeadLettered, true
	}
	kind = domain.Kind("message." + s)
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
func foundMessage(ctx context.Context, page *history.Page, f *FindFilter, id domain.MessageID) (record.Message, error) {
	if !f.Full && f.Ended == "" {
		return trace.ReplayMessage(ctx, page, id, nil, nil)
	}
	var events []record.Event
	if f.Full {
		events = make([]record.Event, 0, 3) // most messages arrive, are delivered and are acked
	}
	var last record.Event   // the last one that changed the state
	var death *record.Event // the one before that, if it dead-lettered the message
	m, err := trace.ReplayMessage(ctx, page, id, nil, func(e record.Event) {
		e = record.OwnPartOf(e)
		if f.Full {
			events = append(events, e)
		}
		if _, moves := record.Transitions[e.Kind]; moves {
			death = nil
			if last.Kind == eventstore.MessageDeadLettered {
				death = new(last)
			}
			last = e
		}
	})
	m.History = events
	if _, ended := endingKind(m.State); ended {
		m.End = &last
		if death != nil && m.State != record.Dead {
			m.DiedAt = &death.At
			m.Reason, m.Detail, m.ErrorClass = record.FailureOf(death.Data)
		} else if m.State == record.Discarded {
			_, m.Detail, m.ErrorClass = record.FailureOf(last.Data)
		}
	}
	return m, err
}

func liveEndings(ctx context.Context, db *history.Database, f *FindFilter, all history.Range, limit int) (hits []searchHit, low domain.Position, err error) {
	kind, _ := endingKind(f.Ended)
	kinds := []domain.Kind{kind}
	part, events, err := denseListing(ctx, db, f, kinds, all, limit)
	if err == nil && events == 0 {
		part, err = nextWindow(ctx, db, f, all)
		events = maxFindCandidates
	}
	if err != nil {
		return nil, 0, err
	}
	l, err := listMessages(ctx, db, f, kinds, part, events, limit)
	return l.hits, l.low, err
}

func archivedEndings(ctx context.Context, a *history.Archive, f *FindFilter, all history.Range, limit int) (hits []searchHit, low domain.Position, err error) {
	m, err := newSearchMatcher(ctx, a, f)
	if err != nil {
		return nil, 0, err
	}
	kind, _ := endingKind(f.Ended)
	endings := history.EventsFilter{Since: f.Since, Until: f.Until, Kinds: []domain.Kind{kind}}
	q := &archive.Query{Since: f.Since, Until: f.Until, Kinds: endings.Kinds, Channels: m.channels}
	step, err := a.Files.Step(q, all.Low, all.High, true, maxFindEvents)
	if err != nil {
		return nil, 0, err
	}
	low = step.Low
	_, err = step.Each(true, func(w *wire.Event) (bool, error) {
		if e := record.FromWire(w); history.FilterMatches(&endings, e) && m.searchesChannel(e.Channel) {
			hits = f.appendListed(hits, e.Position, e.MessageIDs, e.MessageRanges)
		}
		if len(hits) < limit {
			return true, nil
		}
		low = w.Position
		return false, nil
	})
	return hits, low, err
}
