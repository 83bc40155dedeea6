// Package spreadsheet writes lists of the API's types as CSV, for the CLI and for the HTTP API.
//
// docs/reference/csv.md describes the format. Package encoding/csv cannot write it: it does not quote semicolons and
// tabs, at which spreadsheet programs also split, and with CRLF line ends it drops carriage returns from values.
//
// This package is not part of Leat's public API, and may change in any release.
package spreadsheet

import (
	"cmp"
	"encoding"
	"encoding/json"
	"io"
	"reflect"
	"slices"
	"strings"

	"leat/api"
)

// byteOrderMark tells Excel that the file is UTF-8.
const byteOrderMark = "\ufeff"

// Writer writes one table. It keeps no rows.
type Writer struct {
	to             io.Writer
	separator      byte
	otherSeparator rune     // that of the other kind of region
	columns        []column // nil until the header is written
	notes          []string
	buffer         []byte // reused by each call of Write
	json           []byte // reused for each cell that holds JSON
}

// NewWriter returns a Writer. It writes nothing before the first call of Write.
func NewWriter(to io.Writer) *Writer { return &Writer{to: to, separator: ',', otherSeparator: ';'} }

// NewSemicolonWriter returns a Writer for regions with a decimal comma, where Excel splits rows at semicolons.
func NewSemicolonWriter(to io.Writer) *Writer {
	return &Writer{to: to, separator: ';', otherSeparator: ','}
}

// Write writes a row for each struct of a slice. The first call also writes the header, even if its slice is empty.
// All slices must have the same type.
func (w *Writer) Write(items any) (err error) {
	text := w.buffer[:0]
	list := reflect.ValueOf(items)
	if w.columns == nil {
		w.columns = columnsOf(list.Type().Elem(), "", nil)
		text = []byte(byteOrderMark)
		for _, c := range w.columns {
			text = append(text, c.name...)
			text = append(text, w.separator)
		}
		text = endRow(text)
	}
	for i := range list.Len() {
		for _, c := range w.columns {
			if text, err = w.appendCell(text, c.valueIn(list.Index(i))); err != nil {
				return err
			}
			text = append(text, w.separator)
		}
		text = endRow(text)
	}
	w.buffer = text
	_, err = w.to.Write(text)
	return err
}

// endRow replaces the separator after the last cell.
func endRow(text []byte) []byte { return append(text[:len(text)-1], "\r\n"...) }

// Lacks says that the table is incomplete, and why. It reports whether the note is new: each page may repeat it.
func (w *Writer) Lacks(note string) bool {
	if slices.Contains(w.notes, note) {
		return false
	}
	w.notes = append(w.notes, note)
	return true
}

// End writes a last row for each thing that the table lacks, because a file is read by people who never saw the
// command's warnings. failure is the error that has ended the export early, or nil. End returns it, or its own error.
func (w *Writer) End(failure error) error {
	if w.columns == nil {
		return failure
	}
	if failure != nil {
		w.Lacks("the export broke off: " + failure.Error())
	}
	var text []byte
	for _, note := range w.notes {
		text = endRow(append(w.appendText(text, "INCOMPLETE: "+note), strings.Repeat(string(w.separator), len(w.columns))...))
	}
	_, err := w.to.Write(text)
	return cmp.Or(failure, err)
}

// column is a field of a row's struct, or of a struct within it.
type column struct {
	name     string
	index    []int
	optional bool // JSON leaves out its zero value
}

// columnsOf returns the fields of a struct under their JSON names, such as counts.ready. It leaves out those with the tag csv:"-".
func columnsOf(t reflect.Type, prefix string, index []int) (columns []column) {
	for f := range t.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		at := slices.Concat(index, f.Index)
		inner := f.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		switch {
		case name == "-", f.Tag.Get("csv") == "-", !f.IsExported() && !f.Anonymous:
		case t == reflect.TypeFor[api.Content]() && strings.HasPrefix(name, "payload"):
			columns = append(columns, column{name: prefix + name, index: index}) // each depends on both fields
		case inner.Kind() != reflect.Struct, encodesItself(inner):
			columns = append(columns, column{prefix + cmp.Or(name, f.Name), at, strings.Contains(options, "omit")})
		case name == "":
			columns = append(columns, columnsOf(inner, prefix, at)...)
		default:
			columns = append(columns, columnsOf(inner, prefix+name+".", at)...)
		}
	}
	return columns
}

// encodesItself reports whether the JSON of a struct is something else than its fields.
func encodesItself(t reflect.Type) bool {
	p := reflect.PointerTo(t)
	return p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

// valueIn returns a pointer to the column's value in a row, or nil for an empty cell. A pointer needs no allocation.
func (c *column) valueIn(row reflect.Value) any {
	v := row
	for _, i := range c.index {
		if v = reflect.Indirect(v); !v.IsValid() {
			return nil
		}
		v = v.Field(i)
	}
	if (c.optional || v.Kind() == reflect.Pointer) && v.IsZero() {
		return nil
	}
	value := reflect.Indirect(v).Addr().Interface()
	content, isPayload := value.(*api.Content)
	if !isPayload {
		return value
	}
	payload := content.Bytes()
	encoded := strings.HasSuffix(c.name, "Base64")
	switch {
	case isText(payload) == encoded:
		return nil
	case encoded:
		return new(payload)
	default:
		return new(string(payload))
	}
}
