package eventstore

import (
	"strings"
	"unicode/utf8"
)

// maxPattern is the maximum length of a pattern in bytes: that of a routing key.
const maxPattern = 255

// Pattern selects routing keys, like the topic of a link. Words are separated by dots; * is
// one word, # is zero or more words. The zero Pattern selects all keys.
type Pattern struct {
	text  string
	words []string
	set   bool
}

// ParsePattern parses a pattern. The pattern "" selects only the empty key. The error is an
// *Error without a Field.
func ParsePattern(text string) (Pattern, error) {
	switch {
	case len(text) > maxPattern:
		return Pattern{}, NewError(KeyTooLong, "is longer than %d bytes", maxPattern)
	case !utf8.ValidString(text) || strings.IndexByte(text, 0) >= 0:
		return Pattern{}, NewError(InvalidField, "must be valid UTF-8 without NUL")
	case text == "":
		return Pattern{set: true}, nil
	}
	return Pattern{text: text, words: strings.Split(text, "."), set: true}, nil
}

// IsZero reports whether this is the zero Pattern, which selects all keys.
func (p Pattern) IsZero() bool { return !p.set }

// String is the text of the pattern. For the zero Pattern it is #, which selects the same
// keys.
func (p Pattern) String() string {
	if !p.set {
		return "#"
	}
	return p.text
}

// Match reports whether the pattern matches a routing key. It does not allocate.
//
// It backtracks only to the last #, because an earlier one cannot change the result. So the work is at most the key's
// words times the pattern's words.
func (p Pattern) Match(key string) bool {
	if !p.set {
		return true
	}
	var (
		at    = wordsOf(key)
		next  int   // index of the next word of the pattern
		many  = -1  // index of the last # that was reached
		taken words // the rest of the key after the words consumed by the last # wildcard
	)
	for !at.none {
		word, behind := at.cut()
		switch {
		case next < len(p.words) && p.words[next] == "#":
			many, taken = next, at
			next++
		case next < len(p.words) && (p.words[next] == "*" || p.words[next] == word):
			at = behind
			next++
		case many >= 0:
			_, taken = taken.cut()
			at, next = taken, many+1
		default:
			return false
		}
	}
	for next < len(p.words) && p.words[next] == "#" {
		next++
	}
	return next == len(p.words)
}

// words is the rest of a routing key that was not compared yet.
type words struct {
	rest string
	none bool
}

func wordsOf(key string) words { return words{key, key == ""} }

// cut splits off the first word. There must be one.
func (w words) cut() (word string, behind words) {
	word, rest, more := strings.Cut(w.rest, ".")
	return word, words{rest, !more}
}
