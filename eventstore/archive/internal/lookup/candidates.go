package lookup

import (
	"cmp"
	"iter"
	"slices"

	"leat/eventstore/archive/internal/filter"
)

// candidates is filesFor without the files whose filters rule out the search's Probe.
func (s *Snapshot) candidates(q Search) (iter.Seq[*indexedFile], error) {
	if q.Probe == nil {
		return s.filesFor(q), nil
	}
	files := slices.Collect(s.filesFor(q))
	may, err := q.Probe.Files(s.dir, len(files), func(i int) filter.File { return files[i].Filtered() })
	if err = cmp.Or(s.ctx.Err(), err); err != nil {
		return nil, s.recordFailure(err)
	}
	return func(yield func(*indexedFile) bool) {
		for i, f := range files {
			if may[i] && !yield(f) {
				return
			}
		}
	}, nil
}

func (s countingStore) ReadRange(name string, offset, size int64) ([]byte, error) {
	s.bytesRead.Add(size)
	return s.Store.ReadRange(name, offset, size)
}
