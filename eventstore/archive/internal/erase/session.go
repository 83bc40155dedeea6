package erase

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
)

// Session holds the state of an erasure run on an archive. Its steps share a cache of downloaded files and their
// indexes.
type Session struct {
	From     writer.Source
	Dir      storage.Cache
	Reader   *lookup.Reader
	Manifest *layout.Manifest // set once the archive is locked

	archiver     Archiver
	onlyArchived bool // erasures whose events are not in the archive yet stay pending

	// The damaged files that may hold something of the erasures that the log has recorded. Those stay pending.
	unerasedDamagedFiles layout.DamageList
}

// Archiver lets a broker go on archiving during an erasure. Both functions may be nil.
type Archiver struct {
	AfterFile func() error // see writer.Goal
	// KeepUp appends files to the session's manifest if new events are due. It is called at least each keepUpInterval, also
	// while the session reads, but never while the log erases for it. It must change no listed file, and has to keep retention from
	// dropping the new events: for them, the session relies on the edits that the log records.
	KeepUp func(ctx context.Context) error
}

const keepUpInterval = 250 * time.Millisecond

// keepUpDuring calls KeepUp while search runs. If that fails, it ends the context of search.
func (a Archiver) keepUpDuring(ctx context.Context, search func(context.Context) error) error {
	if a.KeepUp == nil {
		return search(ctx)
	}
	searching, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		keeper  sync.WaitGroup
		failure error
	)
	keeper.Go(func() {
		defer cancel()
		for failure = a.KeepUp(ctx); failure == nil && supervise.Sleep(searching, keepUpInterval); {
			failure = a.KeepUp(ctx)
		}
	})
	err := search(searching)
	cancel()
	keeper.Wait()
	if failure != nil {
		return &archivingError{failure}
	}
	return err
}

// archivingError is a failure of Archiver.KeepUp, after which the manifest may have an unsaved entry.
type archivingError struct{ error }

func (e *archivingError) Unwrap() error { return e.error }

// NewSession starts a session that only reads until its Manifest is set.
func NewSession(from writer.Source, dir storage.Store) *Session {
	cache := storage.NewCache(dir)
	return &Session{From: from, Dir: cache, Reader: lookup.NewReader(cache, true)}
}

// Locked starts an erasure session. The caller holds the archive's lock.
func Locked(m *layout.Manifest, from writer.Source, dir storage.Store) *Session {
	w := NewSession(from, dir)
	w.Manifest = m
	return w
}

// Close deletes the downloaded files.
func (w *Session) Close() { w.Dir.Close() }

// ReadIntact calls use with a snapshot of the session's manifest that skips damaged files. It returns those as damage.
func (w *Session) ReadIntact(ctx context.Context, use func(*lookup.Snapshot) error) (damage, err error) {
	ctx, skipped := layout.SkipDamaged(ctx)
	stored := w.Manifest.Stored()
	err = w.archiver.keepUpDuring(ctx, func(ctx context.Context) error { return w.Reader.ReadListing(ctx, stored, use) })
	return skipped(), err
}

// Apply applies the erasures of the log to the files of the archive. since is the last position of the
// archive before this run.
func Apply(ctx context.Context, m *layout.Manifest, from writer.Source, dir storage.Store, since domain.Position) error {
	b := newRequestBatch(m, from, dir, since)
	defer b.Close()
	events, last, err := b.pendingErasureEvents(ctx, since)
	if err != nil {
		return err
	} else if len(events) == 0 {
		return b.markErasedUpTo(last)
	}
	return b.applyToFiles(ctx, nil)
}

// ApplyArchived applies the erasures whose own events are in the archive. They cannot concern later events, so further files
// may be written meanwhile.
func ApplyArchived(ctx context.Context, m *layout.Manifest, from writer.Source, dir storage.Store) error {
	b := newRequestBatch(m, from, dir, m.Last())
	defer b.Close()
	b.onlyArchived = true
	return b.applyToFiles(ctx, nil)
}

