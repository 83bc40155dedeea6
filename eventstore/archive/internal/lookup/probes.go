package lookup

import (
	"cmp"
	"fmt"
	"slices"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
)

// maxCachedProbeBytes limits the results of probes, which the steps and pages of a search share. One takes 8 bytes per file.
const (
	maxCachedProbeBytes = 8 << 20
	probeOverhead       = 256
)

// probed says which of some consecutive files may have an event with certain terms.
type probed struct {
	first int            // the number of the first file
	files []*indexedFile // the result holds for as long as the archive has these very files
	may   index.Spans    // the positions of the files that may have the terms, or have no filter
	hits  int            // how many files with a filter may have them
}

// probe tests the filters of the files from low to high, unless the Reader knows the result.
func (s *Snapshot) probe(terms filter.Query, low, high domain.Position) (*probed, error) {
	first, files := s.fileIndexAt(low), s.filesBetween(low, high)
	key := fmt.Sprint(terms)
	if p, found := s.reader.probes.get(key); found && p.covers(first, files) {
		return p, nil
	}
	may, err := filter.NewProbe(terms).Files(s.dir, len(files), func(i int) filter.File { return files[i].Filtered() })
	if err = cmp.Or(s.ctx.Err(), err); err != nil {
		return nil, s.recordFailure(err)
	}
	p := &probed{first: first, files: slices.Clone(files)}
	for i, f := range files {
		switch {
		case !may[i]:
			continue
		case i > 0 && may[i-1]:
			p.may[len(p.may)-1][1] = int64(f.To)
		default:
			p.may = append(p.may, [2]int64{int64(f.From), int64(f.To)})
		}
		if f.Filter != "" {
			p.hits++
		}
	}
	s.reader.probes.put(key, p, probeOverhead+len(key)+8*len(files)+16*len(p.may), maxCachedProbeBytes)
	return p, nil
}

func (p *probed) covers(first int, files []*indexedFile) bool {
	from := first - p.first
	return from >= 0 && from+len(files) <= len(p.files) && slices.Equal(p.files[from:from+len(files)], files)
}

// between returns the spans of p.may that overlap the positions from low to high.
func (p *probed) between(low, high int64) index.Spans {
	first, _ := slices.BinarySearchFunc(p.may, low, func(span [2]int64, low int64) int { return cmp.Compare(span[1], low) })
	end, _ := slices.BinarySearchFunc(p.may, high+1, func(span [2]int64, after int64) int { return cmp.Compare(span[0], after) })
	return p.may[first:max(first, end)]
}
