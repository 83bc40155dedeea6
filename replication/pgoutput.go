package replication

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"leat/eventstore/domain"
)

// publicationName is the name of the publication for pgoutput.
const publicationName = "leat_streams"

// column is a column that the decoder reads. A publication may have other columns, too, and
// in any order.
type column int

const (
	columnOther column = iota
	columnChannel
	columnOffset
	columnPosition
	columnAt
	columnKey
	columnContentType
	columnHeaders
	columnMessageIDs
	columnOriginIDs
	columnPayload
	columnData
	columnCount // the number of columns
)

var columnByName = map[string]column{
	"channel_id":    columnChannel,
	"stream_offset": columnOffset,
	"position":      columnPosition,
	"at":            columnAt,
	"routing_key":   columnKey,
	"content_type":  columnContentType,
	"headers":       columnHeaders,
	"message_ids":   columnMessageIDs,
	"origin_ids":    columnOriginIDs,
	"data":          columnData,
	"payload":       columnPayload,
}

// These limits keep invalid data from causing huge allocations.
const (
	maxRelations = 100
	maxColumns   = 1600 // PostgreSQL's own limit
)

// pgoutput decodes version 1 of the protocol of PostgreSQL's own plugin. It does not use pglogrepl.Parse,
// which takes over 2 µs for each row, and panics on a truncated message.
type pgoutput struct {
	// relations has the columns of each announced table; nil for a table that is not the
	// log.
	relations map[uint32][]column
}

func (*pgoutput) options() []string {
	return []string{"proto_version '1'", "publication_names '" + publicationName + "'", "binary 'true'"}
}

var errTruncatedMessage = errors.New("message ends too early")

func (p *pgoutput) decode(data []byte, to messageSink) error {
	if len(data) == 0 {
		return errTruncatedMessage
	}
	in := fieldReader{rest: data[1:]}
	var err error
	switch data[0] {
	case 'I':
		err = p.decodeInsert(&in, to)
	case 'R':
		err = p.decodeRelation(&in)
	case 'B':
		in.take(16) // position and time of the commit
		to.Transaction(xid(in.uint32()))
		to.Within(true)
		if in.truncated {
			err = errTruncatedMessage
		}
	case 'C':
		to.Within(false)
	case 'O', 'Y', 'U', 'D', 'T':
		// Other changes do not matter. The server sends them if an operator has altered the
		// publication.
	default:
		return fmt.Errorf("unknown message %q", data[0])
	}
	if err != nil {
		return fmt.Errorf("decode message %q: %w", data[0], err)
	}
	return nil
}

func (p *pgoutput) decodeRelation(in *fieldReader) error {
	id := in.uint32()
	schema := in.cString()
	table := in.cString()
	in.take(1) // replica identity
	n := int(in.uint16())
	if in.truncated || n > maxColumns {
		return errTruncatedMessage
	}
	var found []column
	if string(schema) == "leat" && string(table) == "events" {
		found = make([]column, 0, n)
		for range n {
			in.take(1) // flags
			found = append(found, columnByName[string(in.cString())])
			in.take(8) // type and its modifier
		}
	}
	if in.truncated {
		return errTruncatedMessage
	}
	if name := missingColumn(found); name != "" {
		return fmt.Errorf("publication %s has no column %s any more", publicationName, name)
	}
	if p.relations == nil || len(p.relations) >= maxRelations {
		p.relations = map[uint32][]column{}
	}
	p.relations[id] = found
	return nil
}

// missingColumn returns a column that an operator has removed from the publication, or "". The session then ends, and
// the next session recreates the publication. Otherwise, rows without this column would look like rows of queues.
func missingColumn(found []column) string {
	if found == nil {
		return ""
	}
	for name, col := range columnByName {
		if !slices.Contains(found, col) {
			return name
		}
	}
	return ""
}

func (p *pgoutput) decodeInsert(in *fieldReader, to messageSink) error {
	id := in.uint32()
	in.take(1) // 'N': the new row follows
	n := int(in.uint16())
	if in.truncated {
		return errTruncatedMessage
	}
	cols, known := p.relations[id]
	switch {
	case !known:
		return fmt.Errorf("unknown relation %d", id)
	case cols == nil:
		return nil // a row of another table
	case len(cols) != n:
		return fmt.Errorf("row of %d columns, not %d", n, len(cols))
	}
	var values [columnCount]columnValue
	for _, col := range cols {
		values[col] = in.value()
	}
	if in.truncated {
		return errTruncatedMessage
	}
	return forwardInsertedRow(&values, to)
}

// forwardInsertedRow passes a row to the receiver if it belongs to a stream.
func forwardInsertedRow(values *[columnCount]columnValue, to messageSink) error {
	if values[columnOffset].data == nil {
		return nil // not a row of a stream
	}
	var in columnScanner
	r := streamLogRow{
		channel:         domain.ChannelID(in.integer(values[columnChannel])),
		offset:          domain.Offset(in.integer(values[columnOffset])),
		routedCopyCount: -1,
	}
	if ids := values[columnMessageIDs]; ids.data != nil {
		r.routedCopyCount = in.arrayLength(ids)
	}
	if in.err != nil {
		return in.err
	}
	if r.routedCopyCount >= 0 {
		r.sendTo(to)
		return nil
	}
	r.position = domain.Position(in.integer(values[columnPosition]))
	r.at = in.time(values[columnAt])
	r.key = values[columnKey].data
	r.contentType = values[columnContentType].data
	r.headers = in.json(values[columnHeaders])
	r.version = in.keyVersion(values[columnData])
	r.causes = domain.CausesIn(values[columnData].data)
	r.payload = in.bytes(values[columnPayload])
	if origins := values[columnOriginIDs]; origins.data != nil {
		r.origin = domain.MessageID(in.firstElement(origins))
	}
	if in.err == nil {
		r.sendTo(to)
	}
	return in.err
}

