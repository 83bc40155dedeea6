package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"syscall"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// fileError is an error that one file of the archive may have caused.
type fileError struct {
	name string
	err  error
}

func (e *fileError) Error() string { return e.err.Error() }
func (e *fileError) Unwrap() error { return e.err }

// blame attaches the file's name to a read error, so that the archiver knows which file to check.
func (f *File) blame(err error) error {
	if err == nil {
		return nil
	}
	return &fileError{f.Name, err}
}

// blamed returns the names of the files to which an error is attributed.
func blamed(err error) (names []string) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first
	case *fileError:
		return []string{e.name}
	case interface{ Unwrap() error }:
		return blamed(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			names = append(names, blamed(part)...)
		}
	}
	return names
}

// inspect reads the file and its Merkle tree, and returns any corruption as damage. A storage outage is returned as err
// instead. The index is not checked, because readers can work without it.
func (f *File) inspect(ctx context.Context, dir storage.Store) (damage, err error) {
	if damage = f.compareDigest(dir); damage == nil {
		_, _, damage = f.openTree(dir)
	}
	return asDamage(ctx, damage)
}

// inspect checks one part file of the manifest for damage, like File.inspect. A running broker has the part's entries
// in memory, so it would not otherwise notice its loss.
func (p part) inspect(ctx context.Context, dir storage.Store) (damage, err error) {
	_, err = p.read(dir)
	return asDamage(ctx, err)
}

// asDamage classifies a read failure. It returns it as damage if the file is missing or corrupt, and as err if the
// storage is inaccessible or the context has ended.
func asDamage(ctx context.Context, failure error) (damage, err error) {
	errno, failed := errors.AsType[syscall.Errno](failure)
	if ctx.Err() != nil || errors.Is(failure, ErrUnavailable) || failed && errno != syscall.ENOENT && errno != syscall.EIO {
		return nil, cmp.Or(ctx.Err(), failure)
	}
	return failure, nil
}

func (f *File) compareDigest(dir storage.Store) error {
	file, err := dir.Open(f.Name, storage.UnknownSize)
	if err != nil {
		return err
	}
	defer file.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, file); err != nil {
		return err
	}
	if eventstore.Digest(sum.Sum(nil)) != f.SHA256 {
		return fmt.Errorf("%s is not what was archived: its SHA-256 differs from the manifest's", dir.Path(f.Name))
	}
	return nil
}

// incomplete returns the files that a storage listing shows as missing, of the wrong size, or without their .tree file.
func (m *Manifest) incomplete(sizes map[string]int64) (names []string) {
	for i := range m.Files {
		f := &m.Files[i]
		_, tree := sizes[f.treeName()]
		f.Tree = f.Tree || tree // restore the flag, which older releases drop when they save the manifest
		if size, found := sizes[f.Name]; !found || size != f.Size || f.Tree && !tree {
			names = append(names, f.Name)
		}
	}
	return names
}

// repair checks the named files, and recreates the damaged ones from the log. It returns an error for each damaged file
// whose events are no longer in the log.
func (m *Manifest) repair(ctx context.Context, from Source, dir storage.Store, suspects []string) (lost map[string]error, err error) {
	if len(suspects) == 0 {
		return nil, nil
	}
	if err := m.repairParts(ctx, dir, suspects); err != nil {
		return nil, err
	}
	log, err := readExtent(ctx, from)
	if err != nil {
		return nil, err
	}
	lost, suspects = map[string]error{}, slices.Sorted(slices.Values(suspects))
	for i, f := range m.Files {
		if _, suspect := slices.BinarySearch(suspects, f.Name); !suspect {
			continue
		}
		damage, err := f.inspect(ctx, dir)
		switch {
		case err != nil:
			return nil, err
		case damage == nil:
		case f.From <= log.dropped && (!f.kept() || f.Seal != log.droppedAt):
			lost[f.Name] = damage
		default:
			if err := m.verifyLog(ctx, from, i); err != nil {
				return nil, fmt.Errorf("%w, and cannot be written again: %w", damage, err)
			}
			if err := m.copyAgain(ctx, from, dir, i); err != nil {
				return nil, err
			}
		}
	}
	return lost, nil
}

// repairParts checks the manifest's part files that are named in suspects, and rewrites the damaged ones.
func (m *Manifest) repairParts(ctx context.Context, dir storage.Store, suspects []string) error {
	for i, p := range m.parts {
		if !slices.Contains(suspects, p.Name) {
			continue
		}
		damage, err := p.inspect(ctx, dir)
		if damage != nil {
			m.parts[i].SHA256 = eventstore.Digest{} // clearing the digest makes save write this part of the manifest again
			err = m.save(dir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// lostError describes the first of the files that cannot be repaired, if there are any.
func lostError(lost map[string]error) error {
	if len(lost) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(lost)))
	return fmt.Errorf("the log no longer has the events of a damaged file (%d in all), so put it back from a backup: %w", len(lost), lost[first])
}

// verifyLog checks that the log continues the archive, and that the log's copy of a file's events matches its seals.
func (m *Manifest) verifyLog(ctx context.Context, from Source, i int) error {
	var cursor eventstore.ChainPoint
	if i > 0 {
		cursor = m.Files[i-1].cursor()
	}
	for cursor.To < m.Files[i].To {
		page, err := verifyPage(ctx, from, cursor)
		if err != nil {
			return err
		} else if page.Seals == 0 {
			return errors.New("the log lacks its seals, or the archive belongs to another log")
		}
		cursor = page.End
	}
	_, err := verifyPage(ctx, from, m.end())
	return err
}

// copyAgain replaces a file with a new copy of its events in the log.
func (m *Manifest) copyAgain(ctx context.Context, from Source, dir storage.Store, i int) error {
	f := m.Files[i]
	f.Erased, f.Writer, f.Receipt = max(m.Erased, f.Erased+1), m.writer, "" // the new copy needs a different file name
	if err := f.fill(ctx, from, dir, f.Events, i == 0); err != nil {
		return fmt.Errorf("archive positions %d to %d again: %w", f.From, f.To, err)
	}
	f.Transactions = cmp.Or(m.Files[i].Transactions, f.Transactions) // keep the old transaction boundaries, which a restored log no longer knows
	return m.supersede(ctx, from, dir, i, &f)
}
