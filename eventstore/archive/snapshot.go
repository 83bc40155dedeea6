package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"leat/eventstore"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Snapshot is a consistent view of an archive, for one query. Callers must not modify the events that it returns.
type Snapshot struct {
	First, Last eventstore.Position // the range that is archived completely; retention may have kept some earlier events
	Erased      eventstore.Position // the erasures of the log up to here are applied

	ctx     context.Context //nolint:containedctx // like a transaction, it belongs to one call
	dir     countingStore
	files   []*indexedFile
	reader  *Reader
	failure error       // the most recent read error
	skipped *damageList // nil: a damaged file is an error; see SkipDamaged

	erasing []eventstore.MessageID // messages of an unfinished erasure; see Manifest.Erasing

	cursor   cursor
	channels map[string][]*Channel
	trees    map[int]tree.Segments
}

// fragment is a block or a chunk of a file.
type fragment struct {
	file *indexedFile
	n    int
}

// cursor is the read position in the most recently read chunk. Resuming there avoids decoding the chunk from its start.
type cursor struct {
	fragment
	events chunkReader
	passed int64
}

// search describes a scan of archived events: its range of positions, its direction, and a filter on index summaries.
type search struct {
	low, high eventstore.Position
	backwards bool
	may       func(*keys) bool // whether a file or a block may have a wanted event
}

// each visits the events in q's position range, skipping the files and blocks whose index summaries q.may rules out.
func (s *Snapshot) each(q search, visit func(e *wire.Event) (more bool, err error)) error {
	return s.eachBlock(q, func(f *indexedFile, x *index, n int) (bool, error) {
		events, err := s.block(f, x, n)
		for _, e := range inOrder(events, q.backwards) {
			if e.Position < q.low || e.Position > q.high {
				continue
			}
			if more, err := visit(e); err != nil || !more {
				return false, err
			}
		}
		return true, err
	})
}

// eachBlock visits the blocks that may match a search, without reading them.
func (s *Snapshot) eachBlock(q search, visit func(f *indexedFile, x *index, n int) (more bool, err error)) error {
	files := s.files[s.fileAt(q.low):]
	files = files[:min(len(files), max(0, s.fileAt(q.high)+1-s.fileAt(q.low)))]
	for _, f := range inOrder(files, q.backwards) {
		if summary := f.summary.Load(); summary != nil && !q.may(summary) {
			continue
		}
		x, err := s.index(f)
		if err != nil {
			return err
		}
		for n := range inOrder(x.Blocks, q.backwards) {
			if b := &x.Blocks[n]; b.Last < q.low || b.First > q.high || !q.may(&b.keys) {
				continue
			}
			if more, err := visit(f, x, n); err != nil || !more {
				return err
			}
		}
	}
	return nil
}

func inOrder[T any](list []T, backwards bool) func(func(int, T) bool) {
	if backwards {
		return slices.Backward(list)
	}
	return slices.All(list)
}

// fileAt returns the number of the first file that does not end before a position.
func (s *Snapshot) fileAt(p eventstore.Position) int {
	i, _ := slices.BinarySearchFunc(s.files, p, func(f *indexedFile, p eventstore.Position) int { return cmp.Compare(f.To, p) })
	return i
}

// failed records a read error, so that Reader.Read can tell it from the caller's own errors.
func (s *Snapshot) failed(err error) error {
	if err != nil {
		s.failure = err
	}
	return err
}

// skip returns nil if the snapshot may go on after a read error in a file, and otherwise records and returns the error.
func (s *Snapshot) skip(f *indexedFile, failure error) error {
	if failure = f.blame(failure); s.skipped == nil {
		return s.failed(failure)
	}
	if errors.Is(failure, fs.ErrNotExist) && s.skipped.of(&f.File) == nil { // an erasure may have replaced the file, which is no damage
		m, err := readManifest(s.dir)
		if err != nil || !slices.ContainsFunc(m.Files, func(listed File) bool { return listed.Name == f.Name }) {
			return s.failed(cmp.Or(err, failure))
		}
	}
	return s.failed(s.skipped.absorb(s.ctx, failure))
}

