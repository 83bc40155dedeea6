package filter

import (
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"leat/eventstore/archive/internal/storage"
)

const (
	parallelReads = 32
	// maxSpanBytes is the size up to which one request reads several rows, with those between them.
	maxSpanBytes = 256 << 10
	// readsPerFile limits the requests for a clause with many terms. Beyond it, the files' own indexes are cheaper.
	readsPerFile = 2
)

// Probe tests the filters of files against a query, and remembers the results. A nil Probe rules nothing out. It is safe for
// concurrent use.
type Probe struct {
	query Query

	mu    sync.Mutex
	known map[uint64]bool // by a filter's seed: whether its file may match
}

// NewProbe returns nil for a query that all events meet.
func NewProbe(q Query) *Probe {
	if len(q) == 0 {
		return nil
	}
	return &Probe{query: q, known: map[uint64]bool{}}
}

// Query returns the probe's query.
func (p *Probe) Query() Query {
	if p == nil {
		return nil
	}
	return p.query
}

// Files reports for each of n files whether it may have an event that meets the query. That is so for a file whose filter is
// missing or damaged. An error means that the store is unavailable.
func (p *Probe) Files(dir storage.Store, n int, file func(i int) File) (may []bool, err error) {
	may = slices.Repeat([]bool{true}, n)
	if p == nil {
		return may, nil
	}
	p.mu.Lock()
	indexes := indexesOf(Files{n, file}, func(m *member) bool {
		result, known := p.known[m.seed()]
		may[m.file] = result || !known
		return known
	})
	p.mu.Unlock()
	var group errgroup.Group
	group.SetLimit(parallelReads)
	failed := make(chan struct{})
	fail := sync.OnceFunc(func() { close(failed) })
	for _, x := range indexes {
		select {
		case <-failed: // each further request could take as long to fail
			return nil, group.Wait()
		default:
		}
		group.Go(func() error {
			err := p.testIndex(dir, x, may)
			if !storage.IsOutage(err) {
				return nil
			}
			fail()
			return err
		})
	}
	return may, group.Wait()
}

// testIndex rules out files of one index. It reads the rows of a clause only if the earlier clauses have left a file.
func (p *Probe) testIndex(dir storage.Store, x *listedIndex, may []bool) (err error) {
	left := x.members
	for i := 0; i < len(p.query) && len(left) > 0; i++ {
		if left, err = x.matching(dir, left, p.query[i].Terms); err != nil {
			return err
		}
	}
	for _, m := range x.members {
		may[m.file] = false
	}
	for _, m := range left {
		may[m.file] = true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range x.members {
		p.known[m.seed()] = may[m.file]
	}
	return nil
}

// matching returns the members that may have any of the terms.
func (x *listedIndex) matching(dir storage.Store, members []member, terms []Term) (found []member, err error) {
	byRow := map[int][]Term{}
	for _, t := range terms {
		byRow[t.row(x.rows)] = append(byRow[t.row(x.rows)], t)
	}
	spans := x.spans(slices.Sorted(maps.Keys(byRow)))
	if len(spans) > readsPerFile*len(members) {
		return members, nil
	}
	left := slices.Clone(members)
	for _, rows := range spans {
		first, last := rows[0], rows[len(rows)-1]
		data, err := dir.ReadRange(x.name, int64(first)*x.stride(), int64(last+1-first)*x.stride())
		if err != nil {
			return nil, err
		}
		cellsOf := func(row int) []byte { return data[int64(row-first)*x.stride():] }
		for _, row := range rows {
			if err := x.check(row, cellsOf(row)); err != nil {
				return nil, err
			}
		}
		left = slices.DeleteFunc(left, func(m member) bool {
			stream := m.keystream()
			has := slices.ContainsFunc(rows, func(row int) bool {
				return slices.ContainsFunc(byRow[row], func(t Term) bool { return m.mayHave(t, cellsOf(row), stream) })
			})
			if has {
				found = append(found, m)
			}
			return has
		})
		if len(left) == 0 {
			break
		}
	}
	return found, nil
}

// spans divides sorted rows into the groups that one request reads.
func (x *index) spans(rows []int) (spans [][]int) {
	for len(rows) > 0 {
		n := 1
		for n < len(rows) && int64(rows[n]+1-rows[0])*x.stride() <= maxSpanBytes {
			n++
		}
		spans, rows = append(spans, rows[:n]), rows[n:]
	}
	return spans
}
