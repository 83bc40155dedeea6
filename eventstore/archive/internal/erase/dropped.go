package erase

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// planArchiveOnlyEdits adds to x the erasure edits for events that exist only in the archive (positions <= drop.To), which an
// erasure in the log cannot see. The edits remove data related to the messages in ids, and other data that matches the
// selection. r may be nil. Otherwise the search follows and extends its residues, and sets its damage.
func (w *Session) planArchiveOnlyEdits(
	ctx context.Context, drop writer.Drop, x *erasures, ids []domain.MessageID, selection erasure.Selection, r *Request,
) (left Leftovers, err error) {
	dropped := drop.To
	if len(w.Manifest.Files) == 0 || dropped < w.Manifest.Files[0].From {
		return left, nil
	}
	s := &relatedSearch{recordedErasures: x, selection: selection, ids: ids, blocks: map[lookup.Fragment]bool{}}
	if r != nil {
		s.residues = r.Residues
	}
	searchedTo := w.Manifest.Last()
	damage, err := w.ReadIntact(ctx, s.run)
	if err != nil {
		return left, err
	}
	w.unerasedDamagedFiles.Add(damage)
	if r != nil {
		all := map[erasure.Residue]bool{}
		for _, residue := range append(s.Residues(math.MaxInt64), r.Residues...) {
			all[residue] = true
		}
		r.damageErr = errors.Join(r.damageErr, damage)
		r.Residues = slices.Collect(maps.Keys(all))
	}
	plan := s.Plan(nil)
	x.add(plan.Edits, dropped)
	left.Sealed = plan.Sealed
	// If no later event needs an edit, the log has nothing left of these messages but the lanes of their keys. A drop
	// repeats some state of the dropped events in new ones, so that holds only if the archive has those too.
	later := max(dropped, drop.Event) >= searchedTo || slices.ContainsFunc(plan.Edits, func(d erasure.Edit) bool { return slices.Max(d.Events) > dropped })
	left.residues = slices.DeleteFunc(s.Residues(dropped), func(r erasure.Residue) bool { return !later && r.Kind != "key" })
	for _, m := range s.Messages() {
		if domain.Position(m.ID) > dropped {
			break
		}
		if x.erasedEventByMessage[m.ID] == 0 {
			left.Copies = append(left.Copies, m.ID)
		}
	}
	return left, nil
}

// relatedSearch searches an archive for data related to the messages being erased. It feeds the relevant blocks of events to an
// erasure.Subject, in log order. A finding can make other blocks relevant, including earlier ones, so it repeats until
// no blocks are added. Those blocks can be most of the archive, so later passes keep only the events that concern the erasure.
type relatedSearch struct {
	recordedErasures *erasures
	selection        erasure.Selection
	ids              []domain.MessageID // in ascending order
	residues         []erasure.Residue  // links that an earlier attempt has already erased from the messages
	blocks           map[lookup.Fragment]bool
	keysStillInUse   []erasure.Key
	probedKeys       []string      // sorted
	probe            *filter.Probe // for probedKeys

	// State of the most recent pass.
	*erasure.Subject
	isUnrelated          func(*wire.Event) bool // judges by what the pass before has found
	mayHaveMissed        bool                   // it has left events out, and then found more messages or producers
	erasedAppendTimes    map[string]time.Time   // by stream: the time of its latest append request, if that contained an erased message
	streamsWithProducers map[string]bool        // the streams that have producers
	deliveryTimestamps   []int64                // timestamps of deliveries with an erased key; deliveries leased together share a timestamp
	sharedHeaderOrigins  []domain.MessageID     // origin IDs of copies that share their stored headers with a message being erased
}

func (s *relatedSearch) run(archive *lookup.Snapshot) error {
	for position, edits := range s.recordedErasures.edits { // schedule data that the log has erased must also be erased everywhere else
		if slices.ContainsFunc(edits, func(d *erasure.Edit) bool { return d.Op == erasure.OpData }) {
			if err := lookup.AddBlocks(archive, lookup.Search{Low: position, High: position, May: func(*index.Keys) bool { return true }}, s.blocks); err != nil {
				return err
			}
		}
	}
	first := slices.Min(append(PositionsOf(s.ids), math.MaxInt64))
	arrivals := func(k *index.Keys) bool { return index.HasAny(k.Named, s.ids...) || k.MayDeriveFrom(s.ids) }
	if err := lookup.AddBlocks(archive, lookup.Search{Low: first, High: archive.Last, May: arrivals}, s.blocks); err != nil {
		return err
	}
	s.mayHaveMissed = false
	if err := s.replayBlocks(archive, func(*wire.Event) bool { return false }); err != nil {
		return err
	}
	if err := s.preserveKeysInUse(archive); err != nil {
		return err
	}
	for {
		known := len(s.blocks)
		traces := s.Traces()
		if err := lookup.AddBlocks(archive, lookup.Search{High: archive.Last, May: s.fileFilter(traces)}, s.blocks); err != nil {
			return err
		}
		if err := lookup.AddBlocks(archive, s.searchForKeys(archive, traces.Keys, func(*index.Keys) bool { return true }), s.blocks); err != nil {
			return err
		}
		if len(s.blocks) == known && !s.mayHaveMissed {
			return nil
		}
		if err := s.replayRelated(archive); err != nil {
			return err
		}
	}
}

// replayRelated is like replayBlocks, but leaves out the events that do not concern what the last pass has found.
func (s *relatedSearch) replayRelated(archive *lookup.Snapshot) error {
	findings := func() int { return len(s.Messages()) + len(s.Producers()) }
	before := findings()
	sieve := s.Sieve()
	leftOut := false
	err := s.replayBlocks(archive, func(e *wire.Event) bool {
		unrelated := sieve(e)
		leftOut = leftOut || unrelated
		return unrelated
	})
	s.mayHaveMissed = leftOut && findings() > before
	return err
}

