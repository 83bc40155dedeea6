package archive

import (
	"context"
	"errors"
	"fmt"

	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// Manifest lists the files of an archive, in the order of the log.
type Manifest struct {
	Format  string             `json:"format"`
	Files   []File             `json:"files"`
	Erased  domain.Position    `json:"erased"`            // all erasures up to this position have been applied to all files
	Erasing []domain.MessageID `json:"erasing,omitempty"` // the messages of an unfinished erasure in a closed archive
	ID      string             `json:"id,omitempty"`      // under which the broker knows a nightly archive

	HoldsRetention bool `json:"holdsRetention,omitempty"` // set by Run: the broker keeps the events that the archive lacks
}

// File is a range of the log in a file. It has the fields of the manifest's entry, without the internal methods. Transactions
// and Index are empty if the entry has moved to a part of the manifest.
type File layout.File

func manifestOf(m *layout.Manifest) Manifest {
	whole, _ := m.Whole(nil) // reads nothing
	files := make([]File, len(whole))
	for i := range files {
		files[i] = File(whole[i])
		files[i].Filter = "" // an erasure has to destroy the key, so it must not reach the output of a command
	}
	return Manifest{Format: m.Format, Files: files, Erased: m.Erased, Erasing: m.Erasing, ID: m.ID}
}

// Write seals the log, and archives everything up to the last seal. It also erases the messages that
// the log has erased, and copies missing files from the log again. The format "" stands for that of the last file. Write returns the manifest and the
// number of new files. It calls progress after each file.
func Write(ctx context.Context, from Source, dir string, format Format, progress func(done, end domain.Position)) (m Manifest, added int, err error) {
	if err := create(ctx, dir); err != nil {
		return m, 0, err
	}
	err = (&ownerGuard{source: from}).withLockedArchive(ctx, dir, func(store storage.Store, current *layout.Manifest) (err error) {
		added, err = writeLocked(ctx, current, from, store, progress, func() (int, error) { return archiveLogLocked(ctx, current, from, store, format, progress) })
		m = manifestOf(current)
		return err
	})
	return m, added, err
}

func create(ctx context.Context, location string) error {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return err
	}
	if err := dir.Create(); err != nil {
		return fmt.Errorf("make the archive: %w", err)
	}
	return nil
}

// writeLocked repairs an archive and calls extend, which returns the number of new files. If that meets a damaged file which
// can be repaired, it calls extend again. The caller must hold the archive's lock.
func writeLocked(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, progress func(done, end domain.Position),
	extend func() (int, error),
) (added int, err error) {
	for _, f := range m.Files { // a run may have ended before recording its last file in the log
		if err := writer.Note(ctx, from, &f); err != nil && !writer.IsDropped(err) {
			return 0, err
		}
	}
	lost, err := writer.Repair(ctx, m, from, dir, m.Suspects)
	if err != nil {
		return 0, err
	}
	added, err = extend()
	if before := m.Fingerprint(); layout.IsDamage(err) { // an erasure has met a damaged file
		_, failure := writer.Repair(ctx, m, from, dir, layout.Blamed(err))
		if failure == nil && m.Fingerprint() == before {
			return added, errors.Join(err, writer.CatchUp(ctx, m, from, dir, progress))
		}
		more := 0
		if err = failure; err == nil {
			more, err = extend()
		}
		added += more
	}
	return added, errors.Join(err, lost.Err())
}

// archiveLogLocked seals the log, archives its new events and applies its erasures to the files. It returns the number of files
// added. The caller must hold the archive's lock.
func archiveLogLocked(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, format Format, progress func(done, end domain.Position)) (added int, err error) {
	return archiveLogWhile(ctx, m, from, dir, format, writer.Goal{}, progress)
}

// archiveLogWhile is archiveLogLocked, with the callbacks of a goal.
func archiveLogWhile(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, format Format, goal writer.Goal,
	progress func(done, end domain.Position),
) (added int, err error) {
	if format == "" {
		format = m.LastFormat()
	}
	sealed, err := from.Seal(ctx)
	if err != nil {
		return 0, err
	}
	since := m.Last()
	if len(m.Files) == 0 { // new files already reflect all earlier erasures
		since = sealed
		m.Erased = sealed
	}
	goal.Sealed = sealed
	if added, err = writer.Extend(ctx, m, from, dir, format, goal, progress); err != nil {
		return added, err
	}
	before := m.Fingerprint()
	if err := writer.AddTrees(ctx, m, from, dir); err != nil {
		return added, err
	}
	if err := erase.Apply(ctx, m, from, dir, since); err != nil || m.Fingerprint() == before && m.Erased <= m.Last() {
		return added, err
	}
	// Verification needs the events of the applied erasures, and the log.archived events of the rewritten files, so
	// archive those too.
	since = m.Last()
	if sealed, err = from.Seal(ctx); err != nil {
		return added, err
	}
	more, err := writer.Extend(ctx, m, from, dir, format, writer.Goal{Sealed: sealed, AfterFile: goal.AfterFile}, progress)
	if err == nil {
		err = erase.Apply(ctx, m, from, dir, since)
	}
	return added + more, err
}

// ErrUnavailable marks the errors of a request to a bucket, apart from a missing file.
var ErrUnavailable = storage.ErrUnavailable

// Reach checks that dir is reachable and has a manifest, without validating it.
func Reach(ctx context.Context, dir string) error {
	store, err := storage.At(ctx, dir)
	if err != nil {
		return err
	}
	if _, err = store.ReadFile(layout.ManifestName); err != nil && !errors.Is(err, ErrUnavailable) {
		return fmt.Errorf("there is no archive in %s: %w", dir, err)
	}
	return err
}

// Repair reads every file of an archive. It copies the damaged ones from the log again, and rebuilds damaged indexes. It
// returns the manifest and the number of repaired files, and ArchiveDamaged if the log no longer has the events of some.
func Repair(ctx context.Context, from Source, location string) (all Manifest, repaired int, err error) {
	err = (&ownerGuard{source: from, mustExist: true}).withLockedArchive(ctx, location, func(dir storage.Store, m *layout.Manifest) error {
		defer func() { all = manifestOf(m) }()
		var names []string
		for _, f := range m.Files {
			names = append(names, f.Name)
		}
		lost, err := writer.Repair(ctx, m, from, dir, names)
		if err != nil {
			return err
		}
		if repaired, err = repairIndexes(ctx, dir, m, lost); err != nil {
			return err
		}
		for i, name := range names {
			if m.Files[i].Name != name {
				repaired++
			}
		}
		if _, err := archiveLogLocked(ctx, m, from, dir, "", func(_, _ domain.Position) {}); err != nil { // verification needs the new files' log.archived events
			return err
		}
		return lost.Err()
	})
	return all, repaired, err
}
