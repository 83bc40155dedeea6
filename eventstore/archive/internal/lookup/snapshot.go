package lookup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Snapshot is a consistent view of an archive, for one query. Callers must not modify the events that it returns.
type Snapshot struct {
	First, Last domain.Position // the range that is archived completely; retention may have kept some earlier events
	Erased      domain.Position // the erasures of the log up to here are applied

	ctx                 context.Context //nolint:containedctx // like a transaction, it belongs to one call
	dir                 countingStore
	listing             *layout.Listing
	reader              *Reader
	turn                *turn              // nil if the caller is the Reader's only user
	lastReadErr         error              // the most recent read error
	skippedDamagedFiles *layout.DamageList // nil: a damaged file is an error; see SkipDamaged

	fileList
	pendingErasureIDs []domain.MessageID // messages of an unfinished erasure; see Manifest.Erasing

	cursor   cursor
	channels map[string][]*Channel
	trees    map[int]tree.Segments
}

// Fragment is a block or a chunk of a file.
type Fragment struct {
	file   *indexedFile
	number int
}

// cursor is the read position in the most recently read chunk. Resuming there avoids decoding the chunk from its start.
type cursor struct {
	Fragment
	reader     codec.ChunkReader
	eventsRead int64
}

// Search describes a scan of archived events: its range of positions, its direction, and a filter on index summaries.
type Search struct {
	Low, High domain.Position
	backwards bool
	May       func(*index.Keys) bool // whether a file or a block may have a wanted event
	Probe     *filter.Probe          // a further condition, on the terms of the wanted events; may be nil
}

// Each visits the events in q's position range, skipping the files and blocks whose index summaries q.may rules out.
func Each(s *Snapshot, q Search, visit func(e *wire.Event) (more bool, err error)) error {
	return s.eachBlock(q, func(f *indexedFile, x *index.Index, n int) (bool, error) {
		events, err := s.readBlock(f, x, n)
		if err != nil {
			return false, err
		}
		return visitBetween(events, q.Low, q.High, q.backwards, visit)
	})
}

func visitBetween(events []*wire.Event, low, high domain.Position, backwards bool, visit func(*wire.Event) (more bool, err error)) (more bool, err error) {
	for _, e := range inOrder(events, backwards) {
		if e.Position < low || e.Position > high {
			continue
		}
		if more, err := visit(e); err != nil || !more {
			return false, err
		}
	}
	return true, nil
}

