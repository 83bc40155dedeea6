package request

import (
	"encoding/base64"
	"math"
	"strconv"
	"strings"
)

// Cursor has the last id of a page. Clients must not read it, so a later version may put
// more into it.
type Cursor int64

// The prefixes keep a cursor from being used for a list in another order.
const (
	CursorPrefix         = "1."
	ReverseCursorPrefix  = "b." // for a list in reverse order
	CircuitsCursorPrefix = "k."
)

func (c Cursor) String() string { return c.Encode(CursorPrefix) }

// Encode returns the opaque form of the cursor. The prefix identifies the sort order.
func (c Cursor) Encode(prefix string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(prefix + strconv.FormatInt(int64(c), 10)))
}

// ParseCursor parses the result of String. "" is the beginning.
func ParseCursor(s string) (Cursor, error) { return ParsePrefixedCursor(CursorPrefix, s) }

// ParsePrefixedCursor parses the result of Encode. "" is the beginning.
func ParsePrefixedCursor(prefix, s string) (Cursor, error) {
	if s == "" {
		return 0, nil
	}
	text, err := base64.RawURLEncoding.DecodeString(s)
	if err == nil {
		if digits, ok := strings.CutPrefix(string(text), prefix); ok {
			n, err := strconv.ParseInt(digits, 10, 64)
			if c := Cursor(n); err == nil && n > 0 && n < math.MaxInt64 && c.Encode(prefix) == s {
				return c, nil
			}
		}
	}
	return 0, InvalidField("cursor", "must be the nextCursor of an earlier page")
}

// KeysetCursor is a keyset pagination cursor: the number and text by which a page's last row is sorted.
type KeysetCursor struct {
	SortNumber int64
	SortText   string
}

// Encode encodes m as an opaque pagination cursor. The prefix identifies the sort order.
func (m KeysetCursor) Encode(prefix string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(prefix + strconv.FormatInt(m.SortNumber, 10) + "." + m.SortText))
}

// ParseKeysetCursor decodes a pagination cursor into the sort key of the previous page's last row. An empty cursor selects the
// first page.
func ParseKeysetCursor(prefix, s string) (KeysetCursor, error) {
	if s == "" {
		return KeysetCursor{SortNumber: math.MinInt64}, nil
	}
	if text, err := base64.RawURLEncoding.DecodeString(s); err == nil {
		digits, rest, _ := strings.Cut(strings.TrimPrefix(string(text), prefix), ".")
		n, err := strconv.ParseInt(digits, 10, 64)
		if m := (KeysetCursor{n, rest}); err == nil && m.Encode(prefix) == s && CheckText("cursor", rest) == nil {
			return m, nil
		}
	}
	return KeysetCursor{}, InvalidField("cursor", "must be the nextCursor of an earlier page")
}

// ParsePageParams validates the cursor and the limit of a page.
func ParsePageParams(from string, wanted int) (after Cursor, limit int, err error) {
	if after, err = ParseCursor(from); err != nil {
		return 0, 0, err
	}
	limit, err = CheckLimit(wanted)
	return after, limit, err
}