func newRequestBatch(m *layout.Manifest, from writer.Source, dir storage.Store, since domain.Position) *requestBatch {
	log, _ := from.(ErasingSource)
	return &requestBatch{Session: Locked(m, from, dir), log: log, endBeforeCatchUp: since}
}

// markErasedUpTo notes that the erasures up to a position are applied, unless a damaged file has prevented that.
func (w *Session) markErasedUpTo(last domain.Position) error {
	if err := w.unerasedDamagedFiles.Err(); err != nil || w.Manifest.Erased == last {
		return err
	}
	w.Manifest.Erased = last
	return w.Manifest.SaveEnd(w.Dir)
}

// pendingErasureEvents returns the message.erased events that may not be applied to the files yet, and the last position examined.
// Events after since are read from the log.
func (w *Session) pendingErasureEvents(ctx context.Context, since domain.Position) (events []wire.Event, last domain.Position, err error) {
	last = max(w.Manifest.Last(), w.Manifest.Erased)
	if w.Manifest.Erased < since && len(w.Manifest.Files) > 0 { // an earlier run was interrupted before it applied its erasures
		err = w.Reader.ReadAt(ctx, w.Manifest, func(s *lookup.Snapshot) error {
			return lookup.Each(s, lookup.Search{Low: w.Manifest.Erased + 1, High: since, May: (*index.Keys).MayErase}, func(e *wire.Event) (bool, error) {
				if e.Kind == string(eventstore.MessageErased) {
					events = append(events, *e)
				}
				return true, nil
			})
		})
		if err != nil {
			return nil, 0, err
		}
	}
	if w.onlyArchived {
		return events, last, nil
	}
	for e, err := range w.From.Events(ctx, eventstore.MessageErased, max(since, w.Manifest.Erased)+1) {
		if errors.Is(err, &domain.Error{Code: domain.EventsGone}) && since < w.Manifest.Last() { // retention has followed this run
			return w.pendingErasureEvents(ctx, w.Manifest.Last())
		} else if err != nil {
			return nil, 0, fmt.Errorf("ask which messages were erased: %w", err)
		}
		events = append(events, e)
		last = max(last, e.Position)
	}
	return events, last, nil
}

// rewriteAll rewrites every intact file that the erasures affect, and adds the others to unerasedDamagedFiles. Once a message's
// routing key is erased, the key's other occurrences can no longer be found. So it goes from newest to oldest, in case
// it is interrupted. dropped is the position up to which the log has dropped events.
func (w *Session) rewriteAll(ctx context.Context, to writer.Source, x *erasures, last, dropped domain.Position) error {
	var changed []int
	damage, err := w.ReadIntact(ctx, func(s *lookup.Snapshot) (err error) {
		var changing []domain.Position
		for _, p := range x.affectedPositions() {
			if changes, err := x.changesEventAt(s, p); err != nil {
				return fmt.Errorf("erase at position %d: %w", p, err)
			} else if changes {
				changing = append(changing, p)
			}
		}
		changed, err = lookup.VerifyFiles(s, changing)
		return err
	})
	w.unerasedDamagedFiles.Add(damage)
	slices.Reverse(changed)
	files := rewriter{manifest: w.Manifest, log: to, dir: w.Dir, erasures: x, erasedTo: last, droppedTo: dropped}
	for some := range slices.Chunk(changed, min(writer.Concurrency(to), storage.MaxOpenCachedFiles)) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			break
		}
		if err = files.rewriteFiles(ctx, some); err == nil && w.archiver.KeepUp != nil {
			err = w.archiver.KeepUp(ctx)
		}
	}
	return err
}

// changesEventAt reports whether the erasures change the event at a position.
func (x *erasures) changesEventAt(s *lookup.Snapshot, p domain.Position) (bool, error) {
	e, err := s.Event(p)
	if e == nil {
		return false, err
	}
	segments, err := lookup.SegmentsAt(s, p)
	if err != nil {
		return false, err
	}
	return x.apply(new(*e), segments.At(e.Position) == nil)
}
