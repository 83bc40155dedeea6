package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// lastDropped returns the position up to which retention has dropped events, or 0.
func lastDropped(ctx context.Context, from Source) (eventstore.Position, error) {
	var dropped struct {
		To eventstore.Position `json:"to"`
	}
	for e, err := range from.Events(ctx, eventstore.LogDropped, 0) {
		if err = cmp.Or(err, json.Unmarshal(e.Data, &dropped)); err != nil {
			return 0, fmt.Errorf("ask what the log has dropped: %w", err)
		}
	}
	return dropped.To, nil
}

// planDropped adds to x the erasure edits for events that exist only in the archive (positions <= dropped), which an
// erasure in the log cannot see. The edits remove data related to the messages in ids, and other data that matches the
// selection. r may be nil. Otherwise the search follows and extends its residues, and sets its damage.
func (w *session) planDropped(
	ctx context.Context, dropped eventstore.Position, x *erasures, ids []eventstore.MessageID, selection erasure.Selection, r *request,
) (left Leftovers, err error) {
	if len(w.m.Files) == 0 || dropped < w.m.Files[0].From {
		return left, nil
	}
	s := &study{recorded: x, selection: selection, ids: ids, blocks: map[fragment]bool{}}
	if r != nil {
		s.residues = r.Residues
	}
	damage, err := w.readIntact(ctx, s.run)
	if err != nil {
		return left, err
	}
	if w.unapplied.add(damage); r != nil {
		all := map[erasure.Residue]bool{}
		for _, residue := range append(s.Residues(math.MaxInt64), r.Residues...) {
			all[residue] = true
		}
		r.damage, r.Residues = errors.Join(r.damage, damage), slices.Collect(maps.Keys(all))
	}
	plan := s.Plan(nil)
	x.add(plan.Edits, dropped)
	left.Sealed = plan.Sealed
	// If no later event needs an edit, the log has nothing left of these messages but the lanes of their keys.
	later := dropped >= w.m.last() || slices.ContainsFunc(plan.Edits, func(d erasure.Edit) bool { return slices.Max(d.Events) > dropped })
	left.residues = slices.DeleteFunc(s.Residues(dropped), func(r erasure.Residue) bool { return !later && r.Kind != "key" })
	listed := map[erasure.Key]bool{}
	for _, m := range s.Messages() {
		if eventstore.Position(m.ID) > dropped {
			break
		}
		if x.messages[m.ID] == 0 {
			left.Copies = append(left.Copies, m.ID)
		}
		k := erasure.Key{Channel: m.Channel, Name: m.Key}
		if m.Version > 0 && m.Key != "" && !s.Holds(k) && !listed[k] {
			left.Keys, listed[k] = append(left.Keys, k), true
		}
	}
	return left, nil
}

// study searches an archive for data related to the messages being erased. It feeds the relevant blocks of events to an
// erasure.Subject, in log order. A finding can make other blocks relevant, including earlier ones, so it repeats until
// no blocks are added.
type study struct {
	recorded  *erasures
	selection erasure.Selection
	ids       []eventstore.MessageID // in ascending order
	residues  []erasure.Residue      // links that an earlier attempt has already erased from the messages
	blocks    map[fragment]bool
	held      []erasure.Key

	// State of the most recent pass.
	*erasure.Subject
	requests map[string]time.Time   // by stream: the time of its latest append request, if that contained an erased message
	produced map[string]bool        // the streams that have producers
	claims   []int64                // timestamps of deliveries with an erased key; deliveries leased together share a timestamp
	batched  []eventstore.MessageID // origin IDs of copies that share their stored headers with a message being erased
}

func (s *study) run(archive *Snapshot) error {
	for position, edits := range s.recorded.edits { // schedule data that the log has erased must also be erased everywhere else
		if slices.ContainsFunc(edits, func(d *erasure.Edit) bool { return d.Op == erasure.OpData }) {
			if err := s.choose(archive, search{low: position, high: position, may: func(*keys) bool { return true }}); err != nil {
				return err
			}
		}
	}
	arrivals := func(k *keys) bool { return hasAny(k.Named, s.ids...) || k.mayDeriveFrom(s.ids) }
	if err := s.choose(archive, search{low: firstOf(s.ids), high: archive.Last, may: arrivals}); err != nil {
		return err
	}
	if err := s.pass(archive); err != nil {
		return err
	}
	if err := s.holdKeys(archive); err != nil {
		return err
	}
	for {
		known := len(s.blocks)
		if err := s.choose(archive, search{high: archive.Last, may: s.wants()}); err != nil || len(s.blocks) == known {
			return err
		}
		if err := s.pass(archive); err != nil {
			return err
		}
	}
}

// firstOf returns the position of the first message, or a position beyond any log if there is none.
func firstOf(ids []eventstore.MessageID) eventstore.Position {
	if len(ids) == 0 {
		return math.MaxInt64
	}
	return eventstore.Position(ids[0])
}

