// Package request validates what callers pass to queries, and encodes the cursors of pages.
package request

import (
	"context"
	"strings"
	"unicode/utf8"

	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// Limits of pages.
const (
	DefaultLimit = 100
	MaxLimit     = 1000
)

// CheckLimit returns the number of rows to read. 0 means the default.
func CheckLimit(limit int) (int, error) {
	switch {
	case limit == 0:
		return DefaultLimit, nil
	case limit < 0 || limit > MaxLimit:
		return 0, InvalidField("limit", "must be from 1 to %d", MaxLimit)
	default:
		return limit, nil
	}
}

// CheckText refuses text that PostgreSQL cannot store.
func CheckText(field, text string) error {
	if strings.IndexByte(text, 0) >= 0 || !utf8.ValidString(text) {
		return InvalidField(field, "must be UTF-8 without NUL")
	}
	return nil
}

// InvalidField returns the error for a field with a wrong value.
func InvalidField(field, format string, args ...any) *domain.Error {
	e := domain.NewError(domain.InvalidField, format, args...)
	e.Field = field
	return e
}

// ChannelNotFound returns the error for a name that no channel has.
func ChannelNotFound(name string) *domain.Error {
	return domain.NewError(domain.ChannelNotFound, "There is no channel %q.", name)
}

// maxPageBytes limits a page's stored size: payloads, headers and ID lists. Rows beyond the limit go to the next page. A
// single oversized row gets a page of its own.
const maxPageBytes = 8 << 20

// PageBytes returns the limit for a page that is read with ctx: maxPageBytes, or less while the broker is short of memory.
func PageBytes(ctx context.Context) int { return readbudget.PageBytes(ctx, maxPageBytes) }
