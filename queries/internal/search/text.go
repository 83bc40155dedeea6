package search

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"leat/queries/internal/record"
)

// searchTerms holds the lower-case terms of a full-text search. A message matches if every term occurs in one of its fields.
// Numbers match only as a whole: 4711 matches order-4711, but not 47110.
type searchTerms []string

func parseSearchTerms(text string) searchTerms { return strings.Fields(strings.ToLower(text)) }

// allOccurIn reports whether each word is in one of the texts, in whatever case.
func (w searchTerms) allOccurIn(texts ...[]byte) bool {
	if len(w) == 0 {
		return true
	}
	for i, text := range texts {
		texts[i] = bytes.ToLower(unescaped(text))
	}
	for _, word := range w {
		found := false
		for _, text := range texts {
			found = found || indexOfWord(text, word) >= 0
		}
		if !found {
			return false
		}
	}
	return true
}

// mostSelectivePart returns the most selective part of the search terms: a number, or else the longest part. It is ASCII, which
// PostgreSQL compares quickly, or "" if there is no such part.
func (w searchTerms) mostSelectivePart() string {
	number := w.longestPart(func(c rune) bool { return c >= utf8.RuneSelf || unicode.IsLetter(c) })
	if len(number) > 2 {
		return number
	}
	return w.longestPart(func(c rune) bool { return c >= utf8.RuneSelf })
}

// longestPart splits the words at the characters for which ends is true, and returns the longest part.
func (w searchTerms) longestPart(ends func(rune) bool) (longest string) {
	for _, word := range w {
		for _, part := range strings.FieldsFunc(word, ends) {
			if len(part) > len(longest) {
				longest = part
			}
		}
	}
	return longest
}

// indexOfWord returns where a text has a word, or -1.
func indexOfWord(text []byte, word string) int {
	for from := 0; ; from++ {
		i := bytes.Index(text[from:], []byte(word))
		if i < 0 {
			return -1
		}
		from += i
		end := from + len(word)
		if (from == 0 || !isDigit(text[from-1]) || !isDigit(word[0])) &&
			(end == len(text) || !isDigit(text[end]) || !isDigit(word[len(word)-1])) {
			return from
		}
	}
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// unescaped decodes the unnecessary escape sequences in JSON text. It returns other text unchanged.
func unescaped(text []byte) []byte {
	if bytes.IndexByte(text, '\\') >= 0 {
		if plain, err := jsontext.AppendFormat(nil, text, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)); err == nil {
			return plain
		}
	}
	return text
}

// The bytes of context before the match in an excerpt, and the excerpt's total length.
const (
	excerptBytesBeforeMatch = 60
	excerptBytes            = 200
)

// excerpt returns a part of the first text that has one of the words, or else the beginning of the first text.
func (w searchTerms) excerpt(texts ...[]byte) string {
	if rare := w.mostSelectivePart(); rare != "" {
		w = append(searchTerms{rare}, w...)
	}
	for i, text := range texts {
		texts[i] = bytes.ToValidUTF8(unescaped(text), nil)
		lower := bytes.ToLower(texts[i])
		for _, word := range w {
			if at := indexOfWord(lower, word); at >= 0 {
				return excerptFrom(texts[i], at-excerptBytesBeforeMatch)
			}
		}
	}
	return excerptFrom(texts[0], 0)
}

// excerptFrom returns an excerpt of the text from a byte offset, on a single line. Binary data has no excerpt.
func excerptFrom(text []byte, from int) string {
	from = min(max(from, 0), len(text))
	end := min(from+excerptBytes, len(text))
	part := strings.Join(strings.Fields(strings.ToValidUTF8(string(text[from:end]), "")), " ")
	if strings.ContainsFunc(part, unicode.IsControl) {
		return ""
	}
	if from > 0 {
		part = "…" + part
	}
	if end < len(text) {
		part += "…"
	}
	return part
}

func (c *Content) matchesHeaders(headers []byte) bool {
	for name, want := range c.Headers {
		text, found := record.TextAt(headers, name)
		if !found {
			text, found = record.TextAt(headers, strings.Split(name, ".")...)
		}
		if !found || text != want {
			return false
		}
	}
	return true
}

// hasValue reports whether a JSON text has a string, number or boolean with a text, at any depth.
func hasValue(object []byte, text string) bool {
	d := jsontext.NewDecoder(bytes.NewReader(object), jsontext.AllowDuplicateNames(true))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return false
		}
		parent, tokens := d.StackIndex(d.StackDepth())
		isName := parent == '{' && tokens%2 == 1
		if strings.ContainsRune(`"0tf`, rune(token.Kind())) && !isName && token.String() == text {
			return true
		}
	}
}

// matchesPayload reports whether a payload is valid JSON and has the required value at every path in c.Payload.
func (c *Content) matchesPayload(payload []byte) bool {
	for path, text := range c.Payload {
		d := jsontext.NewDecoder(bytes.NewReader(payload), jsontext.AllowDuplicateNames(true))
		found, err := hasTextAtPath(d, path+".", text)
		if err != nil || !found {
			return false
		}
		if _, err := d.ReadToken(); !errors.Is(err, io.EOF) {
			return false // something follows the JSON value
		}
	}
	return true
}

// hasTextAtPath consumes one JSON value from d, and reports whether it has the given text at path. The path ends in a dot, as
// in "order.id.". Array elements share the path of their array, and field names may themselves contain dots.
func hasTextAtPath(d *jsontext.Decoder, path, text string) (found bool, err error) {
	token, err := d.ReadToken()
	if err != nil {
		return false, err
	}
	switch token.Kind() {
	case '{':
		for d.PeekKind() != '}' {
			if token, err = d.ReadToken(); err != nil {
				return false, err
			}
			rest, ok := strings.CutPrefix(path, token.String()+".")
			if !ok {
				err = d.SkipValue()
			} else {
				var here bool
				here, err = hasTextAtPath(d, rest, text)
				found = found || here
			}
			if err != nil {
				return false, err
			}
		}
	case '[':
		for d.PeekKind() != ']' {
			here, err := hasTextAtPath(d, path, text)
			if err != nil {
				return false, err
			}
			found = found || here
		}
	default:
		return path == "" && token.String() == text, nil
	}
	_, err = d.ReadToken() // the end of the object or array
	return found, err
}
