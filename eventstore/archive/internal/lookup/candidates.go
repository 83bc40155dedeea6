package lookup

import (
	"cmp"
	"iter"
	"slices"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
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

// WithProbe narrows a search by the filters of files, and by those that earlier releases have put into their summaries.
func (q Search) WithProbe(p *filter.Probe) Search {
	may := q.May
	q.May = func(k *index.Keys) bool { return may(k) && k.MayHave(p.Query()) }
	q.Probe = p
	return q
}

// MayHaveAt reports whether the file that has a position may have an event with some terms. It reads neither the file nor its index.
func MayHaveAt(s *Snapshot, p domain.Position, terms filter.Query) (bool, error) {
	files, err := s.candidates(Search{Low: p, High: p, May: func(*index.Keys) bool { return true }}.WithProbe(filter.NewProbe(terms)))
	if err != nil {
		return false, err
	}
	for range files {
		return true, nil
	}
	return false, nil
}

// Unfiltered returns how many files up to a position have no filter.
func Unfiltered(s *Snapshot, to domain.Position) (n int) {
	for _, f := range s.files[:min(s.fileIndexAt(to)+1, len(s.files))] {
		if f.Filter == "" {
			n++
		}
	}
	return n
}
