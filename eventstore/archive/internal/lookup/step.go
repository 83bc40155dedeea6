package lookup

import (
	"iter"
	"slices"
	"sync"

	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// The limits of a step, besides its events. Its indexes and chunks have to stay in the caches until its hits are loaded.
const (
	maxStepFiles      = 32
	maxStepIndexBytes = maxCachedIndexBytes / 4
	maxStepChunkBytes = maxCachedChunkBytes / 4
)

// Step is a bounded part of a search. A long search takes a new snapshot for each step, so that others get their turn.
type Step struct {
	Low, High  domain.Position // the positions that it covers
	Events     int64           // in the blocks that it reads
	Full       bool            // it has read as many indexes or bytes as a step may
	Unfiltered bool            // one of the files that it reads has no filter

	snapshot   *Snapshot
	query      *Query
	chunks     []*stepChunk // in the order of the log
	chunkBytes int64
}

// stepChunk is a chunk of which a step reads some blocks.
type stepChunk struct {
	file     *indexedFile
	index    *index.Index
	number   int
	blocks   []int        // in the order of the log
	readTail func() error // shared by the chunks of a file
}

// Step returns the first part of a range, or the last, that has roughly so many events in the blocks that a query has to read. It
// ends between chunks, which can only be read forwards.
func (s *Snapshot) Step(q *Query, low, high domain.Position, backwards bool, events int64) (*Step, error) {
	sel, err := Select(s, q, low, high)
	if err != nil {
		return nil, err
	}
	step := &Step{Low: low, High: high, snapshot: s, query: q}
	if err := step.plan(sel, backwards, events); err != nil {
		return nil, err
	}
	if backwards {
		slices.Reverse(step.chunks)
	}
	return step, nil
}

func (step *Step) plan(sel *Selector, backwards bool, events int64) error {
	endWith := func(first, last domain.Position) {
		if backwards {
			step.Low = max(step.Low, first)
		} else {
			step.High = min(step.High, last)
		}
	}
	files, indexBytes := 0, 0
	for f, loaded := range Ahead(atMost(maxStepFiles, sel.files(backwards)), step.snapshot.readsAtOnce(), step.snapshot.loadIndexAside) {
		if loaded.err != nil {
			return step.snapshot.recordFailure(loaded.err)
		}
		if err := step.snapshot.pace(1, 0); err != nil {
			return err
		}
		step.Unfiltered = step.Unfiltered || f.Filter == ""
		chunks, err := step.chunksOf(sel, f, loaded.index)
		if err != nil {
			return err
		}
		for _, c := range inOrder(chunks, backwards) {
			if step.Full || step.Events >= events {
				endWith(c.index.Blocks[c.blocks[len(c.blocks)-1]].Last+1, c.index.Blocks[c.blocks[0]].First-1)
				return nil
			}
			step.add(c)
		}
		files++
		indexBytes += memoryOf(loaded.index)
		step.Full = step.Full || files == maxStepFiles || indexBytes >= maxStepIndexBytes
		if step.Full || step.Events >= events {
			endWith(f.From, f.To)
			return nil
		}
	}
	return nil
}

type loadedIndex struct {
	index *index.Index
	err   error
}

// loadIndexAside is loadIndex for another goroutine. It leaves the error for the caller to record.
func (s *Snapshot) loadIndexAside(f *indexedFile) loadedIndex {
	aside := *s
	x, err := aside.loadIndex(f)
	return loadedIndex{x, err}
}

// chunksOf returns the chunks of a file that may have wanted events.
func (step *Step) chunksOf(sel *Selector, f *indexedFile, x *index.Index) (chunks []*stepChunk, err error) {
	wanted, err := sel.Blocks(x)
	readTail := sync.OnceValue(func() error {
		_, err := step.snapshot.readTail(f, x)
		return err
	})
	for _, blocks := range wanted {
		chunks = append(chunks, &stepChunk{file: f, index: x, number: x.Blocks[blocks[0]].Chunk, blocks: blocks, readTail: readTail})
	}
	return chunks, err
}

func (step *Step) add(c *stepChunk) {
	step.chunks = append(step.chunks, c)
	for _, n := range c.blocks {
		step.Events += c.index.Blocks[n].Events
	}
	step.chunkBytes += c.index.Chunks[c.number].Size
	step.Full = step.chunkBytes >= maxStepChunkBytes
}

// Each visits the events of the step that may match its query, in either order. It reports whether visit has wanted all of them.
func (step *Step) Each(backwards bool, visit func(*wire.Event) (more bool, err error)) (more bool, err error) {
	chunks := slices.Clone(step.chunks)
	if backwards {
		slices.Reverse(chunks)
	}
	keep := step.query.Sieve()
	for c, failure := range Ahead(slices.Values(chunks), step.snapshot.readsAtOnce(), step.fetch) {
		if failure != nil {
			if err := step.snapshot.skipDamagedFile(c.file, failure); err != nil {
				return false, err
			}
			continue
		}
		for _, n := range inOrder(c.blocks, backwards) {
			events, err := step.snapshot.siftBlock(c.file, c.index, n, keep)
			if err != nil {
				return false, err
			}
			if more, err := visitBetween(events, step.Low, step.High, backwards, visit); err != nil || !more {
				return false, err
			}
		}
	}
	return true, nil
}

// fetch brings a chunk into the cache.
func (step *Step) fetch(c *stepChunk) error {
	if err := c.readTail(); err != nil {
		return err
	}
	_, err := step.snapshot.readChunk(c.file, c.index, c.number)
	return err
}

// ReadsAtOnce is how many indexes or chunks a search reads in parallel.
const ReadsAtOnce = 8

func (s *Snapshot) readsAtOnce() int {
	if s.reader.servesErasure { // its storage.Cache may close a file that is still being read if many are open
		return 1
	}
	return ReadsAtOnce
}

// Ahead yields each item with the result of fetch, which it calls for up to width items in parallel. It begins with a single one,
// because that may be all that the caller needs.
func Ahead[T, R any](items iter.Seq[T], width int, fetch func(T) R) iter.Seq2[T, R] {
	return func(yield func(T, R) bool) {
		var batch []T
		size := 1
		for item := range items {
			if batch = append(batch, item); len(batch) < size {
				continue
			}
			if !yieldFetched(batch, fetch, yield) {
				return
			}
			batch = batch[:0]
			size = min(4*size, width)
		}
		yieldFetched(batch, fetch, yield)
	}
}

func yieldFetched[T, R any](batch []T, fetch func(T) R, yield func(T, R) bool) (more bool) {
	results := make([]R, len(batch))
	var fetching sync.WaitGroup
	for i, item := range batch {
		fetching.Go(func() { results[i] = fetch(item) })
	}
	fetching.Wait()
	for i, item := range batch {
		if !yield(item, results[i]) {
			return false
		}
	}
	return true
}

func atMost[T any](n int, items iter.Seq[T]) iter.Seq[T] {
	return func(yield func(T) bool) {
		left := n
		for item := range items {
			left--
			if !yield(item) || left == 0 {
				return
			}
		}
	}
}
