package layout

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/storage"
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
func (f *File) BuildIndex(file io.ReaderAt) (*index.Index, error) {
	x, _, err := f.BuildIndexVersion(file, index.CurrentVersion)
	return x, err
}

// BuildIndexVersion is BuildIndex for a version of index.Details. It also returns the terms of the file.
func (f *File) BuildIndexVersion(file io.ReaderAt, version int) (_ *index.Index, terms []filter.Term, err error) {
	b := index.NewBuilder(version)
	if b.Chunks, b.Tail, err = codec.Of(f.Format).Chunks(file, f.Size); err != nil {
		return nil, nil, err
	}
	tail, err := io.ReadAll(io.NewSectionReader(file, b.Tail, f.Size-b.Tail))
	if err != nil {
		return nil, nil, err
	}
	for i := range b.Chunks {
		c := &b.Chunks[i]
		if c.Sum, err = chunkSum(tail, io.NewSectionReader(file, c.Offset, c.Size)); err != nil {
			return nil, nil, err
		}
		events, err := codec.Of(f.Format).Open(file, f.Size, i, c)
		if err != nil {
			return nil, nil, err
		}
		err = b.AddChunk(i, events)
		events.Close()
		if err != nil {
			return nil, nil, err
		}
	}
	var events int64
	for i := range b.Blocks {
		events += b.Blocks[i].Events
	}
	if events != f.Events {
		return nil, nil, fmt.Errorf("it has %d events, and the manifest says %d", events, f.Events)
	}
	x, terms := b.Finish()
	return x, terms, nil
}

// IndexName returns the name of the file's index.
func (f *File) IndexName() string { return f.Name + indexExtension }

// Filtered returns what package filter needs of the file.
func (f *File) Filtered() filter.File {
	return filter.File{Name: f.Name, SHA256: f.SHA256, Filter: f.Filter}
}

// Filtered returns what package filter needs of the files.
func (m *Manifest) Filtered() filter.Files {
	return filter.Files{Len: len(m.Files), At: func(i int) filter.File { return m.Files[i].Filtered() }}
}

// Indexes holds the index of a file, its summary and its filter, before they are stored.
type Indexes struct {
	index, summary []byte
	filter         *filter.Filter
}

// Size returns their size in bytes.
func (x *Indexes) Size() int { return len(x.index) + len(x.summary) + x.filter.Size() }

// BuildIndexes indexes a file that the caller has verified.
func (f *File) BuildIndexes(file io.ReaderAt) (*Indexes, error) {
	x, terms, err := f.BuildIndexVersion(file, index.CurrentVersion)
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", f.Name, err)
	}
	return &Indexes{index: f.Bind(x), summary: f.Bind(x.Summary()), filter: filter.New(terms)}, nil
}

// SaveIndexes stores the index and the filter beside the file, and puts the summary and the filter's key into its entry.
func (f *File) SaveIndexes(dir storage.Store, x *Indexes) (err error) {
	f.Index = base64.StdEncoding.EncodeToString(x.summary)
	if f.Filter, err = x.filter.Save(dir, f.Filtered()); err != nil {
		return err
	}
	return dir.Write(f.IndexName(), func(to *os.File) error {
		_, err := to.Write(x.index)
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
