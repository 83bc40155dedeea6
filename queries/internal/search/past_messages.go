package search

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// PastFilter selects a channel's past messages, as a republish does. Unset fields match everything.
type PastFilter struct {
	Channel              string             // if the name was reused, the most recent channel that had it
	From, To             domain.Position    // positions of the messages' events, both inclusive
	FromOffset, ToOffset *domain.Offset     // stream offsets, both inclusive
	Since, Until         time.Time          // Since is inclusive, Until is exclusive
	Pattern              eventstore.Pattern // routing key pattern
}

// PastMessage is a message as it came into its channel, but with the due time to which it was last rescheduled. It has no
// payload if it is gone.
type PastMessage struct {
	record.Message
	Position domain.Position // position of the message's event
	Gone     bool            // it was erased, or its origin is older than the archive
}

// PastMessages visits the archived messages of a channel in order, and returns the range of positions read.
func PastMessages(ctx context.Context, log *history.Log, f PastFilter, visit func(*PastMessage) error) (from, to domain.Position, err error) {
	var last searchHit
	err = log.ReadWholeArchive(ctx, func(a *history.Archive) error {
		all, err := rangeForPastFilter(a, &f)
		if err != nil {
			return err
		}
		if to == 0 {
			from, to = all.Low, all.High
		}
		dueTimes, err := rescheduled(a, f.Channel, max(from, last.position))
		if err != nil {
			return err
		}
		return a.Files.Arrivals([]string{f.Channel}, max(from, last.position), to, func(w *wire.Event) (bool, error) {
			e := record.FromWire(w)
			d := record.ArrivalDataOf(e)
			list := record.CreationsOf(e, &d)
			slices.SortFunc(list, func(a, b record.Creation) int { return cmp.Compare(a.ID, b.ID) })
			for _, b := range list {
				if !f.matches(&b) || e.Position == last.position && b.ID <= last.id {
					continue
				}
				m := PastMessage{Message: record.InitialMessage(&b), Position: e.Position}
				if _, err := a.FillContent(ctx, &b, &m.Message); err != nil && !errors.Is(err, &domain.Error{Code: domain.EventsGone}) &&
					!errors.Is(err, &domain.Error{Code: domain.MessageNotFound}) { // the origin is in a skipped file, or in a gap of the log
					return false, err
				}
				m.Gone = m.Payload == nil
				m.DueAt = cmp.Or(dueTimes[b.ID], m.DueAt)
				last = searchHit{position: e.Position, id: b.ID}
				if err := visit(&m); err != nil {
					return false, err
				}
			}
			return true, nil
		})
	})
	return from, to, stmt.Wrap(err, "read the messages of %s", f.Channel)
}

// rescheduled returns the last due time of each message of a queue that was rescheduled from a position on. Like
// leat_core.rescheduled, it leaves out snoozes and the ends of backoffs, whose events have data.
func rescheduled(a *history.Archive, queue string, from domain.Position) (map[domain.MessageID]*time.Time, error) {
	dueTimes := map[domain.MessageID]*time.Time{}
	if c, err := a.Files.Channel(queue, a.End); err != nil || c.Kind != spec.Queue && c.Kind != "" {
		return nil, err
	}
	altered := &archive.Query{Kinds: []domain.Kind{eventstore.MessageAltered}}
	return dueTimes, a.Files.Scan(altered, from, a.End, false, func(e *wire.Event) (bool, error) {
		if e.Kind == string(eventstore.MessageAltered) && e.Channel == queue && len(e.Data) == 0 && len(e.Messages) == 1 && e.DueAt != nil {
			dueTimes[e.Messages[0]] = new(*e.DueAt)
		}
		return true, nil
	})
}

func rangeForPastFilter(a *history.Archive, f *PastFilter) (all history.Range, err error) {
	events := history.EventsFilter{From: f.From, To: f.To, Since: f.Since, Until: f.Until}
	if err := history.CheckPeriod(events); err != nil {
		return all, err
	}
	if f.FromOffset != nil && f.ToOffset != nil && *f.ToOffset < *f.FromOffset {
		return all, request.InvalidField("toOffset", "must not be before where the range begins")
	}
	c, err := a.Files.Channel(f.Channel, a.End)
	var names []string
	if err == nil && c.Kind == "" { // the declaration may be in a skipped file
		names, err = a.Files.ChannelNames()
	}
	switch {
	case err != nil:
		return all, err
	case c.Kind == "" && !slices.Contains(names, f.Channel):
		return all, domain.NewError(domain.ChannelNotFound, "The archive has no channel %q.", f.Channel)
	case c.Kind != spec.Stream && c.Kind != "" && (f.FromOffset != nil || f.ToOffset != nil):
		return all, domain.NewError(domain.InvalidField, "Offsets are for streams, which %q is not.", f.Channel)
	case history.NamesEmptyRange(f.From, f.To):
		return history.Range{Low: f.From, High: f.To}, nil
	}
	begin, err := a.Files.Begin(c)
	if err != nil {
		return all, err
	}
	all, err = a.PositionsFrom(begin, &events)
	all.Low = max(all.Low, c.Declared)
	return all.ForResponse(), err
}

func (f *PastFilter) matches(b *record.Creation) bool {
	return (f.Since.IsZero() || !b.At.Before(f.Since)) && (f.Until.IsZero() || b.At.Before(f.Until)) && f.Pattern.Match(b.RoutingKey) &&
		(f.FromOffset == nil || b.Offset != nil && *b.Offset >= *f.FromOffset) && (f.ToOffset == nil || b.Offset != nil && *b.Offset <= *f.ToOffset)
}
