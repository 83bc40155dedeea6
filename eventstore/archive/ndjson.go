package archive

import (
	"bufio"
	"bytes"
	"fmt"
	"io"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/klauspost/compress/zstd"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// maxLine is larger than any event: a payload has at most 64 MiB, in base64.
const maxLine = 256 << 20

// anyPayload accepts every payload that the broker embeds as JSON.
var anyPayload = json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

type ndjsonCodec struct {
	skip func(line []byte) bool // reports lines that can be skipped without decoding; may be nil
}

func (ndjsonCodec) extension() string { return ".ndjson.zst" }

func (ndjsonCodec) write(to io.Writer) (io.WriteCloser, error) {
	packed, err := zstd.NewWriter(to, zstd.WithEncoderConcurrency(1))
	return &ndjsonWriter{packed: packed, to: to}, err
}

// ndjsonWriter packs lines into frames that can be decoded alone.
type ndjsonWriter struct {
	packed *zstd.Encoder
	to     io.Writer
	bytes  int  // bytes written to the current frame
	full   bool // the next byte begins a frame
}

func (w *ndjsonWriter) Write(text []byte) (n int, err error) {
	for line := range bytes.Lines(text) {
		if w.full {
			if err := w.packed.Close(); err != nil {
				return n, err
			}
			w.packed.Reset(w.to)
			w.bytes = 0
		}
		if _, err := w.packed.Write(line); err != nil {
			return n, err
		}
		n, w.bytes = n+len(line), w.bytes+len(line)
		w.full = w.bytes >= blockBytes && line[len(line)-1] == '\n'
	}
	return n, nil
}

// Close ends the file with a nonce, in a frame that decoders skip.
func (w *ndjsonWriter) Close() error {
	if err := w.packed.Close(); err != nil {
		return err
	}
	text := nonce()
	frame, err := (&zstd.Header{Skippable: true, SkippableSize: uint32(len(text))}).AppendTo(nil)
	if err == nil {
		_, err = w.to.Write(append(frame, text...))
	}
	return err
}

func (c ndjsonCodec) read(file storage.File, visit func(e *wire.Event, line []byte) error) error {
	packed, err := zstd.NewReader(file, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer packed.Close()
	lines := bufio.NewScanner(packed)
	lines.Buffer(make([]byte, 1<<16), maxLine)
	for lines.Scan() {
		if c.skip != nil && c.skip(lines.Bytes()) {
			continue
		}
		var e wire.Event
		if err := json.Unmarshal(lines.Bytes(), &e, anyPayload); err != nil {
			return fmt.Errorf("read an event: %w", err)
		}
		if err := visit(&e, lines.Bytes()); err != nil {
			return err
		}
	}
	return lines.Err()
}
