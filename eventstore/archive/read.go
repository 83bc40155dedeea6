package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// Read visits the events from position first to position last, each with its line. 0 means no bound. Read checks the
// digest of a file before it visits the events of the file. It stops at a damaged file with ArchiveDamaged, whose field
// First says where to continue.
func Read(location string, first, last eventstore.Position, visit func(e *wire.Event, line []byte) (more bool, err error)) error {
	ctx := context.Background()
	dir, m, damage, err := openDamaged(ctx, location)
	if err != nil {
		return err
	}
	if begin := m.Files[0].From; first > 0 && first < begin {
		return fmt.Errorf("the archive begins at position %d", begin)
	}
	for _, f := range m.Files {
		if f.To < first || (last > 0 && f.From > last) {
			continue
		}
		if err := damage.absorb(ctx, f.verify(dir)); err != nil {
			return err
		} else if found := damage.of(&f); found != nil {
			e := errDamaged(found)
			e.First = f.To + 1
			return e
		}
		err := f.each(dir, func(e *wire.Event, line []byte) error {
			if e.Position < first || (last > 0 && e.Position > last) {
				return nil
			}
			e.Kind = currentKind(e)
			more, err := visit(e, line)
			if err == nil && !more {
				return errStop
			}
			return err
		})
		if errors.Is(err, errStop) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ErrUnavailable marks the errors of a request to a bucket, apart from a missing file.
var ErrUnavailable = storage.ErrUnavailable

// Reach checks that dir is reachable and has a manifest, without validating it.
func Reach(ctx context.Context, dir string) error {
	store, err := storage.At(ctx, dir)
	if err != nil {
		return err
	}
	if _, err = store.ReadFile(manifestName); err != nil && !errors.Is(err, ErrUnavailable) {
		return fmt.Errorf("there is no archive in %s: %w", dir, err)
	}
	return err
}

// openDamaged reads the manifest of the archive at a location, and lists the files that are missing or have the wrong size.
// It fails if the manifest lists no files.
func openDamaged(ctx context.Context, location string) (dir storage.Store, m Manifest, damage *damageList, err error) {
	if dir, err = storage.At(ctx, location); err != nil {
		return nil, m, nil, err
	}
	if m, err = open(dir); err == nil && len(m.Files) == 0 {
		err = fmt.Errorf("there is no archive in %s: it has no %s that names a file", dir, manifestName)
	}
	damage = new(damageList)
	return dir, m, damage, damage.absorb(ctx, err)
}

// currentKind returns today's name of an event's kind. Format 1 had other names for some.
func currentKind(e *wire.Event) string {
	if rest, renamed := strings.CutPrefix(e.Kind, "replay."); renamed {
		return "republish." + rest
	}
	if e.Kind == string(eventstore.MessageRecovered) && bytes.HasPrefix(e.Data, []byte(`{"to":`)) {
		return string(eventstore.MessageRedriven)
	}
	return e.Kind
}

// verify compares the digest of a file with the manifest. For a damaged NDJSON file, the error has
// the last position that can be read.
func (f *File) verify(dir storage.Store) (err error) {
	defer func() { err = f.blame(err) }()
	path := dir.Path(f.Name)
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return err
	}
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	if err := errors.Join(err, file.Close()); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	if eventstore.Digest(sum.Sum(nil)) == f.SHA256 {
		return nil
	}
	if f.Format == Parquet { // the Parquet library must not be given a damaged file
		return fmt.Errorf("%s is not what was archived: its SHA-256 differs from the manifest's", path)
	}
	last := f.From - 1
	err = f.each(dir, func(e *wire.Event, _ []byte) error {
		last = e.Position
		return nil
	})
	if err == nil {
		return fmt.Errorf("%s is not what was archived: its SHA-256 differs from the manifest's, though it can be read to its end", path)
	}
	return fmt.Errorf("%s is not what was archived: it is damaged behind position %d: %w", path, last, err)
}

// errStop ends an iteration early. It is not io.EOF, because reading a truncated file may return that.
var errStop = errors.New("enough")

// each visits the events of a file until an error.
func (f *File) each(dir storage.Store, visit func(e *wire.Event, line []byte) error) (err error) {
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return f.blame(err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	var (
		events int64
		failed error // error returned by visit
	)
	err = f.Format.codec().read(file, func(e *wire.Event, line []byte) error {
		events++
		failed = visit(e, line)
		return failed
	})
	switch {
	case failed != nil:
		return failed
	case err != nil:
		return f.blame(fmt.Errorf("read %s: %w", f.Name, err))
	case events != f.Events:
		return f.blame(fmt.Errorf("%s has %d events, and the manifest says %d", f.Name, events, f.Events))
	}
	return nil
}
