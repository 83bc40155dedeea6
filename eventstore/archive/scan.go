package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/wire"
)

// Filter describes the events that a Search is for. Zero values select all.
type Filter struct {
	From, To     domain.Position // inclusive
	Since, Until time.Time       // Since inclusive, Until exclusive
	Kinds        []domain.Kind
	MessageID    domain.MessageID // events that list this message
	Channel      string
	Actor        string // as for eventstore.IsActor
	RoutingKey   string
	DedupID      string
}

func (f *Filter) query() *Query {
	q := &Query{Since: f.Since, Until: f.Until, Kinds: f.Kinds, MessageID: f.MessageID, Actor: f.Actor, Key: f.RoutingKey, DedupID: f.DedupID}
	if f.Channel != "" {
		q.Channels = []string{f.Channel}
	}
	return q
}

// Search visits the events that may match a filter, each with its line. The caller still has to check each event, except for its
// position. Search reports each file that it opens to [progress.With].
//
// It checks the digest of a file before it visits the file's events, and stops at a damaged file with ArchiveDamaged, whose field
// First says where to continue. Files that cannot match are neither read nor checked. In a search for more than a period, the
// same goes for blocks, so it may visit some events of a file before it meets damage there.
func Search(ctx context.Context, location string, f Filter, visit func(e *wire.Event, line []byte) (more bool, err error)) error {
	dir, m, damage, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return err
	}
	if begin := m.Files[0].From; f.From > 0 && f.From < begin {
		return fmt.Errorf("the archive begins at position %d", begin)
	}
	s := &search{low: f.From, high: cmp.Or(f.To, m.Last()), query: f.query(), dir: dir, damage: damage, visit: visit}
	err = lookup.NewReader(dir, false).ReadAt(ctx, &m, func(archived *Snapshot) (err error) {
		if s.selector, err = lookup.Select(archived, s.query, s.low, s.high); err != nil {
			return err
		}
		return s.run(ctx)
	})
	if errors.Is(err, layout.ErrStop) {
		return nil
	}
	return err
}

// search is one call of Search.
type search struct {
	low, high domain.Position
	query     *Query
	selector  *lookup.Selector
	dir       storage.Store
	damage    *layout.DamageList
	visit     func(e *wire.Event, line []byte) (more bool, err error)
}

func (s *search) run(ctx context.Context) error {
	files := s.selector.Files()
	step := progress.Step{Name: "reading the archive", Total: int64(len(files))}
	for f, x := range lookup.Ahead(slices.Values(files), lookup.ReadsAtOnce, s.readIndex) {
		if err := ctx.Err(); err != nil {
			return err
		}
		progress.Report(ctx, step)
		if err := s.readFile(ctx, f, x); err != nil {
			return err
		}
		step.Done++
	}
	return nil
}

// readIndex returns nil if the index of a file would not help, or cannot be read.
func (s *search) readIndex(f *layout.File) *index.Index {
	if !s.query.NeedsIndexes() {
		return nil
	}
	x, _ := f.ReadIndex(s.dir) // reading the whole file reports an outage
	return x
}

func (s *search) readFile(ctx context.Context, f *layout.File, x *index.Index) error {
	if x == nil {
		return s.readWhole(ctx, f)
	}
	chunks, err := s.selector.Blocks(x)
	switch {
	case err != nil || len(chunks) == 0:
		return err
	case 2*len(slices.Concat(chunks...)) > len(x.Blocks): // one download is faster than a request for most chunks
		return s.readWhole(ctx, f)
	}
	if err = s.readChunks(f, x, chunks); layout.Blamed(err) == nil {
		return err
	}
	return s.checkDamage(ctx, f, err)
}

func (s *search) readChunks(f *layout.File, x *index.Index, chunks [][]int) error {
	tail, err := f.ReadTail(s.dir, x)
	if err != nil {
		return f.Blame(err)
	}
	type fetched struct {
		data codec.Pieces
		err  error
	}
	fetch := func(blocks []int) fetched {
		data, err := f.ReadChunk(s.dir, x, x.Blocks[blocks[0]].Chunk, tail)
		return fetched{data, err}
	}
	for blocks, chunk := range lookup.Ahead(slices.Values(chunks), lookup.ReadsAtOnce, fetch) {
		if chunk.err != nil {
			return f.Blame(chunk.err)
		}
		if err := f.SiftChunk(x, blocks, chunk.data, s.query.Sieve(), s.visitEvent); err != nil {
			return err
		}
	}
	return nil
}

func (s *search) readWhole(ctx context.Context, f *layout.File) error {
	downloaded := storage.NewCache(s.dir)
	defer downloaded.Close()
	if err := s.checkDamage(ctx, f, f.Verify(downloaded)); err != nil {
		return err
	}
	return f.Sift(downloaded, s.query.Sieve(), s.visitEvent)
}

// checkDamage returns ArchiveDamaged if the result of a read shows a file to be damaged, or if that was known.
func (s *search) checkDamage(ctx context.Context, f *layout.File, failure error) error {
	if err := s.damage.Absorb(ctx, failure); err != nil {
		return err
	}
	found := s.damage.Of(f)
	if found == nil {
		return nil
	}
	e := layout.ErrDamaged(found)
	e.First = f.To + 1
	return e
}

func (s *search) visitEvent(e *wire.Event, line []byte) error {
	if e.Position < s.low || e.Position > s.high {
		return nil
	}
	e.Kind = eventdata.CurrentKind(e)
	more, err := s.visit(e, line)
	if err == nil && !more {
		return layout.ErrStop
	}
	return err
}
