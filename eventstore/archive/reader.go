package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/internal/tree"
)

// A Reader serves so many lookups at once. Others wait, up to a time.
const (
	readers        = 2
	readerPatience = 30 * time.Second
)

// keptBlocks is how many entries of indexes a Reader keeps from one lookup to the next. Each takes up to 5 KiB. Tests use fewer.
var keptBlocks int64 = 20_000

// Reader looks up events in an archive, by the indexes of its files. It reads a file without a valid index as a whole, and
// keeps the index that it makes. It is safe for concurrent use.
type Reader struct {
	dir     storage.Store
	slots   chan struct{}
	bytes   atomic.Int64 // read so far; tests and benchmarks measure lookups by it
	indexed atomic.Int64 // blocks in the indexes that files hold

	mu       sync.Mutex // held while the manifest is read
	manifest Manifest
	files    []*indexedFile
}

// indexedFile is what a Reader knows of a file.
type indexedFile struct {
	File
	summary atomic.Pointer[keys] // nil: only the index can tell
	index   atomic.Pointer[index]
}

// NewReader returns a reader of the archive at a location, which need not exist yet.
func NewReader(ctx context.Context, location string) (*Reader, error) {
	dir, err := storage.At(ctx, location)
	return &Reader{dir: dir, slots: make(chan struct{}, readers)}, err
}

// Check returns an error unless the archive has events.
func (r *Reader) Check(ctx context.Context) error {
	return checkFilled(r.dir.With(ctx))
}

func checkFilled(dir storage.Store) error {
	m, err := readManifest(dir)
	if err == nil && len(m.Files) == 0 {
		err = fmt.Errorf("there is no archive in %s: it has no %s that names a file", dir, manifestName)
	}
	return err
}

// Read calls use with the archive as it is now. If an erasure replaces a file meanwhile, it calls use again.
func (r *Reader) Read(ctx context.Context, use func(*Snapshot) error) error {
	patience := time.NewTimer(readerPatience)
	defer patience.Stop()
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return ctx.Err()
	case <-patience.C:
		busy := eventstore.NewError(eventstore.Overloaded, "Too many requests are reading the archive; try again soon.")
		busy.RetryAfter = time.Second
		return busy
	}
	for tries := 3; ; tries-- {
		s, err := r.snapshot(ctx)
		if err != nil {
			return unreadable(ctx, err)
		}
		err = use(s)
		if s.closeCursor(); err == nil || s.failure == nil {
			return err
		}
		if tries == 1 || !errors.Is(s.failure, fs.ErrNotExist) {
			return unreadable(ctx, s.failure)
		}
	}
}

// ReadSealed is Read for eventstore.Store.Archive.
func (r *Reader) ReadSealed(ctx context.Context, use func(eventstore.ArchivedLog) error) error {
	return r.Read(ctx, func(s *Snapshot) error { return use(sealed{s}) })
}

func unreadable(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return eventstore.NewError(eventstore.Internal, "The archive cannot be read: %v.", err)
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (r *Reader) snapshot(ctx context.Context) (*Snapshot, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	dir := countingStore{r.dir.With(ctx), &r.bytes}
	m, err := r.manifest.refresh(dir.Store)
	if err != nil {
		return nil, err
	}
	if r.indexed.Load() > keptBlocks {
		r.indexed.Store(0)
		for _, f := range r.files {
			f.index.Store(nil) // the summary stays, so a later lookup loads only those that it needs
		}
	}
	files := make([]*indexedFile, len(m.Files))
	for i := range m.Files {
		f := &m.Files[i]
		if i < len(r.files) && r.files[i].Name == f.Name && r.files[i].SHA256 == f.SHA256 {
			files[i] = r.files[i]
			continue
		}
		files[i] = &indexedFile{File: *f}
		files[i].summary.Store(f.readSummary())
	}
	r.manifest, r.files = m, files
	return &Snapshot{
		First: m.completeFrom(), Last: m.last(), Erased: m.Erased, erasing: m.Erasing,
		ctx: ctx, dir: dir, files: files, indexed: &r.indexed, channels: map[string][]*Channel{}, trees: map[int]tree.Segments{},
	}, nil
}

// countingStore counts the bytes that are read.
type countingStore struct {
	storage.Store
	bytes *atomic.Int64
}

func (s countingStore) Open(name string, size int64) (storage.File, error) {
	file, err := s.Store.Open(name, size)
	if err == nil && size == storage.UnknownSize { // a tree, which is read as a whole
		s.bytes.Add(file.Size())
	}
	return file, err
}

func (s countingStore) ReadFile(name string) ([]byte, error) {
	data, err := s.Store.ReadFile(name)
	s.bytes.Add(int64(len(data)))
	return data, err
}