// searchForKeys returns a search for the events with any of some routing keys. Passes usually repeat the keys, and then share a probe.
func (s *relatedSearch) searchForKeys(archive *lookup.Snapshot, keys []string, may func(*index.Keys) bool) lookup.Search {
	if len(keys) == 0 {
		return lookup.Search{May: func(*index.Keys) bool { return false }}
	}
	if keys = slices.Compact(slices.Sorted(slices.Values(keys))); !slices.Equal(keys, s.probedKeys) {
		s.probedKeys = keys
		s.probe = filter.NewProbe(filter.Keys(keys...))
	}
	return lookup.Search{High: archive.Last, May: may}.WithProbe(s.probe)
}

// fileFilter returns a filter for the files and blocks that may be relevant, given what the last pass found. It leaves out the keys.
func (s *relatedSearch) fileFilter(traces erasure.Traces) func(*index.Keys) bool {
	named := slices.Clone(s.sharedHeaderOrigins)
	streams := map[string]bool{}
	for _, m := range s.Messages() {
		named = append(named, m.ID)
		if s.streamsWithProducers[m.Channel] { // matching messages to producers requires all of the stream's messages in order
			streams[m.Channel] = true
		}
	}
	slices.Sort(named)
	slices.Sort(s.deliveryTimestamps)
	traced := index.MayTrace(traces)
	produced := index.ChannelKeys(slices.Collect(maps.Keys(streams)))
	return func(k *index.Keys) bool {
		return index.HasAny(k.Named, named...) || index.HasAny(k.Arrivals, produced...) || index.HasAny(index.Spans{{k.Earliest, k.Latest}}, s.deliveryTimestamps...) || traced(k)
	}
}

// replayBlocks replays the blocks of events selected so far, in log order, into a new erasure.Subject, which collects the data
// to erase.
func (s *relatedSearch) replayBlocks(archive *lookup.Snapshot, isUnrelated func(*wire.Event) bool) error {
	s.isUnrelated = isUnrelated
	s.Subject = erasure.NewSubject(s.selection)
	s.erasedAppendTimes = map[string]time.Time{}
	s.streamsWithProducers = map[string]bool{}
	s.deliveryTimestamps = nil
	s.sharedHeaderOrigins = nil
	s.Add(s.ids...)
	for _, r := range s.residues {
		s.AddResidue(r)
	}
	s.ErasedBefore(s.recordedErasures.ids()...)
	for _, k := range s.keysStillInUse {
		s.Hold(k)
	}
	return lookup.EachIn(archive, s.blocks, s.observeEvent)
}

func (s *relatedSearch) observeEvent(e *wire.Event, limited bool) error {
	switch kind := domain.Kind(e.Kind); kind {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		id := domain.MessageID(e.Position)
		if kind == eventstore.MessagePublished && eventdata.IsErased(e) {
			s.ErasedBefore(id)
		}
		if s.Has(id) {
			s.erasedAppendTimes[e.Channel] = e.At
		} else if !e.At.Equal(s.erasedAppendTimes[e.Channel]) {
			delete(s.erasedAppendTimes, e.Channel)
		}
		if kind == eventstore.MessageCopied && len(e.Headers) > 0 && s.Concerns(e) {
			s.sharedHeaderOrigins = append(s.sharedHeaderOrigins, e.Origins...)
		}
		s.Learn(e, limited)
		return nil
	case eventstore.ProducerAdvanced:
		s.streamsWithProducers[e.Channel] = true
		if _, blamed := s.erasedAppendTimes[e.Channel]; blamed {
			s.Blame(e)
		}
	default:
	}
	before := *e
	changed, err := s.recordedErasures.apply(e, limited)
	if changed {
		s.Follow(&before, e)
	}
	if e.Kind == string(eventstore.MessageDelivered) && s.Concerns(e) {
		s.deliveryTimestamps = append(s.deliveryTimestamps, e.At.UnixMicro())
	}
	if !s.isUnrelated(e) {
		s.Learn(e, limited)
	}
	return err
}

// preserveKeysInUse preserves the routing keys that other messages still use. It stops at the first such message, so a common
// key is cheap.
func (s *relatedSearch) preserveKeysInUse(archive *lookup.Snapshot) error {
	open := s.Keys()
	openNames := func() (names []string) {
		if key := eventdata.OrZero(s.selection.RoutingKey); key != "" && s.selection.Headers == nil {
			names = append(names, key)
		}
		for key := range open {
			names = append(names, key.Name)
		}
		return names
	}
	var terms filter.Query // nil: must be recomputed
	may := func(k *index.Keys) bool {
		if terms == nil {
			terms = filter.Keys(openNames()...)
		}
		return len(k.Arrivals) > 0 && k.MayHave(terms)
	}
	return lookup.Each(archive, s.searchForKeys(archive, openNames(), may), func(e *wire.Event) (bool, error) {
		origins := eventdata.OriginsOf(e)
		if !kinds.Of(domain.Kind(e.Kind)).Has(kinds.Arrives) {
			return true, nil
		}
		for i, name := range erasure.KeysOf(e) {
			k := erasure.Key{Channel: e.Channel, Name: name}
			erased := s.Has(e.Messages[i]) || i < len(origins) && s.recordedErasures.erasedEventByMessage[origins[i]] > 0
			if !erased && !s.Holds(k) && (open[k] || s.selection.SelectsKey(k)) {
				s.Hold(k)
				delete(open, k)
				s.keysStillInUse = append(s.keysStillInUse, k)
				terms = nil
			}
		}
		return true, nil
	})
}
