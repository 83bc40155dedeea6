package queries

import (
	"encoding/base64"
	"math"
	"strconv"
	"strings"
)

// cursor has the last id of a page. Clients must not read it, so a later version may put
// more into it.
type cursor int64

const (
	cursorPrefix         = "1."
	reverseCursorPrefix  = "b." // for a list in reverse order
	circuitsCursorPrefix = "k."
)

func (c cursor) String() string { return c.encode(cursorPrefix) }

func (c cursor) encode(prefix string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(prefix + strconv.FormatInt(int64(c), 10)))
}

// parseCursor parses the result of String. "" is the beginning.
func parseCursor(s string) (cursor, error) { return parsePrefixedCursor(cursorPrefix, s) }

func parsePrefixedCursor(prefix, s string) (cursor, error) {
	if s == "" {
		return 0, nil
	}
	text, err := base64.RawURLEncoding.DecodeString(s)
	if err == nil {
		if digits, ok := strings.CutPrefix(string(text), prefix); ok {
			n, err := strconv.ParseInt(digits, 10, 64)
			if c := cursor(n); err == nil && n > 0 && n < math.MaxInt64 && c.encode(prefix) == s {
				return c, nil
			}
		}
	}
	return 0, invalidFieldError("cursor", "must be the nextCursor of an earlier page")
}

// keysetCursor is a keyset pagination cursor: the number and text by which a page's last row is sorted.
type keysetCursor struct {
	sortNumber int64
	sortText   string
}

// encode encodes m as an opaque pagination cursor. The prefix identifies the sort order.
func (m keysetCursor) encode(prefix string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(prefix + strconv.FormatInt(m.sortNumber, 10) + "." + m.sortText))
}

// parseKeysetCursor decodes a pagination cursor into the sort key of the previous page's last row. An empty cursor selects the
// first page.
func parseKeysetCursor(prefix, s string) (keysetCursor, error) {
	if s == "" {
		return keysetCursor{sortNumber: math.MinInt64}, nil
	}
	if text, err := base64.RawURLEncoding.DecodeString(s); err == nil {
		digits, rest, _ := strings.Cut(strings.TrimPrefix(string(text), prefix), ".")
		n, err := strconv.ParseInt(digits, 10, 64)
		if m := (keysetCursor{n, rest}); err == nil && m.encode(prefix) == s && checkText("cursor", rest) == nil {
			return m, nil
		}
	}
	return keysetCursor{}, invalidFieldError("cursor", "must be the nextCursor of an earlier page")
}

func parsePageParams(from string, wanted int) (after cursor, limit int, err error) {
	if after, err = parseCursor(from); err != nil {
		return 0, 0, err
	}
	limit, err = checkLimit(wanted)
	return after, limit, err
}
