package layout

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

const (
	indexExtension = ".index"
	indexFormat    = "leat-index-1" // readers treat an index in any other format as damaged
)

// chunkSum returns the checksum of a chunk, which also covers the tail of its file.
func chunkSum(tail []byte, data io.Reader) ([]byte, error) {
	sum := sha256.New()
	sum.Write(tail)
	_, err := io.Copy(sum, data)
	return sum.Sum(nil)[:checksumBytes], err
}

// BuildIndex builds the index of a file that the caller has verified.
func (f *File) BuildIndex(file io.ReaderAt) (x *index.Index, err error) {
	x = &index.Index{}
	if x.Chunks, x.Tail, err = codec.Of(f.Format).Chunks(file, f.Size); err != nil {
		return nil, err
	}
	tail, err := io.ReadAll(io.NewSectionReader(file, x.Tail, f.Size-x.Tail))
	if err != nil {
		return nil, err
	}
	channels := map[string]bool{}
	terms := map[index.Term]bool{}
	for i := range x.Chunks {
		c := &x.Chunks[i]
		if c.Sum, err = chunkSum(tail, io.NewSectionReader(file, c.Offset, c.Size)); err != nil {
			return nil, err
		}
		events, err := codec.Of(f.Format).Open(file, f.Size, i, c)
		if err != nil {
			return nil, err
		}
		err = x.AddBlocks(i, events, channels, terms)
		events.Close()
		if err != nil {
			return nil, err
		}
	}
	var events int64
	for i := range x.Blocks {
		events += x.Blocks[i].Events
	}
	if events != f.Events {
		return nil, fmt.Errorf("it has %d events, and the manifest says %d", events, f.Events)
	}
	if len(terms) <= index.FileFilterTerms {
		x.Terms = index.NewFilter(terms, index.FileFilterBits, x.Summary().Earliest)
	}
	delete(channels, "")
	x.Channels = slices.Sorted(maps.Keys(channels))
	return x, nil
}

// IndexName returns the name of the file's index.
func (f *File) IndexName() string { return f.Name + indexExtension }

// writeIndex indexes a verified file, and stores a summary of the index in the file's manifest entry.
func (f *File) writeIndex(dir storage.Store, file io.ReaderAt) error {
	x, err := f.BuildIndex(file)
	if err != nil {
		return fmt.Errorf("index %s: %w", f.Name, err)
	}
	f.Index = base64.StdEncoding.EncodeToString(f.Bind(x.Summary()))
	return dir.Write(f.IndexName(), func(to *os.File) error {
		_, err := to.Write(f.Bind(x))
		return err
	})
}

// ReadIndex returns nil if the file has no valid index.
func (f *File) ReadIndex(dir storage.Store) (*index.Index, error) {
	data, err := dir.ReadFile(f.IndexName())
	if x := new(index.Index); err == nil && f.decodeIndexData(data, x) && indexFitsFile(x, f) {
		return x, nil
	}
	return nil, UnlessMissing(err)
}

// maxTrailerBytes limits a file's trailer. It is far larger than any Parquet footer.
const maxTrailerBytes = 64 << 20

// indexFitsFile reports whether the ranges of an index lie within its file, and end near the size that the manifest states.
func indexFitsFile(x *index.Index, f *File) bool {
	return x.Tail >= 0 && x.Tail <= f.Size && f.Size-x.Tail <= maxTrailerBytes &&
		!slices.ContainsFunc(x.Chunks, func(c codec.Chunk) bool { return c.Offset < 0 || c.Size < 0 || c.Size > x.Tail-c.Offset }) &&
		!slices.ContainsFunc(x.Blocks, func(b index.Block) bool { return b.Chunk < 0 || b.Chunk >= len(x.Chunks) })
}

// ReadSummary returns nil if the manifest has no valid summary of the file.
func (f *File) ReadSummary() *index.Keys {
	if k := f.Summary(); k != nil {
		return new(*k)
	}
	return nil
}

const checksumBytes = 16

// These constructors fail only on invalid options.
var (
	indexEncoder = sync.OnceValue(func() *zstd.Encoder { e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1)); return e })
	indexDecoder = sync.OnceValue(func() *zstd.Decoder { d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)); return d })
)

// Bind encodes a value with a checksum that also covers the file's digest. So one check finds both damage and staleness.
func (f *File) Bind(v any) []byte {
	packed := indexEncoder().EncodeAll(wire.MustAppend(nil, v), nil)
	return append(f.indexChecksum(packed), packed...)
}

func (f *File) decodeIndexData(data []byte, v any) bool {
	if len(data) < checksumBytes || !bytes.Equal(data[:checksumBytes], f.indexChecksum(data[checksumBytes:])) {
		return false
	}
	text, err := indexDecoder().DecodeAll(data[checksumBytes:], nil)
	return err == nil && json.Unmarshal(text, v) == nil
}

func (f *File) indexChecksum(packed []byte) []byte {
	sum := sha256.Sum256(slices.Concat([]byte(indexFormat), f.SHA256[:], packed))
	return sum[:checksumBytes]
}

// AddIndexes is AddIndexes for a locked archive. It replaces the indexes and summaries that lack the fields which
// suffices asks for, and adds the files that it cannot read to a list.
func (m *Manifest) AddIndexes(
	ctx context.Context, dir storage.Store, suffices func(*index.Keys) bool, damage *DamageList, progress func(done, end domain.Position),
) (added int, err error) {
	for i := range m.Files {
		f := &m.Files[i]
		x, err := f.ReadIndex(dir)
		switch summary := f.ReadSummary(); {
		case err != nil || ctx.Err() != nil:
			return added, cmp.Or(err, ctx.Err())
		case x == nil || len(x.Blocks) > 0 && !suffices(&x.Blocks[0].Keys):
			if err = f.WithVerified(dir, func(file io.ReaderAt) error { return f.writeIndex(dir, file) }); err == nil {
				added++
			}
		case summary == nil || suffices(summary) != suffices(x.Summary()): // an older release dropped the summary from the manifest, or a run was interrupted
			f.Index = base64.StdEncoding.EncodeToString(f.Bind(x.Summary()))
			added++
		}
		if err := damage.Absorb(ctx, err); err != nil {
			return added, err
		}
		progress(f.To, m.Last())
	}
	return added, m.Save(dir)
}
