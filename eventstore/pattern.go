package eventstore

import (
	"strings"
	"unicode/utf8"

	"leat/eventstore/domain"
)

// maxPatternBytes is the maximum length of a pattern in bytes: that of a routing key.
const maxPatternBytes = 255

// Pattern selects routing keys, like the topic of a link. Words are separated by dots; * is
// one word, # is zero or more words. The zero Pattern selects all keys.
type Pattern struct {
	text  string
	words []string
	isSet bool
}

// ParsePattern parses a pattern. The pattern "" selects only the empty key. The error is an
// *Error without a Field.
func ParsePattern(text string) (Pattern, error) {
	switch {
	case len(text) > maxPatternBytes:
		return Pattern{}, domain.NewError(domain.KeyTooLong, "is longer than %d bytes", maxPatternBytes)
	case !utf8.ValidString(text) || strings.IndexByte(text, 0) >= 0:
		return Pattern{}, domain.NewError(domain.InvalidField, "must be valid UTF-8 without NUL")
	case text == "":
		return Pattern{isSet: true}, nil
	}
	return Pattern{text: text, words: strings.Split(text, "."), isSet: true}, nil
}

// IsZero reports whether this is the zero Pattern, which selects all keys.
func (p Pattern) IsZero() bool { return !p.isSet }

// String is the text of the pattern. For the zero Pattern it is #, which selects the same
// keys.
func (p Pattern) String() string {
	if !p.isSet {
		return "#"
	}
	return p.text
}

// Match reports whether the pattern matches a routing key. It does not allocate.
//
// It backtracks only to the last #, because an earlier one cannot change the result. So the work is at most the key's
// words times the pattern's words.
func (p Pattern) Match(key string) bool {
	if !p.isSet {
		return true
	}
	var (
		at    = newWordCursor(key)
		next  int        // index of the next word of the pattern
		many  = -1       // index of the last # that was reached
		taken wordCursor // the rest of the key after the words consumed by the last # wildcard
	)
	for !at.exhausted {
		word, behind := at.cut()
		switch {
		case next < len(p.words) && p.words[next] == "#":
			many = next
			taken = at
			next++
		case next < len(p.words) && (p.words[next] == "*" || p.words[next] == word):
			at = behind
			next++
		case many >= 0:
			_, taken = taken.cut()
			at = taken
			next = many + 1
		default:
			return false
		}
	}
	for next < len(p.words) && p.words[next] == "#" {
		next++
	}
	return next == len(p.words)
}

// wordCursor is the rest of a routing key that was not compared yet.
type wordCursor struct {
	rest      string
	exhausted bool
}

func newWordCursor(key string) wordCursor { return wordCursor{key, key == ""} }

// cut splits off the first word. There must be one.
func (w wordCursor) cut() (word string, behind wordCursor) {
	word, rest, more := strings.Cut(w.rest, ".")
	return word, wordCursor{rest, !more}
}
