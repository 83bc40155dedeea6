package replication

import (
	"leat/eventstore"
	"leat/eventstore/matching"
	"leat/eventstore/spec"
)

// filter reports whether a message is for a point. leat_core.selects does the same for readers in SQL.
type filter func(m *eventstore.StreamMessage) bool

// filterOf compiles the result of leat_core.checked_match. The filter is nil if the point takes all messages.
func filterOf(match *spec.Match) (filter, error) {
	selects, err := matching.NewFilter(match)
	if selects == nil {
		return nil, err
	}
	return func(m *eventstore.StreamMessage) bool { return selects(m.RoutingKey, m.Headers) }, nil
}

// keyPattern normalizes a subscriber's routing key pattern for leat.points, where "" means all keys.
func keyPattern(pattern string) string {
	if pattern == "#" {
		return ""
	}
	return pattern
}
