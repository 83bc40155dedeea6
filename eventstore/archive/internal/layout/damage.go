package layout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// FileError is an error that one file of the archive may have caused.
type FileError struct {
	Name     string
	From, To domain.Position
	err      error
}

func (e *FileError) Error() string { return e.err.Error() }

func (e *FileError) Unwrap() error { return e.err }

// Blame attributes a read error to the file, so that callers know which file to skip, check or repair.
func (f *File) Blame(err error) error {
	if err == nil {
		return nil
	}
	return &FileError{f.Name, f.From, f.To, err}
}

// fileErrors returns the parts of an error that are attributed to files.
func fileErrors(err error) (all []*FileError) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first
	case *FileError:
		return []*FileError{e}
	case interface{ Unwrap() error }:
		return fileErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			all = append(all, fileErrors(part)...)
		}
	}
	return all
}

// Blamed returns the names of the files to which an error is attributed.
func Blamed(err error) (names []string) {
	for _, e := range fileErrors(err) {
		names = append(names, e.Name)
	}
	return names
}

// DamageList collects the damaged files that an operation has gone on without. It is safe for concurrent use.
type DamageList struct {
	mu    sync.Mutex
	files map[string]*FileError
}

type damageContextKey struct{}

// SkipDamaged returns a context in which lookups skip damaged files, and a function that returns their error.
func SkipDamaged(ctx context.Context) (_ context.Context, skipped func() error) {
	list := new(DamageList)
	return context.WithValue(ctx, damageContextKey{}, list), list.Err
}

// SkippedIn returns the list of a context from SkipDamaged, or nil.
func SkippedIn(ctx context.Context) *DamageList {
	list, _ := ctx.Value(damageContextKey{}).(*DamageList)
	return list
}

// Add adds the files to which an error is attributed.
func (d *DamageList) Add(damage error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.files == nil {
		d.files = map[string]*FileError{}
	}
	for _, e := range fileErrors(damage) {
		// Keep only the text of the cause, so that a truncated file is not mistaken for a lost database connection.
		d.files[e.Name] = cmp.Or(d.files[e.Name], &FileError{e.Name, e.From, e.To, errors.New(e.Error())})
	}
}

// Absorb adds a read error to the list if a damaged file has caused it. It returns any other error.
func (d *DamageList) Absorb(ctx context.Context, failure error) error {
	damage, err := classifyReadError(ctx, failure)
	if fileErrors(damage) == nil {
		return cmp.Or(err, damage)
	}
	d.Add(damage)
	return nil
}

// Of returns the damage of a file, or nil.
func (d *DamageList) Of(f *File) *FileError {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.files[f.Name]
}

// Has reports whether a file is in the list.
func (d *DamageList) Has(f *File) bool { return d.Of(f) != nil }

// Any reports whether the list has a file.
func (d *DamageList) Any() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.files) > 0
}

// List returns the damaged files in the order of the log.
func (d *DamageList) List() []*FileError {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.SortedFunc(maps.Values(d.files), func(a, b *FileError) int { return cmp.Compare(a.From, b.From) })
}

// Err returns ArchiveDamaged, or nil if the list is empty.
func (d *DamageList) Err() error {
	if files := d.List(); len(files) > 0 {
		return ErrDamaged(files...)
	}
	return nil
}

// maxDescribedFiles is how many damaged files an error describes one by one.
const maxDescribedFiles = 20

// ErrDamaged returns the ArchiveDamaged error that names some files.
func ErrDamaged(files ...*FileError) *domain.Error {
	texts := []string{}
	causes := []error{}
	for i, f := range files {
		causes = append(causes, f)
		if i < maxDescribedFiles {
			texts = append(texts, fmt.Sprintf("positions %d to %d (%v)", f.From, f.To, f))
		}
	}
	if more := len(files) - maxDescribedFiles; more > 0 {
		texts = append(texts, fmt.Sprintf("%d more files up to position %d", more, files[len(files)-1].To))
	}
	e := domain.NewError(domain.ArchiveDamaged, "The archive is damaged at %s.", strings.Join(texts, ", and at "))
	e.Cause = errors.Join(causes...)
	return e
}

// IsDamage reports whether an error is ArchiveDamaged.
func IsDamage(err error) bool {
	return errors.Is(err, &domain.Error{Code: domain.ArchiveDamaged})
}

// Inspect reads the file and its Merkle tree, and returns any corruption as damage. A storage outage is returned as err
// instead. The index is not checked, because readers can work without it.
func (f *File) Inspect(ctx context.Context, dir storage.Store) (damage, err error) {
	if damage = f.compareDigest(dir, storage.UnknownSize); damage == nil { // also finds bytes after the end
		_, _, damage = f.OpenTree(dir)
	}
	return classifyReadError(ctx, damage)
}

// Inspect checks one part file of the manifest for damage, like File.inspect. A running broker has loaded the
// part's entries, so it would not otherwise notice its loss.
func (p Part) Inspect(ctx context.Context, dir storage.Store) (damage, err error) {
	_, err = p.read(dir)
	return classifyReadError(ctx, err)
}

// classifyReadError classifies a read failure. It returns it as damage if the file is missing or corrupt, and as err if the
// storage is inaccessible or the context has ended.
func classifyReadError(ctx context.Context, failure error) (damage, err error) {
	if ctx.Err() != nil || storage.IsOutage(failure) {
		return nil, cmp.Or(ctx.Err(), failure)
	}
	return failure, nil
}
