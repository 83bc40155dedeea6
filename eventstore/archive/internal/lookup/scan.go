package lookup

import (
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// scanStepEvents is how many events Scan plans to read at a time.
const scanStepEvents = 50_000

// Scan visits the events from low to high that may match a query, in either order.
func (s *Snapshot) Scan(q *Query, low, high domain.Position, backwards bool, visit func(*wire.Event) (more bool, err error)) error {
	for low <= high {
		step, err := s.Step(q, low, high, backwards, scanStepEvents)
		if err != nil {
			return err
		}
		if more, err := step.Each(backwards, visit); err != nil || !more {
			return err
		}
		if backwards {
			high = step.Low - 1
		} else {
			low = step.High + 1
		}
	}
	return nil
}

// Size returns the events and the stored bytes of the files that have the positions from low to high.
func (s *Snapshot) Size(low, high domain.Position) (events, bytes int64) {
	for _, f := range s.filesBetween(low, high) {
		events += f.Events
		bytes += f.Size
	}
	return events, bytes
}

func (s *Snapshot) filesBetween(low, high domain.Position) []*indexedFile {
	first := s.fileIndexAt(low)
	return s.files[first:max(first, min(s.fileIndexAt(high)+1, len(s.files)))]
}

// TimeNear returns roughly the time of a position, or zero. It reads nothing.
func (s *Snapshot) TimeNear(p domain.Position) time.Time {
	for _, f := range s.filesBetween(p, p) {
		if k := f.summary.Load(); k != nil && k.Earliest != 0 {
			share := float64(p-f.From) / float64(f.To+1-f.From)
			return time.UnixMicro(k.Earliest + int64(share*float64(k.Latest-k.Earliest))).UTC()
		}
	}
	return time.Time{}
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
