package archive

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// session holds the state of an erasure run on an archive. Its steps share a cache of downloaded files and their
// indexes.
type session struct {
	from   Source
	dir    storage.Cache
	reader *Reader
	m      *Manifest // set once the archive is locked

	// The damaged files that may hold something of the erasures that the log has recorded. Those stay pending.
	unapplied damageList
}

func newSession(from Source, dir storage.Store) *session {
	cache := storage.NewCache(dir)
	return &session{from: from, dir: cache, reader: &Reader{dir: cache, slots: make(chan struct{}, 1), erasing: true}}
}

// session starts an erasure session. The caller holds the archive's lock.
func (m *Manifest) session(from Source, dir storage.Store) *session {
	w := newSession(from, dir)
	w.m = m
	return w
}

func (w *session) close() { w.dir.Close() }

// read calls the use function with a snapshot of the archive, based on the session's in-memory manifest.
func (w *session) read(ctx context.Context, use func(*Snapshot) error) error {
	s := w.reader.view(ctx, w.m)
	defer s.closeCursor()
	return use(s)
}

// readIntact is like read, but skips damaged files. It returns those as damage.
func (w *session) readIntact(ctx context.Context, use func(*Snapshot) error) (damage, err error) {
	ctx, skipped := SkipDamaged(ctx)
	err = w.read(ctx, use)
	return skipped(), err
}

// keep keeps the file that contains a position in the cache, because the erasure will need it again.
func (s *Snapshot) keep(p eventstore.Position) {
	if cache, ok := s.dir.Store.(storage.Cache); ok {
		cache.Keep(s.files[s.fileAt(p)].Name)
	}
}

// Erase applies the log's erasures to an archive, as Write does. In events that the log has dropped, it also erases
// other data that matches the selection: occurrences of the routing key, and former schedules.
func Erase(ctx context.Context, from Source, dir string, r Selection) (left Leftovers, err error) {
	err = edit(ctx, from, dir, func(dir storage.Store, m *Manifest) error {
		b, selected := m.batch(from, dir, m.last()), &request{Selection: r}
		defer b.close()
		if b.dropped, err = lastDropped(ctx, from); err == nil {
			err = b.apply(ctx, []*request{selected})
		}
		left = selected.left
		return err
	})
	return left, err
}

// erase applies the erasures of the log to the files of the archive. since is the last position of the
// archive before this run.
func (m *Manifest) erase(ctx context.Context, from Source, dir storage.Store, since eventstore.Position) error {
	b := m.batch(from, dir, since)
	defer b.close()
	events, last, err := b.pending(ctx, since)
	if err != nil {
		return err
	} else if len(events) == 0 {
		return b.advance(last)
	}
	if b.dropped, err = lastDropped(ctx, from); err != nil {
		return err
	}
	return b.apply(ctx, nil)
}

func (m *Manifest) batch(from Source, dir storage.Store, since eventstore.Position) *batch {
	log, _ := from.(ErasingSource)
	return &batch{session: m.session(from, dir), log: log, since: since}
}

// advance notes that the erasures up to a position are applied, unless a damaged file has prevented that.
func (w *session) advance(last eventstore.Position) error {
	if err := w.unapplied.err(); err != nil || w.m.Erased == last {
		return err
	}
	w.m.Erased = last
	return w.m.saveEnd(w.dir)
}

// pending returns the message.erased events that may not be applied to the files yet, and the last position examined.
// Events after since are read from the log.
func (w *session) pending(ctx context.Context, since eventstore.Position) (events []wire.Event, last eventstore.Position, err error) {
	if last = max(w.m.last(), w.m.Erased); w.m.Erased < since && len(w.m.Files) > 0 { // an earlier run was interrupted before it applied its erasures
		err = w.read(ctx, func(s *Snapshot) error {
			return s.each(search{low: w.m.Erased + 1, high: since, may: (*keys).mayErase}, func(e *wire.Event) (bool, error) {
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
	for e, err := range w.from.Events(ctx, eventstore.MessageErased, max(since, w.m.Erased)+1) {
		if err != nil {
			return nil, 0, fmt.Errorf("ask which messages were erased: %w", err)
		}
		events, last = append(events, e), max(last, e.Position)
	}
	return events, last, nil
}

// filesOf returns the indexes of the files that contain the given sorted positions.
func (s *Snapshot) filesOf(positions []eventstore.Position) (numbers []int) {
	for i, f := range s.files {
		if n, _ := slices.BinarySearch(positions, f.From); n < len(positions) && positions[n] <= f.To {
			numbers = append(numbers, i)
		}
	}
	return numbers
}

// verify checks the files that contain the given sorted positions.
func (w *session) verify(s *Snapshot, positions []eventstore.Position) error {
	for _, i := range s.filesOf(positions) {
		f := s.files[i]
		err := f.verify(w.dir)
		if w.dir.Keep(f.Name); err == nil {
			_, err = sealed{s}.segments(i)
		} else {
			err = s.skip(f, err)
		}
		if err != nil {
			return fmt.Errorf("erase messages in %s: %w", f.Name, err)
		}
	}
	return nil
}

// rewriteAll rewrites every intact file that the erasures affect, and adds the others to w.unapplied. Once a message's
// routing key is erased, the key's other occurrences can no longer be found. So it goes from newest to oldest, in case
// it is interrupted. dropped is the position up to which the log has dropped events.
func (w *session) rewriteAll(ctx context.Context, to Source, x *erasures, last, dropped eventstore.Position) error {
	var changed []int
	damage, err := w.readIntact(ctx, func(s *Snapshot) error {
		var changing []eventstore.Position
		for _, p := range x.positions() {
			e, err := s.Event(p)
			if e == nil && err == nil {
				continue
			}
			if err == nil {
				var changes bool
				if changes, err = x.changes(s, e); changes {
					changing = append(changing, p)
				}
			}
			if err != nil {
				return fmt.Errorf("erase messages in %s: %w", s.files[s.fileAt(p)].Name, err)
			}
		}
		err := w.verify(s, changing)
		changed = slices.DeleteFunc(s.filesOf(changing), func(i int) bool { return s.skipped.of(&s.files[i].File) != nil })
		return err
	})
	w.unapplied.add(damage)
	for _, i := range slices.Backward(changed) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			break
		}
		name := w.m.Files[i].Name
		err = w.m.redact(ctx, to, w.dir, i, last, dropped, func(e *wire.Event, limited bool) bool {
			changed, _ := x.apply(e, limited) // cannot fail: the same call has just succeeded
			return changed
		})
		if err != nil {
			return fmt.Errorf("erase messages in %s: %w", name, err)
		}
	}
	return err
}

// changes reports whether the erasures change an event of a snapshot.
func (x *erasures) changes(s *Snapshot, e *wire.Event) (bool, error) {
	segments, err := sealed{s}.segments(s.fileAt(e.Position))
	if err != nil {
		return false, err
	}
	return x.apply(new(*e), segments.At(e.Position) == nil)
}
