package archive

import (
	"context"
	"encoding/base64"
	"os"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// Downloads maps each file name to the sizes, in bytes, of the reads of that file.
type Downloads map[string][]int64

// meteredBucket is a directory that is treated as a bucket, and notes what is opened as a download.
type meteredBucket struct {
	storage.Store
	read Downloads
}

func (b meteredBucket) Leased() bool                       { return true }
func (b meteredBucket) With(context.Context) storage.Store { return b }

func (b meteredBucket) Open(name string, size int64) (storage.File, error) {
	file, err := b.Store.Open(name, size)
	if err == nil {
		b.read[name] = append(b.read[name], file.Size())
	}
	return file, err
}

func (b meteredBucket) ReadFile(name string) ([]byte, error) {
	data, err := b.Store.ReadFile(name)
	b.read[name] = append(b.read[name], int64(len(data)))
	return data, err
}

// Follow erases the selections from the archive files as a Follower would, using one erasure request per selection. It
// returns the numbers of the completed requests, and records in d all reads except those of the manifest.
func (d Downloads) Follow(ctx context.Context, from ErasingSource, location string, selections ...Selection) (done []int64, err error) {
	local, err := storage.At(ctx, location)
	if err != nil {
		return nil, err
	}
	m, err := readManifest(local)
	if err != nil {
		return nil, err
	}
	last, err := from.Seal(ctx)
	if err != nil {
		return nil, err
	}
	requests := make([]*request, len(selections))
	for i, s := range selections {
		requests[i] = &request{ID: int64(i), Selection: s, Last: last, Due: true, DueAt: time.Unix(1, 0)}
	}
	m.folds = true
	if done, err = m.eraseRequested(ctx, from, meteredBucket{local, d}, requests); err == nil {
		_, err = m.write(ctx, from, meteredBucket{local, d}, "", func(_, _ eventstore.Position) {})
	}
	return done, err
}

// RewriteIndexes converts an archive's indexes to the format of release 1.3.0. If forge is true, it instead tampers
// with them by clearing their Bloom filters.
func RewriteIndexes(ctx context.Context, location string, forge bool) error {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return err
	}
	m, err := readManifest(dir)
	for i := 0; err == nil && i < len(m.Files); i++ {
		f := &m.Files[i]
		var x *index
		if x, err = f.readIndex(dir); err != nil {
			return err
		}
		if forge {
			x.Blocks[0].Terms = newFilter(nil, blockFilterBits, 0)
		} else {
			x.forgetDetails()
		}
		f.Index = base64.StdEncoding.EncodeToString(f.bind(x.summary()))
		err = os.WriteFile(dir.Path(f.indexName()), f.bind(x), 0o600)
	}
	if err != nil {
		return err
	}
	return m.save(dir)
}

// VerifyIndexes checks that the index of each archive file matches its events. Unlike Verify, it does not check the
// log's hash chain.
func VerifyIndexes(ctx context.Context, location string) error {
	dir, m, _, err := openDamaged(ctx, location)
	for i := 0; err == nil && i < len(m.Files); i++ {
		_, err = m.Files[i].verifyIndex(dir)
	}
	return err
}
