package reconcile

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// effectLog supplies the events that a reconciliation needs, from either the live log or an archive. It does not
// interpret them, so both share the same reconciliation logic. An event is valid only until the visit callback returns,
// and may omit fields that reconciliation does not use.
type effectLog interface {
	// arrivals visits, in order, the events that publish or copy messages to the named channels. It reads only a
	// bounded prefix of the range, and returns the last position covered. If content is set, the events include routing
	// keys and headers.
	arrivals(ctx context.Context, channels []string, r history.Range, content bool, visit func(*record.Event)) (last domain.Position, err error)
	// arrivalsAt visits the publish and copy events at the given sorted positions.
	arrivalsAt(ctx context.Context, positions []domain.Position, content bool, visit func(*record.Event)) error
	// causalPairs returns up to limit cause-effect pairs whose cause is one of the sorted ids.
	causalPairs(ctx context.Context, ids []domain.MessageID, limit int) ([]causalPair, error)
	// eachStateChange visits the events that remove, dead-letter, recover or copy the given messages of a channel, which must
	// be sorted by ID. Events may come in any order, and twice. Those after a message's final event may be omitted,
	// except republishes. With deliveries, it also visits those.
	eachStateChange(ctx context.Context, c *channelIncarnation, nodes []*effectNode, deliveries bool, visit func(*record.Event)) error
	// channelOf returns a message's channel. All messages of one channel get the same pointer.
	channelOf(ctx context.Context, m *arrival) (*channelIncarnation, error)
	// streamProgress returns where the replication points of a stream stood at the cutoff, or at an earlier one.
	streamProgress(ctx context.Context, c *channelIncarnation, cutoff domain.Position) (*streamProgress, error)
	// checkUnchanged returns an error if events or cause-effect pairs may have been removed while they were read.
	checkUnchanged(ctx context.Context) error
}

// storageTier is a storage tier (the archive or the live log) with the range of positions that it covers.
type storageTier struct {
	effectLog
	history.Range
}

// causalPair says that a published message names another as its cause.
type causalPair struct{ cause, effect domain.MessageID }

// channelIncarnation is a channel from its declaration to its deletion.
type channelIncarnation struct {
	id                  domain.ChannelID // 0 if the channel exists only in an archive
	name                string
	isExchange, deleted bool
}

// arrival is a message as it came to its channel.
type arrival struct {
	id, parent        domain.MessageID // parent is the message that it copies or corrects, or 0
	origin            domain.MessageID
	correctedOrigin   domain.MessageID // the origin of the dead letter that it corrects, or 0
	recallPosition    domain.Position  // the recall that made this copy, or 0
	position          domain.Position
	atMicros          int64  // Unix microseconds
	channelName       string // archives identify channels by name
	channelID         domain.ChannelID
	offset            domain.Offset // if inStream
	inStream          bool
	hasDedupID        bool
	filterUndecidable bool // the filter cannot be evaluated: the message is erased, or its original's headers have left the log
}

// eachArrival visits the messages that an event brings into its channel, with their routing keys.
func eachArrival(e *record.Event, visit func(m arrival, key string)) {
	m := arrival{position: e.Position, atMicros: e.At.UnixMicro(), channelName: e.Channel, channelID: e.ChannelID, inStream: e.Offset != nil}
	if m.inStream {
		m.offset = *e.Offset
	}
	if e.Kind == eventstore.MessagePublished && len(e.Data) == 0 && e.RoutingKey == nil { // allocation-free fast path for most events
		m.id = domain.MessageID(e.Position)
		m.origin = domain.MessageID(e.Position)
		visit(m, "")
		return
	}
	d := record.ArrivalDataOf(e)
	m.correctedOrigin = d.CorrectedOrigin
	m.hasDedupID = d.DedupID != nil
	for _, b := range record.CreationsOf(e, &d) {
		m.id = b.ID
		m.parent = b.Parent
		m.origin = b.Origin
		m.recallPosition = d.Recall
		if m.inStream {
			m.offset = *b.Offset
		}
		visit(m, b.RoutingKey)
	}
}

// appendDoubling is append, but doubles a full list, so that a long one is copied less often.
func appendDoubling[T any](list []T, item T) []T {
	if len(list) == cap(list) {
		list = slices.Grow(list, max(len(list), 16))
	}
	return append(list, item)
}

// storageTiers returns a reader for each part of the history from a position on, in order. It fails if events are missing.
func (r *reconciler) storageTiers(ctx context.Context, low domain.Position) (tiers []storageTier, err error) {
	all := history.Range{Low: low, High: r.cursor.Seen}
	if err := r.view.CheckComplete(ctx, all); err != nil {
		return nil, err
	}
	var live *liveEffectLog
	err = r.view.ReadAll(all, history.Readers{
		InDatabase: func(db *history.Database, part history.Range) error {
			live, err = newLiveEffectLog(ctx, db, r.bounds, part, r.cursor.Judged)
			tiers = append(tiers, storageTier{live, part})
			return err
		},
		InArchive: func(a *history.Archive, part history.Range) error {
			tiers = slices.Insert(tiers, 0, storageTier{newArchivedEffectLog(a, part, r.cursor.Judged, live), part})
			return nil
		},
	})
	return tiers, err
}

// tierAt returns the storage tier (archive or live log) that covers a position. Positions outside all ranges go to the
// first or last tier.
func (r *reconciler) tierAt(p domain.Position) storageTier {
	if p <= r.tiers[0].High {
		return r.tiers[0]
	}
	return r.tiers[len(r.tiers)-1]
}

