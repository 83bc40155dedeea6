package search

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// archivedHits searches the newest part of a range. It begins with few events, because those may have enough hits, and the next
// page would decode the rest again.
func archivedHits(ctx context.Context, a *history.Archive, f *FindFilter, all history.Range, limit int) (hits []searchHit, low domain.Position, err error) {
	m, err := newSearchMatcher(ctx, a, f)
	if err != nil {
		return nil, 0, err
	}
	q := m.query()
	for left, full := int64(maxFindEvents), false; left > 0 && !full && !all.Empty() && len(hits) < limit; {
		step, err := a.Files.Step(q, all.Low, all.High, true, min(max(int64(limit), f.archivedEvents), left))
		if err != nil {
			return nil, 0, err
		}
		more, err := m.lastHits(ctx, step, limit-len(hits))
		if err != nil {
			return nil, 0, err
		}
		hits = append(hits, more...)
		f.archivedEvents += step.Events
		left -= step.Events
		full = step.Full
		all.High = step.Low - 1
	}
	f.hidesSteps = f.HidesChannels && f.namesValue()
	if f.hidesSteps && len(hits) > 0 {
		return hits, hits[len(hits)-1].position, nil
	}
	return hits, all.High + 1, nil
}

// lastHits returns the newest hits of a step, the newest first.
func (m *archiveSearchMatcher) lastHits(ctx context.Context, step *archive.Step, limit int) (hits []searchHit, err error) {
	_, err = step.Each(false, func(e *wire.Event) (bool, error) {
		if !m.searchesChannel(e.Channel) {
			return true, nil
		}
		more, err := m.hits(ctx, record.FromWire(e))
		hits = append(hits, more...)
		hits = hits[max(0, len(hits)-limit):]
		return true, err
	})
	slices.Reverse(hits)
	return hits, err
}

// archiveSearchMatcher evaluates a search filter on archived events, with the same conditions that findSQL applies to the live log.
type archiveSearchMatcher struct {
	*FindFilter
	log         *history.Archive
	searchTerms searchTerms
	channels    []string // sorted; nil: all
}

func newSearchMatcher(ctx context.Context, a *history.Archive, f *FindFilter) (*archiveSearchMatcher, error) {
	err := f.nameChannels(ctx, a)
	return &archiveSearchMatcher{FindFilter: f, log: a, searchTerms: parseSearchTerms(f.Text), channels: f.channelNames}, err
}

// nameChannels sets channelNames, once for all steps. An archive alone reads the index of each file that declares a channel for that.
func (f *FindFilter) nameChannels(ctx context.Context, a *history.Archive) error {
	if f.Channels == nil || f.channelNames != nil {
		return nil
	}
	all, err := a.ChannelNames(ctx)
	if err != nil {
		return err
	}
	wanted := slices.Sorted(slices.Values(f.Channels))
	names := []string{}
	for _, c := range all {
		if _, found := slices.BinarySearch(wanted, c.ID); found {
			names = append(names, c.Name)
		}
	}
	slices.Sort(names)
	f.channelNames = slices.Compact(names)
	return nil
}

func (m *archiveSearchMatcher) searchesChannel(name string) bool {
	_, found := slices.BinarySearch(m.channels, name)
	return found || m.channels == nil
}

// query returns what narrows the search.
func (m *archiveSearchMatcher) query() *archive.Query {
	return &archive.Query{
		Arrivals: true, Since: m.Since, Until: m.Until, Channels: m.channels,
		Key: *cmp.Or(m.RoutingKey, new("")), DedupID: m.DedupID, Value: m.IndexedValue,
		Headers: slices.Sorted(maps.Values(m.Content.Headers)), Payload: slices.Sorted(maps.Values(m.Content.Payload)), Words: m.searchTerms,
	}
}

// hits returns the messages in an event that match the search, in ID order. The caller has already filtered by channel.
func (m *archiveSearchMatcher) hits(ctx context.Context, e *record.Event) (hits []searchHit, err error) {
	if !m.Since.IsZero() && e.At.Before(m.Since) || !m.Until.IsZero() && !e.At.Before(m.Until) {
		return nil, nil
	}
	if e.Kind != eventstore.MessagePublished && e.Kind != eventstore.MessageCopied {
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
			if m.searchesChannel(origin.Channel) {
				dedupID = record.ArrivalDataOf(origin).DedupID
			}
		}
		if m.DedupID != "" && (dedupID == nil || *dedupID != m.DedupID) || !m.Content.matchesHeaders(headers) || !m.Content.matchesPayload(origin.Payload) {
			continue
		}
		if v := m.IndexedValue; v != "" && b.RoutingKey != v && *cmp.Or(dedupID, new("")) != v && !hasValue(headers, v) {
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
