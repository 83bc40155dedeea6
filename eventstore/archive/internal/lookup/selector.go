package lookup

import (
	"iter"
	"slices"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/domain"
)

// fewFiles is the number of candidates whose own indexes cost less than a further probe of the whole archive.
const fewFiles = 32

// Selector finds the files and blocks of a range that may have the events of a query.
type Selector struct {
	snapshot   *Snapshot
	query      *Query
	low, high  domain.Position
	mayMatch   func(*index.Keys) bool
	mayArrive  func(*index.Keys) bool
	conditions []condition
}

// condition is a part of a query that filters can test.
type condition struct {
	terms     filter.Query
	inherited bool    // a copy meets it if its origin does
	files     *probed // nil: the files' filters were not tested
}

// Select returns the selector of a query for the positions from low to high.
func Select(s *Snapshot, q *Query, low, high domain.Position) (*Selector, error) {
	sel := &Selector{
		snapshot: s, query: q, low: low, high: high,
		mayMatch: index.MayMatch(q.Since, q.Until, q.Kinds), mayArrive: index.MayArrive(q.Channels), conditions: q.conditions(),
	}
	return sel, sel.probeFiles()
}

// probeFiles tests one condition after the other, until few files are left.
func (sel *Selector) probeFiles() (err error) {
	if len(sel.conditions) == 0 {
		return nil
	}
	first, last := sel.firstBySummary(false), sel.firstBySummary(true)
	if first == nil || last == nil || first == last && sel.query.Causes != nil { // most effects are in the file of their cause
		return nil
	}
	for i := range sel.conditions {
		c := &sel.conditions[i]
		low := first.From
		if c.inherited { // the origins of copies may lie anywhere before
			low = 0
		}
		if c.files, err = sel.snapshot.probe(c.terms, low, last.To); err != nil || c.files.hits <= fewFiles {
			return err
		}
	}
	return nil
}

func (sel *Selector) bySummary(backwards bool) iter.Seq[*indexedFile] {
	return sel.snapshot.filesFor(Search{Low: sel.low, High: sel.high, backwards: backwards, May: sel.may})
}

func (sel *Selector) firstBySummary(backwards bool) *indexedFile {
	for f := range sel.bySummary(backwards) {
		return f
	}
	return nil
}

// may reports whether the summary of a file or block allows that it has wanted events. It leaves out what copies inherit.
func (sel *Selector) may(k *index.Keys) bool {
	q := sel.query
	if !sel.mayMatch(k) || q.Arrivals && !sel.mayArrive(k) || q.MessageID != 0 && !index.HasAny(k.Named, q.MessageID) {
		return false
	}
	if q.Causes != nil && !index.HasAny(k.Causes, q.Causes...) {
		return false
	}
	return !slices.ContainsFunc(sel.conditions, func(c condition) bool { return !c.inherited && !k.MayHave(c.terms) })
}

func (sel *Selector) files(backwards bool) iter.Seq[*indexedFile] {
	return func(yield func(*indexedFile) bool) {
		for f := range sel.bySummary(backwards) {
			ruledOut := slices.ContainsFunc(sel.conditions, func(c condition) bool { return !sel.mayMeet(&c, f) })
			if !ruledOut && !yield(f) {
				return
			}
		}
	}
}

// mayMeet reports whether the filters allow that an event of a file meets a condition.
func (sel *Selector) mayMeet(c *condition, f *indexedFile) bool {
	if c.files == nil || len(c.files.between(int64(f.From), int64(f.To))) > 0 {
		return true
	}
	if !c.inherited {
		return false
	}
	k := f.summary.Load()
	return k == nil || !k.Detailed() || slices.ContainsFunc(k.Origins, func(origins [2]int64) bool {
		return sel.mayBeKept(origins) || len(c.files.between(origins[0], origins[1])) > 0
	})
}

// mayBeKept reports whether some origins precede the complete part of the archive. Only the database may have those.
func (sel *Selector) mayBeKept(origins [2]int64) bool { return origins[0] < int64(sel.snapshot.First) }

// Files returns the files that may have wanted events, in the order of the log.
func (sel *Selector) Files() (files []*layout.File) {
	for f := range sel.files(false) {
		files = append(files, f.File)
	}
	return files
}

// Blocks returns the numbers of the blocks of an index that may have wanted events, grouped by their chunks.
func (sel *Selector) Blocks(x *index.Index) (chunks [][]int, err error) {
	listed := func(name string) bool {
		_, found := slices.BinarySearch(x.Channels, name)
		return found
	}
	if channels := sel.query.Channels; channels != nil && !slices.ContainsFunc(channels, listed) {
		return nil, nil
	}
	lastChunk := -1
	for n := range x.Blocks {
		b := &x.Blocks[n]
		wanted, err := sel.wantsBlock(b)
		if err != nil {
			return nil, err
		}
		if !wanted {
			continue
		}
		if b.Chunk != lastChunk {
			chunks = append(chunks, nil)
			lastChunk = b.Chunk
		}
		chunks[len(chunks)-1] = append(chunks[len(chunks)-1], n)
	}
	return chunks, nil
}

func (sel *Selector) wantsBlock(b *index.Block) (bool, error) {
	if b.Last < sel.low || b.First > sel.high || !sel.may(&b.Keys) {
		return false, nil
	}
	for i := range sel.conditions {
		c := &sel.conditions[i]
		if !c.inherited || b.MayHave(c.terms) {
			continue
		}
		if inherits, err := sel.mayInherit(c, b.Origins); err != nil || !inherits {
			return false, err
		}
	}
	return true, nil
}

// mayInherit reports whether one of some origins may meet a condition, by the filters of their files and blocks.
func (sel *Selector) mayInherit(c *condition, origins index.Spans) (may bool, err error) {
	if len(origins) > 0 && (c.files == nil || sel.mayBeKept(origins[0])) {
		return true, nil
	}
	hasTerms := func(k *index.Keys) bool { return k.MayHave(c.terms) }
	for _, ids := range origins {
		for _, files := range c.files.between(ids[0], ids[1]) {
			q := Search{Low: domain.Position(max(ids[0], files[0])), High: domain.Position(min(ids[1], files[1])), May: hasTerms}
			err = sel.snapshot.eachBlock(q, func(*indexedFile, *index.Index, int) (more bool, err error) {
				may = true
				return false, nil
			})
			if may || err != nil {
				return may, err
			}
		}
	}
	return false, nil
}