// eachBlock visits the blocks that may match a search, without reading them.
func (s *Snapshot) eachBlock(q Search, visit func(f *indexedFile, x *index.Index, n int) (more bool, err error)) error {
	files, err := s.candidates(q)
	if err != nil {
		return err
	}
	for f := range files {
		if err := s.pace(1, 0); err != nil {
			return err
		}
		x, err := s.loadIndex(f)
		if err != nil {
			return err
		}
		for n := range inOrder(x.Blocks, q.backwards) {
			if b := &x.Blocks[n]; b.Last < q.Low || b.First > q.High || !q.May(&b.Keys) || !b.MayHave(q.Probe.Query()) {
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

// fileIndexAt returns the number of the first file that does not end before a position.
func (s *Snapshot) fileIndexAt(p domain.Position) int {
	i, _ := slices.BinarySearchFunc(s.files, p, func(f *indexedFile, p domain.Position) int { return cmp.Compare(f.To, p) })
	return i
}

// recordFailure records a read error, so that Reader.Read can tell it from the caller's own errors.
func (s *Snapshot) recordFailure(err error) error {
	if err != nil {
		s.lastReadErr = err
	}
	return err
}

// skipDamagedFile returns nil if the snapshot may go on after a read error in a file, and otherwise records and returns the error.
func (s *Snapshot) skipDamagedFile(f *indexedFile, failure error) error {
	failure = f.Blame(failure)
	if s.skippedDamagedFiles == nil {
		return s.recordFailure(failure)
	}
	if errors.Is(failure, fs.ErrNotExist) && !s.skippedDamagedFiles.Has(f.File) { // an erasure may have replaced the file, which is no damage
		l, err := s.listing.Refresh(s.dir)
		if err != nil || !l.Lists(f.Name) {
			return s.recordFailure(cmp.Or(err, failure))
		}
	}
	return s.recordFailure(s.skippedDamagedFiles.Absorb(s.ctx, failure))
}

// loadIndex returns the index of a file. That of a skipped file is empty.
func (s *Snapshot) loadIndex(f *indexedFile) (*index.Index, error) {
	if x, found := s.reader.indexes.get(f.SHA256); found {
		return x, nil
	}
	x, err := f.ReadIndex(s.dir)
	if err = cmp.Or(err, s.ctx.Err()); err == nil && (x == nil || s.reader.servesErasure && !x.Detailed()) {
		if s.skippedDamagedFiles != nil && s.skippedDamagedFiles.Has(f.File) { // do not download a damaged file for each lookup
			return &index.Index{}, nil
		}
		s.dir.bytesRead.Add(f.Size)
		err = f.WithVerified(s.dir, func(file io.ReaderAt) (err error) {
			if x, err = f.BuildIndex(file); err != nil {
				return fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err)
			}
			return nil
		})
	}
	if err != nil {
		return &index.Index{}, s.skipDamagedFile(f, err)
	}
	if known := f.summary.Load(); known == nil || !known.Detailed() || !known.ListsKinds() && x.ListsKinds() {
		f.summary.Store(x.Summary()) // stored first, so that any reader that sees the index also sees a summary
	}
	s.reader.indexes.put(f.SHA256, x, memoryOf(x), maxCachedIndexBytes)
	return x, nil
}

// memoryOf estimates the bytes of an index.
func memoryOf(x *index.Index) int {
	const besidesFilter = 1024
	size := besidesFilter + len(x.Terms)
	for i := range x.Blocks {
		size += besidesFilter + len(x.Blocks[i].Terms)
	}
	return size
}

func (s *Snapshot) readBlock(f *indexedFile, x *index.Index, n int) ([]*wire.Event, error) {
	return s.siftBlock(f, x, n, nil)
}

// siftBlock returns the events of a block. It may leave out those whose lines keep rejects, unless that is nil.
func (s *Snapshot) siftBlock(f *indexedFile, x *index.Index, n int, keep func(line []byte) bool) ([]*wire.Event, error) {
	if events, found := s.reader.blocks.get(Fragment{f, n}); found || n >= len(x.Blocks) {
		return events, nil
	}
	b := &x.Blocks[n]
	if err := s.pace(0, b.Events); err != nil {
		return nil, err
	}
	c := &s.cursor
	if c.Fragment != (Fragment{f, b.Chunk}) || c.eventsRead > b.Skip {
		if err := s.openCursor(f, x, b.Chunk); err != nil {
			return nil, s.skipDamagedFile(f, err)
		}
	}
	var (
		events []*wire.Event
		size   int
	)
	err := cmp.Or(s.ctx.Err(), c.reader.SkipTo(b.Skip))
	for c.eventsRead = b.Skip; err == nil && c.eventsRead < b.Skip+b.Events; c.eventsRead++ {
		var e *wire.Event
		if e, err = c.reader.Sift(keep); e == nil {
			continue
		}
		e.Kind = eventdata.CurrentKind(e)
		events = append(events, e)
		size += eventdata.Weight(e) + decodedEventOverhead
	}
	if err != nil {
		s.closeCursor()
		return nil, s.skipDamagedFile(f, fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err))
	}
	if int64(len(events)) == b.Events {
		s.reader.blocks.put(Fragment{f, n}, events, size, maxCachedEventBytes)
	}
	return events, nil
}

func (s *Snapshot) openCursor(f *indexedFile, x *index.Index, n int) error {
	s.closeCursor()
	data, err := s.readChunk(f, x, n)
	if err != nil {
		return err
	}
	events, err := codec.Of(f.Format).Open(data, f.Size, n, &x.Chunks[n])
	if err != nil {
		return fmt.Errorf("read %s: %w", s.dir.Path(f.Name), err)
	}
	s.cursor = cursor{Fragment: Fragment{f, n}, reader: events}
	return nil
}

func (s *Snapshot) closeCursor() {
	if s.cursor.reader != nil {
		s.cursor.reader.Close()
	}
	s.cursor = cursor{}
}

// readChunk reads a chunk with the tail of its file, and verifies both.
func (s *Snapshot) readChunk(f *indexedFile, x *index.Index, n int) (codec.Pieces, error) {
	if data, found := s.reader.chunks.get(Fragment{f, n}); found {
		return data, nil
	}
	tail, err := s.readTail(f, x)
	if err != nil {
		return nil, err
	}
	s.dir.bytesRead.Add(x.Chunks[n].Size)
	data, err := f.ReadChunk(s.dir, x, n, tail)
	if err != nil {
		return nil, err
	}
	s.reader.chunks.put(Fragment{f, n}, data, int(x.Chunks[n].Size), maxCachedChunkBytes)
	return data, nil
}

func (s *Snapshot) readTail(f *indexedFile, x *index.Index) (codec.Pieces, error) {
	if tail, found := s.reader.chunks.get(Fragment{f, -1}); found {
		return tail, nil
	}
	s.dir.bytesRead.Add(f.Size - x.Tail)
	tail, err := f.ReadTail(s.dir, x)
	if err == nil {
		s.reader.chunks.put(Fragment{f, -1}, tail, int(f.Size-x.Tail), maxCachedChunkBytes)
	}
	return tail, err
}

// Unapplied returns the messages whose erasure the archive records, although an interrupted run has not rewritten their files.
func Unapplied(s *Snapshot) (map[domain.MessageID]bool, error) {
	defer func(list *layout.DamageList) { s.skippedDamagedFiles = list }(s.skippedDamagedFiles)
	s.skippedDamagedFiles = nil // a skipped erasure would expose its messages
	erased := map[domain.MessageID]bool{}
	for _, id := range s.pendingErasureIDs {
		erased[id] = true
	}
	err := Each(s, Search{Low: s.Erased + 1, High: s.Last, May: func(k *index.Keys) bool { return len(k.Named) > 0 && k.MayErase() }}, func(e *wire.Event) (bool, error) {
		if e.Kind == string(eventstore.MessageErased) {
			for _, id := range e.Messages {
				erased[id] = true
			}
		}
		return true, nil
	})
	return erased, err
}

// Keep keeps the file that contains a position in the cache, because the erasure will need it again.
func Keep(s *Snapshot, p domain.Position) {
	if cache, ok := s.dir.Store.(storage.Cache); ok {
		cache.Keep(s.files[s.fileIndexAt(p)].Name)
	}
}

// VerifyFiles checks the files that contain the given sorted positions, and returns the numbers of the intact ones.
func VerifyFiles(s *Snapshot, positions []domain.Position) (intact []int, err error) {
	for i, f := range s.files {
		if n, _ := slices.BinarySearch(positions, f.From); n == len(positions) || positions[n] > f.To {
			continue
		}
		err := s.skipDamagedFile(f, f.Verify(s.dir))
		Keep(s, f.From)
		if err == nil {
			_, err = SegmentsAt(s, f.From)
		}
		if err != nil {
			return nil, fmt.Errorf("erase messages in %s: %w", f.Name, err)
		} else if s.skippedDamagedFiles == nil || !s.skippedDamagedFiles.Has(f.File) {
			intact = append(intact, i)
		}
	}
	return intact, nil
}

// HasSkipped reports whether a damaged file was left out so far.
func HasSkipped(s *Snapshot) bool { return s.skippedDamagedFiles != nil && s.skippedDamagedFiles.Any() }

// Interrupted returns the messages of an unfinished erasure in a closed archive.
func Interrupted(s *Snapshot) []domain.MessageID { return s.pendingErasureIDs }

// AddBlocks adds the blocks that may match a search to a set, without reading them.
func AddBlocks(s *Snapshot, q Search, set map[Fragment]bool) error {
	return s.eachBlock(q, func(f *indexedFile, _ *index.Index, n int) (bool, error) {
		set[Fragment{f, n}] = true
		return true, nil
	})
}

// EachIn visits the events of a set of blocks in log order. limited means that an earlier release has sealed the event.
func EachIn(s *Snapshot, set map[Fragment]bool, visit func(e *wire.Event, limited bool) error) error {
	inLogOrder := func(a, b Fragment) int {
		return cmp.Or(cmp.Compare(a.file.From, b.file.From), cmp.Compare(a.number, b.number))
	}
	for _, b := range slices.SortedFunc(maps.Keys(set), inLogOrder) {
		x, err := s.loadIndex(b.file)
		if err != nil {
			return err
		}
		events, err := s.readBlock(b.file, x, b.number)
		if err != nil {
			return err
		}
		Keep(s, b.file.From)
		segments, err := SegmentsAt(s, b.file.From)
		for i := 0; err == nil && i < len(events); i++ {
			err = visit(new(*events[i]), segments.At(events[i].Position) == nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Declarations returns when the archive's channels were declared: all of them, or only those of the first such event.
func Declarations(s *Snapshot, all bool) (map[int64]bool, error) {
	declared := map[int64]bool{}
	return declared, Each(s, Search{High: s.Last, May: func(k *index.Keys) bool { return len(k.Settings) > 0 }}, func(e *wire.Event) (bool, error) {
		for _, at := range eventdata.DeclarationsOf(e) {
			declared[at] = true
		}
		return all || len(declared) == 0, nil
	})
}
