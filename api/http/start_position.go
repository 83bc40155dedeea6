package httpapi

import (
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/literal"
)

// startOf parses a start position in a stream: earliest, latest, an offset or a time. "" means latest.
func startOf(from string, epoch eventstore.Position) (eventstore.Start, error) {
	start := eventstore.Start{Epoch: epoch}
	switch literal.Keyword(from, "earliest", "latest") {
	case "", "latest":
		return start, nil
	case "earliest":
		start.Kind = eventstore.StartEarliest
		return start, nil
	}
	if offset, err := literal.Int(from); err == nil && offset >= 0 {
		start.Kind, start.Offset = eventstore.StartOffset, eventstore.Offset(offset)
		return start, nil
	}
	at, err := literal.Time(from, time.UTC)
	if err != nil {
		return start, invalid("from", "is neither earliest, latest nor an offset, so it %v%s", err, unescapedPlusHint(from))
	}
	start.Kind, start.Time = eventstore.StartTime, at
	return start, nil
}

// unescapedPlusHint returns a hint for a timestamp whose unescaped + was decoded as a space.
func unescapedPlusHint(text string) string {
	if strings.Contains(text, " ") {
		return " (in a URL, write + as %2B)"
	}
	return ""
}
