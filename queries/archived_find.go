package queries

import (
	"context"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// channelNames lists the channels. Without a database it numbers them itself, because archived events have no channel
// IDs.
func (a *archivedLog) channelNames(ctx context.Context) (channels []ChannelName, err error) {
	if a.liveTail != nil {
		return a.liveTail.live.channelNames(ctx)
	}
	names, err := a.archive.ChannelNames()
	for i, name := range names {
		channels = append(channels, ChannelName{eventstore.ChannelID(i + 1), name})
	}
	return channels, err
}

func (a *archivedLog) searchablePositions(ctx context.Context, f *EventsFilter) (positionRange, error) {
	return a.positionsFrom(ctx, a.archive.First, f)
}

// positionsFrom returns the positions that a filter covers, given that the wanted events are archived from begin on.
func (a *archivedLog) positionsFrom(ctx context.Context, begin eventstore.Position, f *EventsFilter) (all positionRange, err error) {
	if f.From > a.end+1 {
		return all, eventstore.NewError(eventstore.PositionAhead, "The archive has not reached this position: its last position is %d.", a.end)
	}
	if f.startsBeforeLog(begin, 0) {
		return all, a.checkRetained(ctx, 0)
	}
	if all = (positionRange{max(f.From, begin), a.end}); f.To > 0 {
		all.high = min(all.high, f.To)
	}
	if !f.Since.IsZero() {
		if all.low, err = a.archive.FirstSince(f.Since.Add(-eventstore.ClockSlack), all.low, all.high); err != nil {
			return all, err
		}
	}
	if !f.Until.IsZero() {
		end, err := a.archive.FirstSince(f.Until.Add(eventstore.ClockSlack), all.low, all.high)
		return positionRange{all.low, end - 1}, err
	}
	return all, nil
}

func (a *archivedLog) findHits(ctx context.Context, f *FindFilter, all positionRange, limit int) (hits []searchHit, low eventstore.Position, err error) {
	m, err := a.newSearchMatcher(ctx, f)
	if err != nil {
		return nil, 0, err
	}
	low, err = a.archive.LastArrivals(m.channels, f.RoutingKey, all.low, all.high, maxFindEvents, func(e *wire.Event) (bool, error) {
		more, err := m.hits(ctx, fromWire(e))
		hits = append(hits, more...)
		hits = hits[max(0, len(hits)-limit):]
		return true, err
	})
	slices.Reverse(hits)
	return hits, low, err
}

// archiveSearchMatcher evaluates a search filter on archived events, with the same conditions that findSQL applies to the live log.
type archiveSearchMatcher struct {
	*FindFilter
	log         *archivedLog
	searchTerms searchTerms
	channels    []string // nil: all
}

func (a *archivedLog) newSearchMatcher(ctx context.Context, f *FindFilter) (*archiveSearchMatcher, error) {
	m := &archiveSearchMatcher{FindFilter: f, log: a, searchTerms: parseSearchTerms(f.Text)}
	if f.Channels == nil {
		return m, nil
	}
	all, err := a.channelNames(ctx)
	wanted := slices.Sorted(slices.Values(f.Channels))
	m.channels = []string{}
	for _, c := range all {
		if _, found := slices.BinarySearch(wanted, c.ID); found {
			m.channels = append(m.channels, c.Name)
		}
	}
	return m, err
}

// hits returns the messages in an event that match the search, in ID order. The caller has already filtered by channel.
func (m *archiveSearchMatcher) hits(ctx context.Context, e *Event) (hits []searchHit, err error) {
	if !m.Since.IsZero() && e.At.Before(m.Since) || !m.Until.IsZero() && !e.At.Before(m.Until) {
		return nil, nil
	}
	d := arrivalDataOf(e)
	for _, b := range creationsOf(e, &d) {
		if m.RoutingKey != nil && b.RoutingKey != *m.RoutingKey || m.log.liveTail.isErased(b.Origin) {
			continue
		}
		origin, headers, dedupID := e, e.Headers, d.DedupID
		if e.Kind == eventstore.MessageCopied {
			if origin, err = m.log.event(ctx, eventstore.Position(b.Origin)); err != nil {
				return nil, err
			}
			if origin == nil {
				continue
			}
			if headers = mergeObjects(origin.Headers, e.Headers); m.channels == nil || slices.Contains(m.channels, origin.Channel) {
				dedupID = arrivalDataOf(origin).DedupID
			}
		}
		if m.DedupID != "" && (dedupID == nil || *dedupID != m.DedupID) || !m.Content.matchesHeaders(headers) || !m.Content.matchesPayload(origin.Payload) {
			continue
		}
		h := searchHit{position: e.Position, id: b.ID}
		if len(m.searchTerms) > 0 {
			h.searchableMetadata = searchableMetadata(&b, dedupID, headers)
		}
		if m.searchTerms.allOccurIn(h.searchableMetadata, origin.Payload) && !m.alreadyReturned(h) {
			hits = append(hits, h)
		}
	}
	slices.SortFunc(hits, compareHits)
	return hits, nil
}

func compareHits(a, b searchHit) int {
	if a.position != b.position {
		return int(a.position - b.position)
	}
	return int(a.id - b.id)
}

// searchableMetadata is the Go equivalent of searchableMetadataSQL: it builds the searchable metadata of a message.
func searchableMetadata(b *messageCreation, dedupID *string, headers []byte) []byte {
	lines := []string{b.ID.String(), b.Channel, b.RoutingKey}
	if dedupID != nil {
		lines = append(lines, *dedupID)
	}
	return append([]byte(strings.Join(lines, "\n")+"\n"), headers...)
}

func (c *Content) matchesHeaders(headers []byte) bool {
	for name, want := range c.Headers {
		text, found := textAt(headers, name)
		if !found {
			text, found = textAt(headers, strings.Split(name, ".")...)
		}
		if !found || text != want {
			return false
		}
	}
	return true
}
