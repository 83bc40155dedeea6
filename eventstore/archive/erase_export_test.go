package archive

import (
	"context"
	"encoding/base64"
	"os"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// Downloads has the bytes of each read of a file, by its name.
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

// Follow is the part of a Follower's run that concerns the files, with a request for each selection. It returns the numbers of
// the requests that are done, and what it has read besides the manifest.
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
		requests[i] = &request{ID: int64(i), Selection: s, Last: last, Due: true}
	}
	m.folds = true
	if done, err = m.eraseRequested(ctx, from, meteredBucket{local, d}, requests); err == nil {
		_, err = m.write(ctx, from, meteredBucket{local, d}, "", func(_, _ eventstore.Position) {})
	}
	return done, err
}

// RewriteIndexes gives the files of an archive the indexes of release 1.3.0. With forge, it gives them empty filters instead.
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

// VerifyIndexes is the part of Verify that needs no seals.
func VerifyIndexes(ctx context.Context, location string) error {
	dir, m, err := openNonEmpty(ctx, location)
	for i := 0; err == nil && i < len(m.Files); i++ {
		err = m.Files[i].verifyIndex(dir)
	}
	return err
}
