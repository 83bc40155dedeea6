package archive

import (
	"context"
	"encoding/base64"
	"os"
	"testing"
	"time"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/domain"
)

var realGroupRows, realBlockBytes = codec.GroupRows, codec.BlockBytes

func init() { useSmallSizes() }

// useSmallSizes shrinks Parquet row groups and index blocks to a hundredth of their real size.
func useSmallSizes() {
	codec.GroupRows, codec.BlockBytes = realGroupRows/100, realBlockBytes/100
}

// UseRealSizes gives a benchmark the sizes that a broker uses.
func UseRealSizes(b *testing.B) {
	b.Helper()
	codec.GroupRows, codec.BlockBytes = realGroupRows, realBlockBytes
	b.Cleanup(useSmallSizes)
}

// ReadErased returns what an archive records as erased.
var ReadErased = readErased

// Find returns the messages that an erasure would remove from an archive.
func Find(ctx context.Context, location string, selection Selection) ([]domain.MessageID, error) {
	r, err := NewReader(ctx, location)
	if err != nil {
		return nil, err
	}
	plan, err := erase.Plan(ctx, r.reader, selection, false)
	if err != nil {
		return nil, err
	}
	return erase.Targets(plan), plan.Damaged
}

// BytesRead returns how much the reader has read of events, indexes and trees.
func (r *Reader) BytesRead() int64 { return r.reader.Bytes.Load() }

// Downloads maps each file name to the sizes, in bytes, of the reads of that file.
type Downloads map[string][]int64

// meteredBucket is a directory that is treated as a bucket, and notes what is opened as a download.
type meteredBucket struct {
	storage.Store
	read Downloads
}

func (b meteredBucket) Leased() bool { return true }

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
	m, err := layout.ReadManifest(local)
	if err != nil {
		return nil, err
	}
	last, err := from.Seal(ctx)
	if err != nil {
		return nil, err
	}
	requests := make([]*erase.Request, len(selections))
	for i, s := range selections {
		requests[i] = &erase.Request{ID: int64(i), Selection: s, Last: last, Due: true, DueAt: time.Unix(1, 0)}
	}
	m.Folds = true
	if done, err = erase.ApplyRequests(ctx, &m, from, meteredBucket{local, d}, requests, erase.Archiver{}); err == nil {
		_, err = archiveLogLocked(ctx, &m, from, meteredBucket{local, d}, "", func(_, _ domain.Position) {})
	}
	return done, err
}

// RewriteIndexes converts an archive's indexes to the format of release 1.3.0. If forge is true, it instead tampers
// with them by clearing their Bloom filters.
func RewriteIndexes(ctx context.Context, location string, forge bool) error {
	edit := (*index.Index).ForgetDetails
	if forge {
		edit = func(x *index.Index) { x.Blocks[0].Terms = index.NewFilter(nil, index.BlockFilterBits, 0) }
	}
	return EditIndexes(ctx, location, edit, edit)
}

// EditIndexes changes the index of each file, and its summary in the manifest, and gives both valid checksums. nil changes nothing.
func EditIndexes(ctx context.Context, location string, inFile, inManifest func(*index.Index)) error {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return err
	}
	m, err := layout.ReadManifest(dir)
	if err != nil {
		return err
	}
	for i := range m.Files {
		f := &m.Files[i]
		var edited [2]*index.Index
		for n, edit := range []func(*index.Index){inFile, inManifest} {
			if edited[n], err = f.ReadIndex(dir); err != nil {
				return err
			}
			if edit != nil {
				edit(edited[n])
			}
		}
		f.Index = base64.StdEncoding.EncodeToString(f.Bind(edited[1].Summary()))
		if edited[1].Summary().Version != index.CurrentVersion {
			f.Filter = ""
		}
		if err := os.WriteFile(dir.Path(f.IndexName()), f.Bind(edited[0]), 0o600); err != nil {
			return err
		}
	}
	return m.Save(dir)
}

// VerifyIndexes checks that the index of each archive file matches its events. Unlike Verify, it does not check the
// log's hash chain.
func VerifyIndexes(ctx context.Context, location string) error {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	var filters []domain.Digest
	if err == nil {
		filters, err = filter.Digests(ctx, dir, m.Filtered())
	}
	for i := 0; err == nil && i < len(m.Files); i++ {
		_, err = verify.Index(&m.Files[i], dir, filters[i])
	}
	return err
}
