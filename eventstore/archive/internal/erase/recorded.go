package erase

import (
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// ChangedAfter returns, in order, the positions of the events that the archive's erasures after a position have changed.
// Unlike Collect, it reads no earlier file, apart from those that were rewritten while the archive was closed: such an
// erasure has no event there.
func ChangedAfter(s *lookup.Snapshot, m *layout.Manifest, after domain.Position) ([]domain.Position, error) {
	x := newErasures()
	err := s.Scan(&lookup.Query{Kinds: []domain.Kind{eventstore.MessageErased}}, after+1, s.Last, false, func(e *wire.Event) (bool, error) {
		return true, x.addEvent(e)
	})
	changed := append(x.affectedPositions(), PositionsOf(lookup.Interrupted(s))...)
	for _, f := range m.Files {
		if err != nil || f.Receipt == "" || f.Erased <= after {
			continue
		}
		blanks := lookup.Search{Low: f.From, High: f.To, May: func(k *index.Keys) bool { return k.Blanks || !k.Detailed() }}
		err = lookup.Each(s, blanks, func(e *wire.Event) (bool, error) {
			if eventdata.IsBlank(e) {
				changed = append(changed, e.Position)
			}
			return true, nil
		})
	}
	slices.Sort(changed)
	return slices.Compact(changed), err
}
