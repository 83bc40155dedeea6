package queries

import (
	"strings"
	"unicode/utf8"

	"leat/eventstore"
)

// Limits of pages.
const (
	DefaultLimit = 100
	MaxLimit     = 1000
)

// checkLimit returns the number of rows to read. 0 means the default.
func checkLimit(limit int) (int, error) {
	switch {
	case limit == 0:
		return DefaultLimit, nil
	case limit < 0 || limit > MaxLimit:
		return 0, invalidFieldError("limit", "must be from 1 to %d", MaxLimit)
	default:
		return limit, nil
	}
}

// checkText refuses text that PostgreSQL cannot store.
func checkText(field, text string) error {
	if strings.IndexByte(text, 0) >= 0 || !utf8.ValidString(text) {
		return invalidFieldError(field, "must be UTF-8 without NUL")
	}
	return nil
}

func invalidFieldError(field, format string, args ...any) *eventstore.Error {
	e := eventstore.NewError(eventstore.InvalidField, format, args...)
	e.Field = field
	return e
}

func channelNotFound(name string) *eventstore.Error {
	return eventstore.NewError(eventstore.ChannelNotFound, "There is no channel %q.", name)
}

// maxPageBytes limits a page's stored size: payloads, headers and ID lists. Rows beyond the limit go to the next page. A
// single oversized row gets a page of its own.
const maxPageBytes = 8 << 20
