package check

import (
	"strings"
	"time"
	"unicode/utf8"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// Name checks the name of a channel, a relay or a schedule.
func (f *Faults) Name(field, s string) {
	if s == "" {
		f.Invalid(-1, field, "is missing")
	} else if space := literal.UnusualSpace(s); space != "" {
		f.Invalid(-1, field, "has %s, but %s", space, eventstore.NameRule)
	} else if !eventstore.IsName(s) {
		f.Invalid(-1, field, eventstore.NameRule)
	}
}

// Text checks that PostgreSQL can store a text, and that it has at most limit bytes.
func (f *Faults) Text(index int, field, s string, limit int) {
	switch {
	case len(s) > limit:
		f.Invalid(index, field, "is longer than %d bytes", limit)
	case !Storable(s):
		f.Invalid(index, field, "must be valid UTF-8 without NUL")
	}
}

// Label checks the name of a client or consumer.
func (f *Faults) Label(field, s string) {
	if !eventstore.IsLabel(s) {
		f.Invalid(-1, field, eventstore.LabelRule)
	}
}

// Key checks a routing key: 0 to 255 bytes. Keys are compared byte by byte.
func (f *Faults) Key(index int, field, s string) {
	switch {
	case len(s) > MaxKey:
		f.Add(domain.KeyTooLong, index, field, "is longer than %d bytes", MaxKey)
	case !Storable(s):
		f.Invalid(index, field, "must be valid UTF-8 without NUL")
	}
}

// Storable reports whether PostgreSQL can store s as text.
func Storable(s string) bool {
	return utf8.ValidString(s) && strings.IndexByte(s, 0) < 0
}

// ToStorable replaces characters that PostgreSQL cannot store as text.
func ToStorable(s string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}

// Between checks that a duration is in a range.
func (f *Faults) Between(index int, field string, d, low, high time.Duration) {
	if d < low || d > high {
		f.Invalid(index, field, "must be from %s to %s", formatDuration(low), formatDuration(high))
	}
}

// formatDuration formats a duration like Go, but without zeros at the end: 24h, not 24h0m0s.
func formatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
