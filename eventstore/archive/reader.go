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
	"leat/eventstore/wire"
)

// The maximum number of concurrent lookups per Reader, and how long further ones wait.
const (
	readers       = 2
	readerTimeout = 30 * time.Second
)

// cachedBlocks is how many index entries a Reader caches between lookups. Each takes a few KiB. Tests lower it.
var cachedBlocks int64 = 20_000

// maxCachedBlocks limits the cached index entries during a lookup.
const maxCachedBlocks = 50_000

// Sizes of a Reader's caches of decoded events, compressed chunks and Merkle trees. They speed up proofs of a message
// flow, which do one lookup per message and mostly read the same data.
const (
	keptEventBytes = 32 << 20
	keptChunkBytes = 32 << 20
	keptTreeBytes  = 8 << 20
)

// Reader looks up events in an archive, by the indexes of its files. It reads a file without a valid index as a whole, and
// keeps the index that it makes. It is safe for concurrent use.
type Reader struct {
	dir     storage.Store
	slots   chan struct{}
	bytes   atomic.Int64 // bytes read so far, for tests and benchmarks
	indexed atomic.Int64 // number of blocks in the cached indexes
	erasing bool         // the reader serves an erasure, which searches repeatedly, so upgrade outdated indexes

	blocks recent[[]*wire.Event]
	chunks recent[pieces]
	trees  recent[[]tree.Stored]

	mu       sync.Mutex // held while the manifest is read
	manifest Manifest
	files    []*indexedFile
	pinned   bool // lookups reuse the loaded manifest instead of rereading it; see Pin
}

// indexedFile is what a Reader knows of a file.
type indexedFile struct {
	File
	summary atomic.Pointer[keys] // nil: no summary, so the index must be read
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

// Pin loads the manifest and makes all later lookups reuse it, unless an erasure replaces one of its files. It returns
// an error if the archive has no events. Pinning suits a short-lived command with many lookups, but not a broker.
func (r *Reader) Pin(ctx context.Context) error {
	s, err := r.snapshot(ctx, true)
	if err == nil && len(s.files) == 0 {
		return r.Check(ctx)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pinned = err == nil
	return err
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
	timeout := time.NewTimer(readerTimeout)
	defer timeout.Stop()
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout.C:
		busy := eventstore.NewError(eventstore.Overloaded, "Too many requests are reading the archive; try again soon.")
		busy.RetryAfter = time.Second
		return busy
	}
	for tries := 3; ; tries-- {
		s, err := r.snapshot(ctx, tries < 3)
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

// ReadSealed calls the use function with a snapshot of the archive, wrapped as the eventstore.ArchivedLog that
// eventstore.Store.Archive requires. Like Read, it calls it again if an erasure replaces a file meanwhile.
func (r *Reader) ReadSealed(ctx context.Context, use func(eventstore.ArchivedLog) error) error {
	return r.Read(ctx, func(s *Snapshot) error { return use(sealed{s}) })
}

func unreadable(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if damage := new(damageList); damage.absorb(ctx, err) == nil {
		return damage.err()
	}
	return eventstore.NewError(eventstore.Internal, "The archive cannot be read: %v.", err)
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (r *Reader) snapshot(ctx context.Context, stale bool) (*Snapshot, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if stale || !r.pinned {
		m, err := r.manifest.refresh(r.dir.With(ctx))
		if err != nil {
			return nil, err
		}
		r.manifest = m
	}
	if r.indexed.Load() > cachedBlocks {
		r.forgetIndexes(r.files)
		r.forgetEvents()
	}
	return r.view(ctx, &r.manifest), nil
}

func (r *Reader) forgetIndexes(files []*indexedFile) {
	r.indexed.Store(0)
	for _, f := range files {
		f.index.Store(nil) // the summary stays, so later lookups reload only the indexes that they need
	}
}

func (r *Reader) forgetEvents() {
	r.blocks.clear()
	r.chunks.clear()
	r.trees.clear()
}

// view returns a Snapshot of the archive for a manifest. The caller holds mu, or is the Reader's only user.
func (r *Reader) view(ctx context.Context, m *Manifest) *Snapshot {
	files := make([]*indexedFile, len(m.Files))
	for i := range m.Files {
		f := &m.Files[i]
		if i < len(r.files) && r.files[i].Name == f.Name && r.files[i].SHA256 == f.SHA256 {
			files[i] = r.files[i]
			continue
		}
		if i < len(r.files) { // the file was replaced, so drop cached events, which may hold erased data
			r.forgetEvents()
		}
		files[i] = &indexedFile{File: *f}
		files[i].summary.Store(f.readSummary())
	}
	r.files = files
	skipped, _ := ctx.Value(damageKey{}).(*damageList)
	return &Snapshot{
		First: m.completeFrom(), Last: m.last(), Erased: m.Erased, erasing: m.Erasing,
		ctx: ctx, dir: countingStore{r.dir.With(ctx), &r.bytes}, files: files, reader: r, skipped: skipped,
		channels: map[string][]*Channel{}, trees: map[int]tree.Segments{},
	}
}

// countingStore counts the bytes that are read.
type countingStore struct {
	storage.Store
	bytes *atomic.Int64
}

func (s countingStore) Open(name string, size int64) (storage.File, error) {
	file, err := s.Store.Open(name, size)
	if err == nil && size == storage.UnknownSize { // a Merkle tree file, which is read whole
		s.bytes.Add(file.Size())
	}
	return file, err
}

func (s countingStore) ReadFile(name string) ([]byte, error) {
	data, err := s.Store.ReadFile(name)
	s.bytes.Add(int64(len(data)))
	return data, err
}
