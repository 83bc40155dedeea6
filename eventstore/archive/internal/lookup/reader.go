// Package lookup finds events in an archive by its indexes.
package lookup

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// The maximum number of concurrent lookups per Reader, how many of them may be scans, and how long further ones wait.
const (
	maxConcurrentReads = 3
	maxConcurrentScans = maxConcurrentReads - 1
	readerTimeout      = 30 * time.Second
)

// Sizes of a Reader's caches of indexes, decoded events, compressed chunks and Merkle trees. They speed up proofs of a message
// flow, which do one lookup per message and mostly read the same data.
const (
	maxCachedIndexBytes = 24 << 20
	maxCachedEventBytes = 16 << 20
	maxCachedChunkBytes = 16 << 20
	maxCachedTreeBytes  = 8 << 20
)

// decodedEventOverhead is the memory of a decoded event beyond eventdata.Weight, which cannot change because it delimits the
// blocks of an index. For small events, it is more than half of the total.
const decodedEventOverhead = 256

// Reader holds the manifest and the caches that the lookups in an archive share. It is safe for concurrent use.
type Reader struct {
	dir           storage.Store
	readSlots     semaphore
	scanSlots     semaphore // taken by a scan before its read slot
	manifestSlot  semaphore // taken before mu to read the manifest, because a wait for mu cannot be given up
	stalls        stalls
	Bytes         atomic.Int64 // bytes read so far, for tests and benchmarks
	servesErasure bool         // the reader serves an erasure, which searches repeatedly, so upgrade outdated indexes

	indexes lruCache[domain.Digest, *index.Index]
	probes  lruCache[string, *probed]
	blocks  lruCache[Fragment, []*wire.Event]
	chunks  lruCache[Fragment, codec.Pieces]
	trees   lruCache[Fragment, []tree.Stored]

	mu             sync.Mutex // held while the manifest is read
	listing        *layout.Listing
	listed         *layout.Listing // what fileList shows
	listedRuns     []run
	lastRead       stampedListing
	manifestPinned bool // lookups reuse the loaded manifest instead of rereading it; see Pin
	fileList
}

// NewReader returns a reader of an archive. One for an erasure replaces outdated indexes in memory.
func NewReader(dir storage.Store, erasing bool) *Reader {
	return &Reader{
		dir:           dir,
		readSlots:     make(semaphore, maxConcurrentReads),
		scanSlots:     make(semaphore, maxConcurrentScans),
		manifestSlot:  make(semaphore, 1),
		stalls:        stalls{signal: make(chan struct{})},
		servesErasure: erasing,
		listing:       new(layout.Listing),
	}
}

// Check returns an error unless the archive has events.
func (r *Reader) Check(ctx context.Context) error {
	return layout.CheckFilled(r.dir.With(ctx))
}

// Pin loads the manifest, and makes all later lookups reuse it.
func (r *Reader) Pin(ctx context.Context) error {
	s, err := r.snapshot(ctx, true)
	if err == nil && len(s.files) == 0 {
		return r.Check(ctx)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.manifestPinned = err == nil
	return err
}

// Read calls use with the archive as it is now. If an erasure replaces a file meanwhile, it calls use again.
func (r *Reader) Read(ctx context.Context, use func(*Snapshot) error) error {
	return r.read(r.stalls.watch(ctx, func() {}), nil, use)
}

// ReadOptional is like Read, but fails as soon as it stalls, or would have to wait for a lookup that has stalled.
func (r *Reader) ReadOptional(ctx context.Context, use func(*Snapshot) error) error {
	reading, giveUp := context.WithCancel(ctx)
	defer giveUp()
	err := r.read(r.stalls.watch(reading, giveUp), r.stalls.next(), use)
	if err != nil && reading.Err() != nil && ctx.Err() == nil {
		return stalledError()
	}
	return err
}

// read stops waiting for other lookups when stalled is closed.
func (r *Reader) read(ctx context.Context, stalled <-chan struct{}, use func(*Snapshot) error) error {
	t := &turn{reader: r, stalled: stalled}
	t.scan, _ = ctx.Value(scanContextKey{}).(scanKind)
	defer t.release()
	if err := t.take(ctx); err != nil {
		return err
	}
	for tries := 3; ; tries-- {
		s, err := r.snapshotInTurn(ctx, stalled, tries < 3)
		if err != nil {
			return err
		}
		s.turn = t
		err = use(s)
		s.closeCursor()
		if err == nil || s.lastReadErr == nil {
			return err
		}
		if tries == 1 || !errors.Is(s.lastReadErr, fs.ErrNotExist) {
			return unreadableArchiveError(ctx, s.lastReadErr)
		}
	}
}

// snapshotInTurn takes a snapshot once no other lookup is reading the manifest.
func (r *Reader) snapshotInTurn(ctx context.Context, stalled <-chan struct{}, stale bool) (*Snapshot, error) {
	if err := r.manifestSlot.acquire(ctx, stalled); err != nil {
		return nil, err
	}
	defer r.manifestSlot.release()
	s, err := r.snapshot(ctx, stale)
	if err != nil {
		return nil, unreadableArchiveError(ctx, err)
	}
	return s, nil
}

func unreadableArchiveError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if damage := new(layout.DamageList); damage.Absorb(ctx, err) == nil {
		return damage.Err()
	}
	return domain.NewError(domain.Internal, "The archive cannot be read: %v.", err)
}

func (r *Reader) snapshot(ctx context.Context, stale bool) (*Snapshot, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if stale || !r.manifestPinned {
		if err := r.refresh(ctx); err != nil {
			return nil, err
		}
	}
	return r.snapshotOfListing(ctx), nil
}

func (r *Reader) evictEvents() {
	r.blocks.clear()
	r.chunks.clear()
	r.trees.clear()
}

// ReadAt calls use with the archive as a manifest was last read or saved. The caller is the Reader's only user.
func (r *Reader) ReadAt(ctx context.Context, m *layout.Manifest, use func(*Snapshot) error) error {
	return r.ReadListing(ctx, m.Stored(), use)
}

// ReadListing is ReadAt for a stored version of the manifest.
func (r *Reader) ReadListing(ctx context.Context, l *layout.Listing, use func(*Snapshot) error) error {
	r.listing = l
	s := r.snapshotOfListing(ctx)
	defer s.closeCursor()
	return use(s)
}

// countingStore counts the bytes that are read.
type countingStore struct {
	storage.Store
	bytesRead *atomic.Int64
}

func (s countingStore) Open(name string, size int64) (storage.File, error) {
	file, err := s.Store.Open(name, size)
	if err == nil && size == storage.UnknownSize { // a Merkle tree file, which is read whole
		s.bytesRead.Add(file.Size())
	}
	return file, err
}

func (s countingStore) ReadFile(name string) ([]byte, error) {
	data, err := s.Store.ReadFile(name)
	s.bytesRead.Add(int64(len(data)))
	return data, err
}