// fieldReader reads the fields of a message. After a field that is too short, all others are
// empty.
type fieldReader struct {
	rest      []byte
	truncated bool
}

func (r *fieldReader) take(n int) []byte {
	if n < 0 || n > len(r.rest) {
		r.truncated = true
		r.rest = nil
		return nil
	}
	taken := r.rest[:n:n]
	r.rest = r.rest[n:]
	return taken
}

func (r *fieldReader) uint16() uint16 {
	if b := r.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (r *fieldReader) uint32() uint32 {
	if b := r.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// cString reads a string that ends with a zero byte.
func (r *fieldReader) cString() []byte {
	n := bytes.IndexByte(r.rest, 0)
	text := r.take(n)
	r.take(1)
	return text
}

// columnValue is a column of a row. data is nil for null.
type columnValue struct {
	data   []byte
	binary bool
}

func (r *fieldReader) value() columnValue {
	kind := r.take(1)
	if kind == nil {
		return columnValue{}
	}
	switch kind[0] {
	case 'n', 'u': // null, or unchanged, which does not occur in new rows
		return columnValue{}
	case 't', 'b':
		return columnValue{data: r.take(int(r.uint32())), binary: kind[0] == 'b'}
	default:
		r.truncated = true
		return columnValue{}
	}
}

// columnScanner decodes column values in text or binary format, and keeps the first error.
type columnScanner struct{ err error }

func (s *columnScanner) fail(what string, v columnValue) {
	if s.err == nil {
		s.err = fmt.Errorf("no %s: %.40q", what, v.data)
	}
}

func (s *columnScanner) integer(v columnValue) int64 {
	if v.binary {
		switch len(v.data) {
		case 4:
			return int64(int32(binary.BigEndian.Uint32(v.data)))
		case 8:
			return int64(binary.BigEndian.Uint64(v.data))
		}
		s.fail("integer", v)
		return 0
	}
	n, err := strconv.ParseInt(string(v.data), 10, 64)
	if err != nil {
		s.fail("integer", v)
	}
	return n
}

// postgresEpoch is PostgreSQL's timestamp epoch, from which binary timestamps count microseconds.
var postgresEpoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func (s *columnScanner) time(v columnValue) time.Time {
	if v.binary {
		if len(v.data) != 8 {
			s.fail("time", v)
			return time.Time{}
		}
		return time.UnixMicro(postgresEpoch.UnixMicro() + int64(binary.BigEndian.Uint64(v.data))).UTC()
	}
	for _, layout := range []string{"2006-01-02 15:04:05.999999-07", "2006-01-02 15:04:05.999999-07:00"} {
		if t, err := time.Parse(layout, string(v.data)); err == nil {
			return t.UTC()
		}
	}
	s.fail("time", v)
	return time.Time{}
}

// json reads jsonb. Its binary format has a version number before the text.
func (s *columnScanner) json(v columnValue) []byte {
	if !v.binary || v.data == nil {
		return v.data
	}
	if len(v.data) == 0 || v.data[0] != 1 {
		s.fail("jsonb", v)
		return nil
	}
	return v.data[1:]
}

// keyVersion extracts keyVersion from an event's JSON data, or returns 0. A plain substring search is safe, because the
// quoted key cannot occur inside a JSON string, where quotes are escaped.
func (s *columnScanner) keyVersion(v columnValue) int64 {
	_, rest, found := bytes.Cut(v.data, []byte(`"keyVersion": `))
	if !found {
		return 0
	}
	return s.integer(columnValue{data: rest[:max(0, bytes.IndexAny(rest, ",}"))]})
}

// bytes reads a bytea. Its text format is hexadecimal.
func (s *columnScanner) bytes(v columnValue) []byte {
	if v.binary || v.data == nil {
		return v.data
	}
	digits, found := bytes.CutPrefix(v.data, []byte(`\x`))
	decoded, err := decodeHex(digits)
	if !found || err != nil {
		s.fail("bytea", v)
	}
	return decoded
}

// arrayLength returns the length of a one-dimensional array of bigint.
func (s *columnScanner) arrayLength(v columnValue) int {
	if !v.binary {
		return s.textArrayLength(v)
	}
	in := fieldReader{rest: v.data}
	dimensions := in.uint32()
	in.take(8) // flag for nulls, and type of the elements
	if dimensions == 0 && !in.truncated {
		return 0
	}
	n := int(in.uint32())
	in.take(4) // lower bound
	// Each element has at least a length field.
	if in.truncated || dimensions != 1 || n > len(in.rest)/4 {
		s.fail("array", v)
		return 0
	}
	return n
}

func (s *columnScanner) textArrayLength(v columnValue) int {
	inner, found := bytes.CutPrefix(v.data, []byte("{"))
	inner, closed := bytes.CutSuffix(inner, []byte("}"))
	if !found || !closed {
		s.fail("array", v)
		return 0
	}
	if len(inner) == 0 {
		return 0
	}
	return 1 + bytes.Count(inner, []byte(","))
}

// firstElement returns the first element of an array of bigint, or 0 if the array is empty.
func (s *columnScanner) firstElement(v columnValue) int64 {
	n := s.arrayLength(v)
	if n == 0 {
		return 0
	}
	if !v.binary {
		element, _, _ := bytes.Cut(bytes.Trim(v.data, "{}"), []byte(","))
		return s.integer(columnValue{data: element})
	}
	in := fieldReader{rest: v.data[20:]}
	return s.integer(columnValue{data: in.take(int(in.uint32())), binary: true})
}
