package archive

import (
	"context"
	"sync/atomic"
	"time"

	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// countedBucket is a directory that is treated as a bucket, and counts the reads of everything but the manifest.
type countedBucket struct {
	storage.Store
	reads *atomic.Int64
}

func (b countedBucket) Leased() bool { return true }

func (b countedBucket) With(context.Context) storage.Store { return b }

func (b countedBucket) Open(name string, size int64) (storage.File, error) {
	b.reads.Add(1)
	return b.Store.Open(name, size)
}

func (b countedBucket) ReadFile(name string) ([]byte, error) {
	b.reads.Add(1)
	return b.Store.ReadFile(name)
}

func (b countedBucket) ReadRange(name string, offset, size int64) ([]byte, error) {
	b.reads.Add(1)
	return b.Store.ReadRange(name, offset, size)
}

// CountErasure applies an erasure whose search has found some messages up to a position, and returns the number of its reads.
func CountErasure(ctx context.Context, from ErasingSource, location string, s Selection, found []domain.MessageID, to domain.Position) (int64, error) {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return 0, err
	}
	bucket := countedBucket{dir, new(atomic.Int64)}
	r := &erase.Request{Selection: s, Last: m.Last(), Due: true, DueAt: time.Unix(1, 0), Selected: found, SearchedTo: to}
	_, err = erase.ApplyRequests(ctx, &m, from, bucket, []*erase.Request{r}, erase.Archiver{})
	return bucket.reads.Load(), err
}
