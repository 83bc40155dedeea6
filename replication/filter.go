package replication

import (
	"leat/eventstore"
	"leat/eventstore/matching"
	"leat/eventstore/spec"
)

// filter reports whether a message is for a point. leat_core.selects does the same for readers in SQL.
type filter func(m *eventstore.StreamMessage) bool

// filterOf compiles a replication point's match rule, as validated by leat_core.checked_match, into a message filter.
// It returns nil if the point accepts all messages.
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