// index returns the index of a file. That of a skipped file is empty.
func (s *Snapshot) index(f *indexedFile) (*index, error) {
	if x := f.index.Load(); x != nil {
		return x, nil
	}
	x, err := f.readIndex(s.dir)
	if err = cmp.Or(err, s.ctx.Err()); err == nil && (x == nil || s.reader.erasing && !x.detailed()) {
		if s.skipped != nil && s.skipped.of(&f.File) != nil { // do not download a damaged file for each lookup
			return &index{}, nil
		}
		s.dir.bytes.Add(f.Size)
		err = f.withVerified(s.dir, func(file io.ReaderAt) (err error) {
			if x, err = f.buildIndex(file); err != nil {
				return fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err)
			}
			return nil
		})
	}
	if err != nil {
		return &index{}, s.skip(f, err)
	}
	if s.reader.indexed.Load() > maxCachedBlocks {
		s.reader.forgetIndexes(s.files)
	}
	if known := f.summary.Load(); known == nil || !known.detailed() {
		f.summary.Store(x.summary()) // stored first, so that any reader that sees the index also sees a summary
	}
	f.index.Store(x)
	s.reader.indexed.Add(int64(len(x.Blocks)))
	return x, nil
}

func (s *Snapshot) block(f *indexedFile, x *index, n int) ([]*wire.Event, error) {
	if events, found := s.reader.blocks.get(fragment{f, n}); found || n >= len(x.Blocks) {
		return events, nil
	}
	b, c := &x.Blocks[n], &s.cursor
	if c.fragment != (fragment{f, b.Chunk}) || c.passed > b.Skip {
		if err := s.openCursor(f, x, b.Chunk); err != nil {
			return nil, s.skip(f, err)
		}
	}
	var (
		events []*wire.Event
		size   int
	)
	err := cmp.Or(s.ctx.Err(), c.events.seek(b.Skip))
	for c.passed = b.Skip; err == nil && c.passed < b.Skip+b.Events; c.passed++ {
		var e *wire.Event
		if e, err = c.events.next(); e == nil {
			err = cmp.Or(err, io.ErrUnexpectedEOF)
			break
		}
		e.Kind = currentKind(e)
		events, size = append(events, e), size+weight(e)
	}
	if err != nil {
		s.closeCursor()
		return nil, s.skip(f, fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err))
	}
	s.reader.blocks.put(fragment{f, n}, events, size, keptEventBytes)
	return events, nil
}

func (s *Snapshot) openCursor(f *indexedFile, x *index, n int) error {
	s.closeCursor()
	data, err := s.chunk(f, x, n)
	if err != nil {
		return err
	}
	events, err := f.Format.layout().open(data, f.Size, n, &x.Chunks[n])
	if err != nil {
		return fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err)
	}
	s.cursor = cursor{fragment: fragment{f, n}, events: events}
	return nil
}

func (s *Snapshot) closeCursor() {
	if s.cursor.events != nil {
		s.cursor.events.close()
	}
	s.cursor = cursor{}
}

// chunk reads a chunk with the tail of its file, and verifies both.
func (s *Snapshot) chunk(f *indexedFile, x *index, n int) (pieces, error) {
	if data, found := s.reader.chunks.get(fragment{f, n}); found {
		return data, nil
	}
	c := &x.Chunks[n]
	tail, found := s.reader.chunks.get(fragment{f, -1})
	if !found {
		data, err := s.readRange(f, x.Tail, f.Size-x.Tail)
		if err != nil {
			return nil, err
		}
		tail = pieces{x.Tail: data}
		s.reader.chunks.put(fragment{f, -1}, tail, len(data), keptChunkBytes)
	}
	body, err := s.readRange(f, c.Offset, c.Size)
	if err != nil {
		return nil, err
	}
	if sum, err := chunkSum(tail[x.Tail], bytes.NewReader(body)); err != nil || !bytes.Equal(sum, c.Sum) {
		return nil, f.damaged(s.dir)
	}
	data := pieces{c.Offset: body, x.Tail: tail[x.Tail]}
	s.reader.chunks.put(fragment{f, n}, data, len(body), keptChunkBytes)
	return data, nil
}

func (s *Snapshot) readRange(f *indexedFile, offset, size int64) ([]byte, error) {
	file, err := s.dir.Open(f.Name, f.Size)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if file.Size() != f.Size {
		return nil, f.damaged(s.dir)
	}
	data := make([]byte, size)
	s.dir.bytes.Add(size)
	if _, err := io.ReadFull(io.NewSectionReader(file, offset, size), data); err != nil {
		return nil, fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err)
	}
	return data, nil
}
