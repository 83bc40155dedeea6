package spreadsheet

import (
	"bytes"
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"leat/api"
	"leat/eventstore/domain"
)

// maxDigits is how many digits of a number spreadsheet programs keep.
const maxDigits = 15

// appendCell appends the value that a pointer refers to, or nothing for nil. Lists and maps are written as JSON.
func (w *Writer) appendCell(row []byte, value any) ([]byte, error) {
	switch v := value.(type) {
	case nil:
		return row, nil
	case *string:
		return w.appendText(row, *v), nil
	case *time.Time: // of a fixed width, so that it also sorts as text
		return v.UTC().AppendFormat(row, "2006-01-02T15:04:05.000000Z"), nil
	case *int, *int64, *domain.Position, *domain.MessageID, *domain.Offset: // most numbers need no JSON encoder
		if longer := strconv.AppendInt(row, reflect.ValueOf(v).Elem().Int(), 10); len(longer)-len(row) <= maxDigits {
			return longer, nil
		}
	case *json.RawMessage:
		if bytes.HasPrefix(*v, []byte("{")) {
			return appendQuoted(append(row, '"'), defuse(*v, w.otherSeparator)), nil
		}
	}
	data, err := api.Append(w.json[:0], value)
	w.json = data
	var text string
	switch {
	case err != nil, string(data) == "null":
		return row, err
	case data[0] == '"':
		err = json.Unmarshal(data, &text)
		return w.appendText(row, text), err
	case data[0] == '[', data[0] == '{':
		return appendQuoted(append(row, '"'), defuse(data, w.otherSeparator)), nil
	case len(data) > maxDigits && !bytes.ContainsRune(data, '.'):
		return w.appendText(row, string(data)), nil
	case w.separator == ';': // in these regions, 1.5 is a date
		return append(row, bytes.ReplaceAll(data, []byte("."), []byte(","))...), nil
	default:
		return append(row, data...), nil
	}
}

const (
	shortMonths = `jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec`
	months      = `(` + shortMonths + `)(uary|ruary|ch|il|e|y|ust|t|tember|ober|ember)?`
)

var (
	// interpreted matches text that a spreadsheet program would take for a formula, a truth value, a number, an amount or
	// a date. It also matches a leading apostrophe, so that a reader can always remove one.
	interpreted = regexp.MustCompile(`(?i)^(['\t\r\n]|\s*[` + formulaSigns + `]|\s*(true|false)\s*$|` +
		`[\s(.,\p{Sc}]*(` + months + `[\s./-]*)?\d([\d\s().,:/%+\-et\p{Sc}]|[ap]m|` + months + `)*$)`)
	// interpretedStarts are the first three letters of the words with which such text can begin.
	interpretedStarts = strings.Split(shortMonths+"|tru|fal", "|")
	// plainNumber matches text that looks the same as a number. Excel shows longer numbers with an exponent.
	plainNumber = regexp.MustCompile(`^(0|[1-9]\d{0,10})$`)
)

// appendText appends a quoted cell. Quotes alone do not keep text from being interpreted, but an apostrophe does.
func (w *Writer) appendText(row []byte, text string) []byte {
	if text == "" {
		return row
	}
	row = append(row, '"')
	if mayBeInterpreted(text) && interpreted.MatchString(text) && !plainNumber.MatchString(text) {
		row = append(row, '\'')
	}
	return appendQuoted(row, defuse(text, w.otherSeparator))
}

// appendQuoted appends the text of a cell whose quote is open, and closes that.
func appendQuoted[Text ~string | ~[]byte](row []byte, text Text) []byte {
	n := len(row)
	row = slices.Grow(row, 2*len(text)+1)[:n+2*len(text)+1]
	for i := range len(text) {
		row[n] = text[i]
		n++
		if text[i] == '"' {
			row[n] = '"'
			n++
		}
	}
	row[n] = '"'
	return row[:n+1]
}

// mayBeInterpreted spares most cells the slow pattern: JSON, and words that begin like no month and no truth value.
func mayBeInterpreted(text string) bool {
	start := strings.ToLower(text[:min(3, len(text))])
	if 'a' <= start[0] && start[0] <= 'z' {
		return slices.Contains(interpretedStarts, start)
	}
	return start[0] != '{' && start[0] != '['
}

// isText reports whether a cell can hold a payload as it is.
func isText(payload []byte) bool {
	for _, c := range payload {
		if c < ' ' && c != '\t' && c != '\n' && c != '\r' {
			return false
		}
	}
	return utf8.Valid(payload)
}
