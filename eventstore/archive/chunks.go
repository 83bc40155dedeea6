package archive

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/go-json-experiment/json"
	"github.com/klauspost/compress/zstd"
	"github.com/parquet-go/parquet-go"

	"leat/eventstore/wire"
)

// layout reads a file chunk by chunk.
type layout interface {
	// chunks finds the chunks of a file, and the offset of what follows them.
	chunks(file io.ReaderAt, size int64) (list []fileChunk, tail int64, err error)
	// open begins to read the nth chunk. It needs only that chunk and the tail of the file.
	open(file io.ReaderAt, size int64, n int, c *fileChunk) (chunkReader, error)
}

type chunkReader interface {
	// seek skips forward to the nth event, counting from 0.
	seek(n int64) error
	// next returns a newly allocated event, or nil after the last one.
	next() (*wire.Event, error)
	close()
}

func (f Format) layout() layout {
	if f == Parquet {
		return parquetCodec{}
	}
	return ndjsonCodec{}
}

// chunks walks the headers of frames and their blocks, as in RFC 8878. Earlier releases wrote a single frame.
func (ndjsonCodec) chunks(file io.ReaderAt, size int64) (list []fileChunk, at int64, err error) {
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
			last, end = header&1 == 1, end+3+content
		}
		if frame.HasCheckSum {
			end += 4
		}
		list, at = append(list, fileChunk{Offset: at, Size: end - at}), end
	}
	return list, at, nil
}

func (ndjsonCodec) open(file io.ReaderAt, _ int64, _ int, c *fileChunk) (chunkReader, error) {
	packed, err := zstd.NewReader(io.NewSectionReader(file, c.Offset, c.Size), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	r := &frameReader{packed: packed, lines: bufio.NewScanner(packed)}
	r.lines.Buffer(make([]byte, 1<<16), maxLine)
	return r, nil
}

type frameReader struct {
	packed *zstd.Decoder
	lines  *bufio.Scanner
	passed int64
}

func (r *frameReader) seek(n int64) error {
	for ; r.passed < n; r.passed++ {
		if !r.lines.Scan() {
			return cmp.Or(r.lines.Err(), io.ErrUnexpectedEOF)
		}
	}
	return nil
}

func (r *frameReader) next() (*wire.Event, error) {
	if !r.lines.Scan() {
		return nil, r.lines.Err()
	}
	r.passed++
	e := &wire.Event{}
	if err := json.Unmarshal(r.lines.Bytes(), e, anyPayload); err != nil {
		return nil, fmt.Errorf("read an event: %w", err)
	}
	return e, nil
}

func (r *frameReader) close() { r.packed.Close() }

// openFooter reads only the footer of a Parquet file.
func openFooter(file io.ReaderAt, size int64) (table *parquet.File, err error) {
	err = guarded(func() (err error) {
		table, err = parquet.OpenFile(file, size, parquet.ReadBufferSize(64<<10),
			parquet.SkipMagicBytes(true), parquet.SkipPageIndex(true), parquet.SkipBloomFilters(true))
		return err
	})
	if err == nil && !parquet.EqualNodes(table.Schema(), schema) {
		err = errors.New("it has other columns than an archive of this version")
	}
	return table, err
}

func (parquetCodec) chunks(file io.ReaderAt, size int64) (list []fileChunk, tail int64, err error) {
	table, err := openFooter(file, size)
	if err != nil {
		return nil, 0, err
	}
	var end [8]byte // the footer's size, and the magic number PAR1
	if _, err := io.ReadFull(io.NewSectionReader(file, size-8, 8), end[:]); err != nil {
		return nil, 0, err
	}
	for _, group := range table.Metadata().RowGroups {
		low, high := size, int64(0)
		for i := range group.Columns {
			c := &group.Columns[i].MetaData
			begin := cmp.Or(c.DictionaryPageOffset, c.DataPageOffset)
			low, high = min(low, begin), max(high, begin+c.TotalCompressedSize)
		}
		list = append(list, fileChunk{Offset: low, Size: high - low})
	}
	return list, size - 8 - int64(binary.LittleEndian.Uint32(end[:])), nil
}

func (parquetCodec) open(file io.ReaderAt, size int64, n int, _ *fileChunk) (r chunkReader, err error) {
	table, err := openFooter(file, size)
	if err != nil {
		return nil, err
	}
	err = guarded(func() error {
		group := table.RowGroups()[n]
		r = &groupReader{rows: group.Rows(), size: group.NumRows(), buffer: make([]parquet.Row, batchRows)}
		return nil
	})
	return r, err
}

type groupReader struct {
	rows         parquet.Rows
	size, passed int64
	buffer, left []parquet.Row
}

func (r *groupReader) seek(n int64) error {
	if n == r.passed {
		return nil
	}
	r.passed, r.left = n, nil
	return guarded(func() error { return r.rows.SeekToRow(n) })
}

func (r *groupReader) next() (*wire.Event, error) {
	if r.passed == r.size {
		return nil, nil
	}
	if len(r.left) == 0 {
		n, err := readRows(r.rows, r.buffer)
		if err != nil {
			return nil, err
		}
		r.left = r.buffer[:n]
	}
	row := r.left[0].Clone()
	r.left, r.passed = r.left[1:], r.passed+1
	return eventOf(row)
}

func (r *groupReader) close() { _ = guarded(r.rows.Close) } // the error is irrelevant for an in-memory reader

// pieces holds the checksum-verified byte ranges of a file, by offset. A decoder can read nothing else.
type pieces map[int64][]byte

func (p pieces) ReadAt(b []byte, offset int64) (int, error) {
	for begin, data := range p {
		if offset >= begin && offset+int64(len(b)) <= begin+int64(len(data)) {
			return copy(b, data[offset-begin:]), nil
		}
	}
	return 0, fmt.Errorf("%d bytes at offset %d are outside of the chunk", len(b), offset)
}
