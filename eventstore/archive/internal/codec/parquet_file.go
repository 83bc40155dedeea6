package codec

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/parquet-go/parquet-go"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// Size limits that cap the writer's memory, and how much a reader has to fetch for one row.
const (
	maxRowGroupBytes = 32 << 20 // NDJSON bytes per row group; the last line may exceed it
	batchRows        = 64       // rows per call of the Parquet library
	batchBytes       = 256 << 10
)

// GroupRows is the number of rows per row group. Tests lower it.
var GroupRows = 100_000 // rows per row group; tests lower it

type parquetCodec struct{}

func (parquetCodec) Extension() string { return ".parquet" }

func (parquetCodec) Write(to io.Writer) (io.WriteCloser, error) {
	options := []parquet.WriterOption{
		schema,
		parquet.Compression(&parquet.Zstd),
		// These settings are compatible with more readers than the defaults.
		parquet.DataPageVersion(1),
		parquet.DefaultEncodingFor(parquet.ByteArray, &parquet.Plain),
		parquet.DataPageStatistics(false), // row groups have their own statistics
		parquet.KeyValueMetadata("leat.nonce", nonce()),
		parquet.DictionaryMaxBytes(1 << 20),
		parquet.SortingWriterConfig(parquet.SortingColumns(parquet.Ascending("position"))),
	}
	for _, blob := range []string{"payload", "headers", "data"} { // min/max statistics of these columns would be as long as the values
		options = append(options, parquet.SkipPageBounds(blob))
	}
	return &parquetWriter{rowWriter: parquet.NewGenericWriter[any](to, options...)}, nil
}

// parquetWriter turns lines into rows.
type parquetWriter struct {
	rowWriter     *parquet.GenericWriter[any]
	rows          []parquet.Row
	bufferedBytes int    // NDJSON size of the buffered rows
	groupRows     int    // rows in the current row group
	groupBytes    int    // NDJSON size of the row group so far
	line          []byte // the line as a reader will reconstruct it from the row
}

// Write writes whole lines.
func (w *parquetWriter) Write(lines []byte) (int, error) {
	for line := range bytes.Lines(lines) {
		if err := w.add(line); err != nil {
			return 0, err
		}
	}
	return len(lines), nil
}

func (w *parquetWriter) add(line []byte) error {
	var e wire.Event
	if err := json.Unmarshal(line, &e); err != nil {
		return fmt.Errorf("read an event: %w", err)
	}
	n := len(w.rows)
	if w.rows = w.rows[:min(n+1, cap(w.rows))]; len(w.rows) == n {
		w.rows = append(w.rows, nil)
	}
	w.rows[n] = rowOf(w.rows[n][:0], &e)
	if same, err := eventOf(w.rows[n]); err != nil || !bytes.Equal(w.lineOf(same), line) {
		return fmt.Errorf("the event at position %d has data that a Parquet file of this version does not keep; "+
			"archive it with the broker's version, or as %s", e.Position, NDJSON)
	}
	w.bufferedBytes += len(line)
	if len(w.rows) < batchRows && w.bufferedBytes < batchBytes {
		return nil
	}
	return w.flushRows()
}

func (w *parquetWriter) lineOf(e *wire.Event) []byte {
	w.line = e.AppendLine(w.line[:0])
	return w.line
}

// flushRows flushes the buffered rows to the Parquet writer, and ends the row group if it is large enough.
func (w *parquetWriter) flushRows() error {
	return recoverPanic(func() error {
		if _, err := w.rowWriter.WriteRows(w.rows); err != nil {
			return err
		}
		w.groupRows += len(w.rows)
		w.groupBytes += w.bufferedBytes
		w.rows = w.rows[:0]
		w.bufferedBytes = 0
		if w.groupRows < GroupRows && w.groupBytes < maxRowGroupBytes {
			return nil
		}
		w.groupRows, w.groupBytes = 0, 0
		return w.rowWriter.Flush()
	})
}

// Close writes the end of the file.
func (w *parquetWriter) Close() error {
	if err := w.flushRows(); err != nil {
		return err
	}
	return recoverPanic(w.rowWriter.Close)
}

func (parquetCodec) Read(file storage.File, visit func(e *wire.Event, line []byte) error) error {
	return storage.Spool(file, func(local storage.File) error {
		table, err := openFooter(local, local.Size())
		for i := 0; err == nil && i < len(table.RowGroups()); i++ {
			err = readRowGroup(table.RowGroups()[i], visit)
		}
		return err
	})
}

