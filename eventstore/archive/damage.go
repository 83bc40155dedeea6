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
	"strings"
	"sync"
	"syscall"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// fileError is an error that one file of the archive may have caused.
type fileError struct {
	name     string
	from, to eventstore.Position
	err      error
}

func (e *fileError) Error() string { return e.err.Error() }
func (e *fileError) Unwrap() error { return e.err }

// blame attributes a read error to the file, so that callers know which file to skip, check or repair.
func (f *File) blame(err error) error {
	if err == nil {
		return nil
	}
	return &fileError{f.Name, f.From, f.To, err}
}

// fileErrors returns the parts of an error that are attributed to files.
func fileErrors(err error) (all []*fileError) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first
	case *fileError:
		return []*fileError{e}
	case interface{ Unwrap() error }:
		return fileErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			all = append(all, fileErrors(part)...)
		}
	}
	return all
}

// blamed returns the names of the files to which an error is attributed.
func blamed(err error) (names []string) {
	for _, e := range fileErrors(err) {
		names = append(names, e.name)
	}
	return names
}

// damageList collects the damaged files that an operation has gone on without. It is safe for concurrent use.
type damageList struct {
	mu    sync.Mutex
	files map[string]*fileError
}

type damageKey struct{}

// SkipDamaged returns a context in which a Reader treats the damaged parts of an archive as empty, instead of failing.
// Results may then be incomplete. The returned function reports that as ArchiveDamaged, and returns nil if nothing was
// skipped.
func SkipDamaged(ctx context.Context) (_ context.Context, skipped func() error) {
	list := new(damageList)
	return context.WithValue(ctx, damageKey{}, list), list.err
}

func (d *damageList) add(damage error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.files == nil {
		d.files = map[string]*fileError{}
	}
	for _, e := range fileErrors(damage) {
		// Keep only the text of the cause, so that a truncated file is not mistaken for a lost database connection.
		d.files[e.name] = cmp.Or(d.files[e.name], &fileError{e.name, e.from, e.to, errors.New(e.Error())})
	}
}

// absorb adds a read error to the list if a damaged file has caused it. It returns any other error.
func (d *damageList) absorb(ctx context.Context, failure error) error {
	damage, err := asDamage(ctx, failure)
	if fileErrors(damage) == nil {
		return cmp.Or(err, damage)
	}
	d.add(damage)
	return nil
}

// of returns the damage of a file, or nil.
func (d *damageList) of(f *File) *fileError {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.files[f.Name]
}

// list returns the damaged files in the order of the log.
func (d *damageList) list() []*fileError {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.SortedFunc(maps.Values(d.files), func(a, b *fileError) int { return cmp.Compare(a.from, b.from) })
}

// err returns ArchiveDamaged, or nil if the list is empty.
func (d *damageList) err() error {
	if files := d.list(); len(files) > 0 {
		return errDamaged(files...)
	}
	return nil
}

// describedFiles is how many damaged files an error describes one by one.
const describedFiles = 20

func errDamaged(files ...*fileError) *eventstore.Error {
	texts, causes := []string{}, []error{}
	for i, f := range files {
		if causes = append(causes, f); i < describedFiles {
			texts = append(texts, fmt.Sprintf("positions %d to %d (%v)", f.from, f.to, f))
		}
	}
	if more := len(files) - describedFiles; more > 0 {
		texts = append(texts, fmt.Sprintf("%d more files up to position %d", more, files[len(files)-1].to))
	}
	e := eventstore.NewError(eventstore.ArchiveDamaged, "The archive is damaged at %s.", strings.Join(texts, ", and at "))
	e.Cause = errors.Join(causes...)
	return e
}

func isDamage(err error) bool {
	return errors.Is(err, &eventstore.Error{Code: eventstore.ArchiveDamaged})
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