// eachArrivalAt visits the publish and copy events at the given log positions, each once.
func (r *reconciler) eachArrivalAt(ctx context.Context, positions []domain.Position, content bool, visit func(*record.Event)) error {
	slices.Sort(positions)
	for positions = slices.Compact(positions); len(positions) > 0; {
		t := r.tierAt(positions[0])
		n := len(positions)
		if positions[0] <= t.High {
			n, _ = slices.BinarySearch(positions, t.High+1)
		}
		if err := t.arrivalsAt(ctx, positions[:n], content, visit); err != nil {
			return err
		}
		positions = positions[n:]
	}
	return nil
}

// readSourceMessages returns the source channel's next matching messages in order, and the last log position searched.
//
// The messages that they caused in the target channel usually follow closely in the log, so the same scan caches the
// target's messages to avoid individual lookups. It skips this if a filter would make most of them irrelevant.
func (r *reconciler) readSourceMessages(ctx context.Context) (messages []arrival, last domain.Position, err error) {
	c := &r.cursor
	last = c.Next - 1
	for n := 0; n < maxWindowsPerPage && last < c.To && len(messages) < maxReconciledPerPage; n++ {
		channels := []string{r.Source}
		if r.messageFilter == nil && len(r.targetArrivals) < 2*maxReconciledPerPage {
			channels = append(channels, r.Target)
		}
		copies := map[domain.Position][]copyAwaitingFilter{} // keyed by the position of their origin
		t := r.tierAt(last + 1)
		last, err = t.arrivals(ctx, channels, history.Range{Low: last + 1, High: min(t.High, c.To)}, r.messageFilter != nil, func(e *record.Event) {
			switch {
			case e.Channel == r.Target:
				r.targetArrivals = appendUnlessCorrection(r.targetArrivals, e)
			case r.inPeriod(e.At):
				messages = r.appendMatching(e, messages, copies)
			}
		})
		if err == nil {
			messages, err = r.appendMatchingCopies(ctx, messages, copies)
		}
		if err != nil {
			return nil, 0, err
		}
	}
	slices.SortFunc(messages, func(a, b arrival) int { return cmp.Or(cmp.Compare(a.position, b.position), cmp.Compare(a.id, b.id)) })
	return messages, last, nil
}

// inPeriod reports whether a time is in the period to check.
func (r *reconciler) inPeriod(at time.Time) bool {
	return (r.Since.IsZero() || !at.Before(r.Since)) && (r.Until.IsZero() || at.Before(r.Until))
}

// appendUnlessCorrection appends the message of a publish event, unless it is a correction (an edited replacement for a dead
// letter). A correction repeats its dead letter's causes, but must be reached only through that dead letter.
func appendUnlessCorrection(list []arrival, e *record.Event) []arrival {
	if e.Kind == eventstore.MessagePublished {
		eachArrival(e, func(m arrival, _ string) {
			if m.parent == 0 {
				list = appendDoubling(list, m)
			}
		})
	}
	return list
}

// appendMatching appends an event's messages that match the filter. Filtering a routed copy needs its original's headers,
// so if there is a filter, copies are collected in the map for appendMatchingCopies to evaluate later.
func (r *reconciler) appendMatching(e *record.Event, messages []arrival, copies map[domain.Position][]copyAwaitingFilter) []arrival {
	var own []byte // the headers that the copies of this event add
	if e.Kind == eventstore.MessageCopied {
		own = slices.Clone(e.Headers)
	}
	eachArrival(e, func(m arrival, key string) {
		switch origin := domain.Position(m.origin); {
		case e.Position == r.cursor.Next && m.id <= r.cursor.After:
		case r.messageFilter != nil && e.Kind == eventstore.MessageCopied:
			copies[origin] = append(copies[origin], copyAwaitingFilter{m, key, own})
		case r.messageFilter == nil || r.messageFilter(key, e.Headers):
			messages = appendDoubling(messages, m)
		case isErased(e):
			m.filterUndecidable = true
			messages = appendDoubling(messages, m)
		}
	})
	return messages
}

// isErased reports whether a published message has lost the key and the headers by which a filter might have selected it.
func isErased(e *record.Event) bool {
	return bytes.Contains(e.Headers, []byte(`"leat-erased"`)) && record.ErasureEventPosition(e) != 0 // the first test is far cheaper
}

// copyAwaitingFilter is a copy that cannot be filtered until the headers of its original are loaded.
type copyAwaitingFilter struct {
	arrival
	key     string
	headers []byte
}

// appendMatchingCopies appends the copies that the filter selects.
func (r *reconciler) appendMatchingCopies(ctx context.Context, messages []arrival, copies map[domain.Position][]copyAwaitingFilter) ([]arrival, error) {
	err := r.eachArrivalAt(ctx, slices.Collect(maps.Keys(copies)), true, func(origin *record.Event) {
		for _, c := range copies[origin.Position] {
			headers := origin.Headers
			if len(c.headers) > 0 {
				headers = record.MergeObjects(headers, c.headers)
			}
			selected := r.messageFilter(c.key, headers)
			c.filterUndecidable = !selected && isErased(origin)
			if selected || c.filterUndecidable {
				messages = append(messages, c.arrival)
			}
		}
		delete(copies, origin.Position)
	})
	for _, orphans := range copies {
		for _, c := range orphans {
			if c.filterUndecidable = r.Match.Pattern == nil; c.filterUndecidable || r.messageFilter(c.key, c.headers) {
				messages = append(messages, c.arrival)
			}
		}
	}
	return messages, err
}