// readRowGroup reads a row group in batches.
func readRowGroup(group parquet.RowGroup, visit func(e *wire.Event, line []byte) error) (err error) {
	from := group.Rows()
	defer func() { err = errors.Join(err, from.Close()) }()
	rows := make([]parquet.Row, batchRows)
	var line []byte
	for left := group.NumRows(); left > 0; {
		n, err := readRows(from, rows)
		if err != nil {
			return err
		}
		for _, r := range rows[:n] {
			e, err := eventOf(r)
			if err != nil {
				return err
			}
			line = e.AppendLine(line[:0])
			if err := visit(e, line[:len(line)-1]); err != nil {
				return err
			}
		}
		left -= int64(n)
	}
	return nil
}

// readRows reads at least one row, or returns an error.
func readRows(from parquet.RowReader, rows []parquet.Row) (n int, err error) {
	err = recoverPanic(func() (err error) {
		n, err = from.ReadRows(rows)
		return err
	})
	switch {
	case n > 0 && (err == nil || errors.Is(err, io.EOF)):
		return n, nil
	case err == nil || errors.Is(err, io.EOF):
		return 0, io.ErrUnexpectedEOF
	}
	return 0, err
}

// recoverPanic turns a panic of the library into an error.
func recoverPanic(do func() error) (err error) {
	defer func() {
		if fault := recover(); fault != nil {
			err = fmt.Errorf("parquet: %v", fault)
		}
	}()
	return do()
}

// openFooter reads only the footer of a Parquet file.
func openFooter(file io.ReaderAt, size int64) (table *parquet.File, err error) {
	err = recoverPanic(func() (err error) {
		table, err = parquet.OpenFile(file, size, parquet.ReadBufferSize(64<<10),
			parquet.SkipMagicBytes(true), parquet.SkipPageIndex(true), parquet.SkipBloomFilters(true))
		return err
	})
	if err == nil && !parquet.EqualNodes(table.Schema(), schema) {
		err = errors.New("it has other columns than an archive of this version")
	}
	return table, err
}

func (parquetCodec) Chunks(file io.ReaderAt, size int64) (list []Chunk, tail int64, err error) {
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
		list = append(list, Chunk{Offset: low, Size: high - low})
	}
	return list, size - 8 - int64(binary.LittleEndian.Uint32(end[:])), nil
}

func (parquetCodec) Open(file io.ReaderAt, size int64, n int, _ *Chunk) (r ChunkReader, err error) {
	table, err := openFooter(file, size)
	if err != nil {
		return nil, err
	}
	err = recoverPanic(func() error {
		group := table.RowGroups()[n]
		r = &rowGroupReader{rows: group.Rows(), rowCount: group.NumRows(), buffer: make([]parquet.Row, batchRows)}
		return nil
	})
	return r, err
}

type rowGroupReader struct {
	rows               parquet.Rows
	rowCount, rowsRead int64
	buffer, unread     []parquet.Row
	last               *wire.Event
}

func (r *rowGroupReader) SkipTo(n int64) error {
	if n == r.rowsRead {
		return nil
	}
	r.rowsRead = n
	r.unread = nil
	return recoverPanic(func() error { return r.rows.SeekToRow(n) })
}

func (r *rowGroupReader) Next() (_ *wire.Event, err error) {
	if r.rowsRead == r.rowCount {
		return nil, nil
	}
	if len(r.unread) == 0 {
		n, err := readRows(r.rows, r.buffer)
		if err != nil {
			return nil, err
		}
		r.unread = r.buffer[:n]
	}
	row := r.unread[0].Clone()
	r.unread = r.unread[1:]
	r.rowsRead++
	r.last, err = eventOf(row)
	return r.last, err
}

// Sift keeps all rows, because making a line costs more than decoding a row.
func (r *rowGroupReader) Sift(func(line []byte) bool) (*wire.Event, error) {
	e, err := r.Next()
	if e == nil {
		return nil, cmp.Or(err, io.ErrUnexpectedEOF)
	}
	return e, err
}

func (r *rowGroupReader) Line() []byte { return bytes.TrimSuffix(r.last.AppendLine(nil), []byte("\n")) }

func (r *rowGroupReader) Close() { _ = recoverPanic(r.rows.Close) } // the error is irrelevant for an in-memory reader
