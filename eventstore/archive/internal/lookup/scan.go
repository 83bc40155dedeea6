package lookup

import (
	"time"

	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Scan visits the events from low to high, in either order. It skips the files and blocks that have no event of the period,
// the kinds or the routing key, where zero values select all. The caller still has to check each event.
func (s *Snapshot) Scan(
	low, high domain.Position, backwards bool, since, until time.Time, kinds []domain.Kind, key string, visit func(*wire.Event) (more bool, err error),
) error {
	return Each(s, Search{Low: low, High: high, backwards: backwards, May: index.MayMatch(since, until, kinds, key)}, visit)
}

// FirstAt returns the time of the first event from the position First on, or zero if there is none.
func (s *Snapshot) FirstAt() (time.Time, error) {
	for _, f := range s.files[s.fileIndexAt(s.First):] {
		if f.summary.Load() == nil {
			if _, err := s.loadIndex(f); err != nil {
				return time.Time{}, err
			}
		}
		if k := f.summary.Load(); k != nil && k.Earliest != 0 {
			return time.UnixMicro(k.Earliest), nil
		}
	}
	return time.Time{}, nil
}
