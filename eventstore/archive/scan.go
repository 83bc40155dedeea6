package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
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
	RoutingKey   string
}

// Search visits the events that may match a filter, each with its line. The caller still has to check each event, except for its
// position. Search reports each file that it opens to [progress.With].
//
// It checks the digest of a file before it visits the file's events, and stops at a damaged file with ArchiveDamaged, whose field
// First says where to continue. Files that cannot match are neither read nor checked. In a search for kinds or for a message, the
// same goes for blocks, so it may visit some events of a file before it meets damage there.
func Search(ctx context.Context, location string, f Filter, visit func(e *wire.Event, line []byte) (more bool, err error)) error {
	dir, m, damage, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return err
	}
	if begin := m.Files[0].From; f.From > 0 && f.From < begin {
		return fmt.Errorf("the archive begins at position %d", begin)
	}
	s := &search{Filter: f, dir: dir, damage: damage, visit: visit, mayMatch: index.MayMatch(f.Since, f.Until, f.Kinds, f.RoutingKey)}
	files := slices.DeleteFunc(slices.Clone(m.Files), func(file layout.File) bool { return !s.mayBeIn(&file) })
	for i := range files {
		if err := ctx.Err(); err != nil {
			return err
		}
		progress.Report(ctx, progress.Step{Name: "reading the archive", Done: int64(i), Total: int64(len(files))})
		if err := s.readFile(ctx, &files[i]); errors.Is(err, layout.ErrStop) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return nil
}

// search is one call of Search.
type search struct {
	Filter
	dir      storage.Store
	damage   *layout.DamageList
	mayMatch func(*index.Keys) bool
	visit    func(e *wire.Event, line []byte) (more bool, err error)
}

func (s *search) overlaps(first, last domain.Position) bool {
	return last >= s.From && (s.To == 0 || first <= s.To)
}

func (s *search) may(k *index.Keys) bool {
	return s.mayMatch(k) && (s.MessageID == 0 || index.HasAny(k.Named, s.MessageID))
}

// readsBlocks reports whether the search may read parts of files.
func (s *search) readsBlocks() bool { return len(s.Kinds) > 0 || s.MessageID != 0 }

// mayBeIn reports whether the manifest's entry of a file allows that it has wanted events.
func (s *search) mayBeIn(f *layout.File) bool {
	if !s.overlaps(f.From, f.To) {
		return false
	}
	summary := f.ReadSummary()
	return summary == nil || s.may(summary)
}

func (s *search) readFile(ctx context.Context, f *layout.File) error {
	summary := f.ReadSummary()
	// A file with many keys has no filter in the manifest, but its index has one for each block.
	keyNeedsIndex := s.RoutingKey != "" && summary != nil && summary.Detailed() && len(summary.Terms) == 0
	if !s.readsBlocks() && !keyNeedsIndex {
		return s.readWhole(ctx, f)
	}
	x, err := f.ReadIndex(s.dir)
	if err != nil || x == nil {
		return s.readWhole(ctx, f)
	}
	blocks := slices.DeleteFunc(slices.Clone(x.Blocks), func(b index.Block) bool { return !s.overlaps(b.First, b.Last) || !s.may(&b.Keys) })
	switch {
	case len(blocks) == 0:
		return nil
	case !s.readsBlocks() || 2*len(blocks) > len(x.Blocks): // one download is faster than a request for most chunks
		return s.readWhole(ctx, f)
	}
	err = f.EachInBlocks(s.dir, x, blocks, s.visitEvent)
	if layout.Blamed(err) == nil {
		return err
	}
	return s.checkDamage(ctx, f, err)
}

func (s *search) readWhole(ctx context.Context, f *layout.File) error {
	if err := s.checkDamage(ctx, f, f.Verify(s.dir)); err != nil {
		return err
	}
	return f.Each(s.dir, s.visitEvent)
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
	if !s.overlaps(e.Position, e.Position) {
		return nil
	}
	e.Kind = eventdata.CurrentKind(e)
	more, err := s.visit(e, line)
	if err == nil && !more {
		return layout.ErrStop
	}
	return err
}
