// Package codec encodes the events of one file as NDJSON or Parquet, in chunks that can be decoded alone.
package codec

import (
	"crypto/rand"
	"fmt"
	"io"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// Format is the format of a file.
type Format string

// The formats.
const (
	NDJSON  Format = "ndjson"  // lines as GET /v1/events returns them, compressed with zstd
	Parquet Format = "parquet" // a table; see parquet.go for its columns
)

// ParseFormat parses the name of a format.
func ParseFormat(s string) (Format, error) {
	switch f := Format(s); f {
	case NDJSON, Parquet:
		return f, nil
	}
	return "", fmt.Errorf("parse format %q: neither %s nor %s", s, NDJSON, Parquet)
}

// Codec writes lines to a file, and reads them back.
type Codec interface {
	Extension() string
	// Write returns a writer that packs whole lines into a file. Close ends the file.
	Write(to io.Writer) (io.WriteCloser, error)
	// Read visits the events until an error, each with its line, without the line feed.
	Read(file storage.File, visit func(e *wire.Event, line []byte) error) error
	// Chunks finds the chunks of a file, and the offset of what follows them.
	Chunks(file io.ReaderAt, size int64) (list []Chunk, tail int64, err error)
	// Open begins to read the nth chunk. It needs only that chunk and the tail of the file.
	Open(file io.ReaderAt, size int64, n int, c *Chunk) (ChunkReader, error)
}

// Of returns the codec of a format.
func Of(f Format) Codec {
	if f == Parquet {
		return parquetCodec{}
	}
	return NDJSONCodec{}
}

// ChunkReader reads the events of one chunk.
type ChunkReader interface {
	// SkipTo skips forward to the nth event, counting from 0.
	SkipTo(n int64) error
	// Next returns a newly allocated event, or nil after the last one.
	Next() (*wire.Event, error)
	// Sift reads one event, which has to exist. It may return nil instead of decoding a line that keep rejects. keep may be nil.
	Sift(keep func(line []byte) bool) (*wire.Event, error)
	// Line returns the line of the event that Next has just returned, as Codec.Read gives it. It is valid until the next call.
	Line() []byte
	Close()
}

// Pieces holds the checksum-verified byte ranges of a file, by offset. A decoder can read nothing else.
type Pieces map[int64][]byte

// ReadAt implements io.ReaderAt.
func (p Pieces) ReadAt(b []byte, offset int64) (int, error) {
	for begin, data := range p {
		if offset >= begin && offset+int64(len(b)) <= begin+int64(len(data)) {
			return copy(b, data[offset-begin:]), nil
		}
	}
	return 0, fmt.Errorf("%d bytes at offset %d are outside of the chunk", len(b), offset)
}

// BlockBytes is the target size of a block, in bytes of NDJSON. Tests lower it.
var BlockBytes = 512 << 10

// Chunk is a range of bytes that can be decoded alone: a zstd frame, or a row group.
type Chunk struct {
	Offset int64 `json:"offset"`
	Size   int64 `json:"size"`
	// The checksum also covers the file's trailer with its nonce. So once an erasure has replaced the file, the
	// checksum cannot be used to confirm a guess about erased data.
	Sum []byte `json:"sum"`
}

// nonce returns a random value to embed in a file, so that the file's checksum cannot be used to guess erased content.
func nonce() string { return rand.Text() }
