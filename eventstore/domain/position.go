package domain

import (
	"fmt"
	"math"
	"strconv"
)

// Position is the place of an event in the log, from 1. Positions have gaps, and they are
// not in the order of commits: see SettledPosition.
type Position int64

// String formats the position in decimal.
func (p Position) String() string { return strconv.FormatInt(int64(p), 10) }

// ParsePosition parses the result of String. It refuses negative numbers, signs, spaces and
// leading zeros. 0 is before the first event.
func ParsePosition(s string) (Position, error) {
	n, err := parseCanonicalDecimal(s)
	if err != nil {
		return 0, fmt.Errorf("position %q %w", s, err)
	}
	return Position(n), nil
}

// MessageID identifies a message in the broker. It is greater than 0 and comes from the
// sequence of positions: a published message has the position of its own event.
type MessageID int64

// String formats the id in decimal.
func (id MessageID) String() string { return strconv.FormatInt(int64(id), 10) }

// ParseMessageID parses the result of String, as strictly as ParsePosition.
func ParseMessageID(s string) (MessageID, error) {
	n, err := parseCanonicalDecimal(s)
	if err == nil && n == 0 {
		err = errNotPositive
	}
	if err != nil {
		return 0, fmt.Errorf("message id %q %w", s, err)
	}
	return MessageID(n), nil
}

// ChannelID identifies a channel. If a channel is deleted and declared again, it gets
// another id.
type ChannelID int32

// String formats the id in decimal.
func (id ChannelID) String() string { return strconv.FormatInt(int64(id), 10) }

// LinkID identifies a link. If a link is deleted and declared again, it gets another id.
type LinkID int32

// String formats the id in decimal.
func (id LinkID) String() string { return strconv.FormatInt(int64(id), 10) }

// ParseLinkID parses the result of String, as strictly as ParsePosition.
func ParseLinkID(s string) (LinkID, error) {
	n, err := parseCanonicalDecimal(s)
	switch {
	case err != nil:
	case n == 0:
		err = errNotPositive
	case n > math.MaxInt32:
		err = errNotNumber
	}
	if err != nil {
		return 0, fmt.Errorf("link id %q %w", s, err)
	}
	return LinkID(n), nil
}

// parseCanonicalDecimal parses a decimal number that is not negative. Each number has only one valid
// text.
func parseCanonicalDecimal(s string) (int64, error) {
	if s == "" || s[0] < '0' || s[0] > '9' || (s[0] == '0' && len(s) > 1) {
		return 0, errNotNumber
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return 0, errNotNumber
	}
	return n, nil
}

// Kind says what happened, in the past tense. Kinds are never renamed.
type Kind string
