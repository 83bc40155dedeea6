package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// Read visits the events from position first to position last, each with its line. 0 means no
// bound. Read checks the digest of a file before it visits the events of the file.
func Read(dir string, first, last eventstore.Position, visit func(e *wire.Event, line []byte) (more bool, err error)) error {
	store, m, err := openNonEmpty(context.Background(), dir)
	if _, one := errors.AsType[*fileError](err); one { // tolerate missing files outside the requested range
		err = m.checkRange(store, first, last)
	}
	if err != nil {
		return err
	}
	return m.read(store, first, last, visit)
}

// checkRange checks that each archive file with events between positions first and last exists and has the size
// recorded in the manifest. If last is 0, there is no upper bound.
func (m *Manifest) checkRange(dir storage.Store, first, last eventstore.Position) error {
	sizes, err := dir.List()
	if err != nil {
		return err
	}
	part := Manifest{Files: slices.DeleteFunc(slices.Clone(m.Files), func(f File) bool { return f.To < first || last > 0 && f.From > last })}
	return part.checkSizes(dir, sizes)
}

func (m *Manifest) read(dir storage.Store, first, last eventstore.Position, visit func(e *wire.Event, line []byte) (more bool, err error)) error {
	if begin := m.Files[0].From; first > 0 && first < begin {
		return fmt.Errorf("the archive begins at position %d", begin)
	}
	for _, f := range m.Files {
		if f.To < first || (last > 0 && f.From > last) {
			continue
		}
		if err := f.verify(dir); err != nil {
			return err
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

// openNonEmpty opens the archive at a location and reads its manifest. It fails if the manifest lists no files.
func openNonEmpty(ctx context.Context, location string) (dir storage.Store, m Manifest, err error) {
	if dir, err = storage.At(ctx, location); err == nil {
		m, err = filled(dir)
	}
	return dir, m, err
}

func filled(dir storage.Store) (Manifest, error) {
	m, err := open(dir)
	if err == nil && len(m.Files) == 0 {
		err = fmt.Errorf("there is no archive in %s: it has no %s that names a file", dir, manifestName)
	}
	return m, err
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
