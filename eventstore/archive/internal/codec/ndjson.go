package codec

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// maxLineBytes is larger than any event: a payload has at most 64 MiB, in base64.
const maxLineBytes = 256 << 20

// AnyPayload accepts every payload that the broker embeds as JSON.
var AnyPayload = json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

// NDJSONCodec is the Codec of NDJSON.
type NDJSONCodec struct {
	Skip func(line []byte) bool // reports lines that can be skipped without decoding; may be nil
}

// Extension implements Codec.
func (NDJSONCodec) Extension() string { return ".ndjson.zst" }

func (NDJSONCodec) Write(to io.Writer) (io.WriteCloser, error) {
	packed, err := zstd.NewWriter(to, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	return &ndjsonWriter{compressor: packed, to: to}, err
}

// ndjsonWriter packs lines into frames that can be decoded alone.
type ndjsonWriter struct {
	compressor *zstd.Encoder
	to         io.Writer
	frameBytes int  // bytes written to the current frame
	frameFull  bool // the next byte begins a frame
}

func (w *ndjsonWriter) Write(text []byte) (n int, err error) {
	for line := range bytes.Lines(text) {
		if w.frameFull {
			if err := w.compressor.Close(); err != nil {
				return n, err
			}
			w.compressor.Reset(w.to)
			w.frameBytes = 0
		}
		if _, err := w.compressor.Write(line); err != nil {
			return n, err
		}
		n += len(line)
		w.frameBytes += len(line)
		w.frameFull = w.frameBytes >= BlockBytes && line[len(line)-1] == '\n'
	}
	return n, nil
}

// Close ends the file with a nonce, in a frame that decoders skip.
func (w *ndjsonWriter) Close() error {
	if err := w.compressor.Close(); err != nil {
		return err
	}
	text := nonce()
	frame, err := (&zstd.Header{Skippable: true, SkippableSize: uint32(len(text))}).AppendTo(nil)
	if err == nil {
		_, err = w.to.Write(append(frame, text...))
	}
	return err
}

// Read implements Codec.
func (c NDJSONCodec) Read(file storage.File, visit func(e *wire.Event, line []byte) error) error {
	r, err := newNDJSONReader(file)
	if err != nil {
		return err
	}
	defer r.Close()
	for r.skip = c.Skip; ; {
		e, err := r.Next()
		if e == nil {
			return err
		} else if err := visit(e, r.lines.Bytes()); err != nil {
			return err
		}
	}
}

// Chunks walks the headers of frames and their blocks, as in RFC 8878. Earlier releases wrote a single frame.
func (NDJSONCodec) Chunks(file io.ReaderAt, size int64) (list []Chunk, at int64, err error) {
	buffer := make([]byte, zstd.HeaderMaxSize)
	for at < size {
		n, err := file.ReadAt(buffer, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, 0, err
		}
		var frame zstd.Header
		if err := frame.Decode(buffer[:n]); err != nil || frame.Skippable {
			return list, at, err
		}
		end := at + int64(frame.HeaderSize)
		for last := false; !last; {
			if _, err := file.ReadAt(buffer[:3], end); err != nil {
				return nil, 0, err
			}
			header := binary.LittleEndian.Uint32(buffer) & 0xffffff
			content := int64(header >> 3)
			if header>>1&3 == 1 { // an RLE block, which stores a single byte
				content = 1
			}
			last = header&1 == 1
			end = end + 3 + content
		}
		if frame.HasCheckSum {
			end += 4
		}
		list = append(list, Chunk{Offset: at, Size: end - at})
		at = end
	}
	return list, at, nil
}

// Open implements Codec.
func (NDJSONCodec) Open(file io.ReaderAt, _ int64, _ int, c *Chunk) (ChunkReader, error) {
	return newNDJSONReader(io.NewSectionReader(file, c.Offset, c.Size))
}

// decompressors are reused, because allocating the window of one takes longer than decoding a chunk.
var decompressors sync.Pool

func newNDJSONReader(from io.Reader) (_ *ndjsonReader, err error) {
	packed, reused := decompressors.Get().(*zstd.Decoder)
	if reused {
		err = packed.Reset(from)
	} else {
		packed, err = zstd.NewReader(from, zstd.WithDecoderConcurrency(1))
	}
	if err != nil {
		return nil, err
	}
	r := &ndjsonReader{decompressor: packed, lines: bufio.NewScanner(packed)}
	r.lines.Buffer(make([]byte, 1<<16), maxLineBytes)
	return r, nil
}

type ndjsonReader struct {
	decompressor *zstd.Decoder
	lines        *bufio.Scanner
	eventsRead   int64
	skip         func(line []byte) bool // may be nil
}

func (r *ndjsonReader) SkipTo(n int64) error {
	for ; r.eventsRead < n; r.eventsRead++ {
		if !r.lines.Scan() {
			return cmp.Or(r.lines.Err(), io.ErrUnexpectedEOF)
		}
	}
	return nil
}

func (r *ndjsonReader) Next() (*wire.Event, error) {
	for r.lines.Scan() {
		r.eventsRead++
		if r.skip == nil || !r.skip(r.lines.Bytes()) {
			return r.decode()
		}
	}
	return nil, r.lines.Err()
}

func (r *ndjsonReader) Sift(keep func(line []byte) bool) (*wire.Event, error) {
	if err := r.SkipTo(r.eventsRead + 1); err != nil {
		return nil, err
	}
	if keep != nil && !keep(r.lines.Bytes()) {
		return nil, r.lines.Err()
	}
	return r.decode()
}

func (r *ndjsonReader) decode() (*wire.Event, error) {
	e := &wire.Event{}
	if err := json.Unmarshal(r.lines.Bytes(), e, AnyPayload); err != nil {
		return nil, fmt.Errorf("read an event: %w", cmp.Or(r.lines.Err(), err)) // a failed read also yields its incomplete last line
	}
	return e, nil
}

func (r *ndjsonReader) Line() []byte { return r.lines.Bytes() }

func (r *ndjsonReader) Close() {
	if r.decompressor != nil && r.decompressor.Reset(nil) == nil {
		decompressors.Put(r.decompressor)
	}
	r.decompressor = nil
}