func (s *study) choose(archive *Snapshot, q search) error {
	return archive.eachBlock(q, func(f *indexedFile, _ *index, n int) (bool, error) {
		s.blocks[fragment{f, n}] = true
		return true, nil
	})
}

// wants returns a filter for the files and blocks that may be relevant, given what the last pass found.
func (s *study) wants() func(*keys) bool {
	named, streams := slices.Clone(s.batched), map[string]bool{}
	for _, m := range s.Messages() {
		if named = append(named, m.ID); s.produced[m.Channel] { // matching messages to producers requires all of the stream's messages in order
			streams[m.Channel] = true
		}
	}
	slices.Sort(named)
	slices.Sort(s.claims)
	traced, produced := mayTrace(s.Traces()), channelKeys(slices.Collect(maps.Keys(streams)))
	return func(k *keys) bool {
		return hasAny(k.Named, named...) || hasAny(k.Arrivals, produced...) || hasAny(spans{{k.Earliest, k.Latest}}, s.claims...) || traced(k)
	}
}

// pass replays the blocks of events selected so far, in log order, into a new erasure.Subject, which collects the data
// to erase.
func (s *study) pass(archive *Snapshot) error {
	s.Subject, s.requests, s.produced, s.claims, s.batched = erasure.NewSubject(s.selection), map[string]time.Time{}, map[string]bool{}, nil, nil
	s.Add(s.ids...)
	for _, r := range s.residues {
		s.AddResidue(r)
	}
	s.ErasedBefore(s.recorded.ids()...)
	for _, k := range s.held {
		s.Hold(k)
	}
	inLogOrder := func(a, b fragment) int { return cmp.Or(cmp.Compare(a.file.From, b.file.From), cmp.Compare(a.n, b.n)) }
	for _, b := range slices.SortedFunc(maps.Keys(s.blocks), inLogOrder) {
		x, err := archive.index(b.file)
		if err != nil {
			return err
		}
		events, err := archive.block(b.file, x, b.n)
		if err != nil {
			return fmt.Errorf("erase messages in %s: %w", b.file.Name, err)
		}
		archive.keep(b.file.From)
		segments, err := sealed{archive}.segments(archive.fileAt(b.file.From))
		for i := 0; err == nil && i < len(events); i++ {
			err = s.learn(new(*events[i]), segments.At(events[i].Position) == nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *study) learn(e *wire.Event, limited bool) error {
	switch kind := eventstore.Kind(e.Kind); kind {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		id := eventstore.MessageID(e.Position)
		if kind == eventstore.MessagePublished && isErased(e) {
			s.ErasedBefore(id)
		}
		if s.Has(id) {
			s.requests[e.Channel] = e.At
		} else if !e.At.Equal(s.requests[e.Channel]) {
			delete(s.requests, e.Channel)
		}
		if kind == eventstore.MessageCopied && len(e.Headers) > 0 && s.Concerns(e) {
			s.batched = append(s.batched, e.Origins...)
		}
		s.Learn(e, limited)
		return nil
	case eventstore.ProducerAdvanced:
		s.produced[e.Channel] = true
		if _, blamed := s.requests[e.Channel]; blamed {
			s.Blame(e)
		}
	default:
	}
	before := *e
	changed, err := s.recorded.apply(e, limited)
	if changed {
		s.Follow(&before, e)
	}
	if e.Kind == string(eventstore.MessageDelivered) && s.Concerns(e) {
		s.claims = append(s.claims, e.At.UnixMicro())
	}
	s.Learn(e, limited)
	return err
}

// holdKeys preserves the routing keys that other messages still use. It stops at the first such message, so a common
// key is cheap.
func (s *study) holdKeys(archive *Snapshot) error {
	open := s.Keys()
	var terms []term // nil: must be recomputed
	may := func(k *keys) bool {
		if terms == nil {
			terms = []term{}
			if key := orZero(s.selection.RoutingKey); key != "" && s.selection.Headers == nil {
				terms = append(terms, keyTerm(key))
			}
			for key := range open {
				terms = append(terms, keyTerm(key.Name))
			}
		}
		return len(k.Arrivals) > 0 && k.mayHaveTerm(terms)
	}
	return archive.each(search{high: archive.Last, may: may}, func(e *wire.Event) (bool, error) {
		origins := originsOf(e)
		if !kinds.Of(eventstore.Kind(e.Kind)).Has(kinds.Arrives) {
			return true, nil
		}
		for i, name := range erasure.KeysOf(e) {
			k := erasure.Key{Channel: e.Channel, Name: name}
			erased := s.Has(e.Messages[i]) || i < len(origins) && s.recorded.messages[origins[i]] > 0
			if !erased && !s.Holds(k) && (open[k] || s.selection.SelectsKey(k)) {
				s.Hold(k)
				delete(open, k)
				s.held, terms = append(s.held, k), nil
			}
		}
		return true, nil
	})
}
