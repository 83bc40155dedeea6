package search

import (
	"context"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

func archivedHits(ctx context.Context, a *history.Archive, f *FindFilter, all history.Range, limit int) (hits []searchHit, low domain.Position, err error) {
	m, err := newSearchMatcher(ctx, a, f)
	if err != nil {
		return nil, 0, err
	}
	if !f.All {
		return m.lastHits(ctx, all, maxFindEvents, limit)
	}
	// Every message is a hit, so the end of the window probably has enough. Each page would otherwise decode all of it.
	if all.Low, err = a.Files.Window(m.channels, all.Low, all.High, maxFindEvents); err != nil {
		return nil, 0, err
	}
	for !all.Empty() && len(hits) < limit {
		more, from, err := m.lastHits(ctx, all, int64(limit), limit-len(hits))
		if err != nil {
			return nil, 0, err
		}
		hits = append(hits, more...)
		all.High = from - 1
	}
	return hits, all.Low, nil
}

// lastHits searches roughly so many events at the end of a range, and returns the newest hits and the lowest position searched.
func (m *archiveSearchMatcher) lastHits(ctx context.Context, all history.Range, events int64, limit int) (hits []searchHit, low domain.Position, err error) {
	low, err = m.log.Files.LastArrivals(m.channels, m.RoutingKey, all.Low, all.High, events, func(e *wire.Event) (bool, error) {
		more, err := m.hits(ctx, record.FromWire(e))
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
	log         *history.Archive
	searchTerms searchTerms
	channels    []string // nil: all
}

func newSearchMatcher(ctx context.Context, a *history.Archive, f *FindFilter) (*archiveSearchMatcher, error) {
	m := &archiveSearchMatcher{FindFilter: f, log: a, searchTerms: parseSearchTerms(f.Text)}
	if f.Channels == nil {
		return m, nil
	}
	all, err := a.ChannelNames(ctx)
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
func (m *archiveSearchMatcher) hits(ctx context.Context, e *record.Event) (hits []searchHit, err error) {
	if !m.Since.IsZero() && e.At.Before(m.Since) || !m.Until.IsZero() && !e.At.Before(m.Until) {
		return nil, nil
	}
	d := record.ArrivalDataOf(e)
	for _, b := range record.CreationsOf(e, &d) {
		if m.RoutingKey != nil && b.RoutingKey != *m.RoutingKey || m.log.IsErased(b.Origin) {
			continue
		}
		origin := e
		headers := e.Headers
		dedupID := d.DedupID
		if e.Kind == eventstore.MessageCopied {
			if origin, err = m.log.Event(ctx, domain.Position(b.Origin)); err != nil {
				return nil, err
			}
			if origin == nil {
				continue
			}
			headers = record.MergeObjects(origin.Headers, e.Headers)
			if m.channels == nil || slices.Contains(m.channels, origin.Channel) {
				dedupID = record.ArrivalDataOf(origin).DedupID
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
func searchableMetadata(b *record.Creation, dedupID *string, headers []byte) []byte {
	lines := []string{b.ID.String(), b.Channel, b.RoutingKey}
	if dedupID != nil {
		lines = append(lines, *dedupID)
	}
	return append([]byte(strings.Join(lines, "\n")+"\n"), headers...)
}
