package matching

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Filter reports whether a message with this routing key and these headers is selected.
type Filter func(routingKey string, headers []byte) bool

// maxFilterHeaderBytes is the maximum size of a filter's headers, in bytes.
const maxFilterHeaderBytes = 32 << 10

// NewFilter compiles a filter of the kind that replication points have, with the rules of leat_core.checked_match. The
// result is nil if it selects all messages. The error is a *domain.Error about the field match.
func NewFilter(match *spec.Match) (Filter, error) {
	m := spec.PointSettings{Match: match}.Complete().Match
	if fault := invalidFilterReason(m); fault != "" {
		e := domain.NewError(domain.InvalidField, "%s", fault)
		e.Field = "match"
		return nil, e
	}
	var selects func(key string) bool
	switch m.Type {
	case "all":
		return nil, nil
	case "headers":
		rule := NewRule(m.Headers, m.Mode == "any")
		return func(_ string, headers []byte) bool { return rule.Matches(ParseHeaders(headers, true)) }, nil
	case "exact":
		selects = func(key string) bool { return key == *m.Pattern }
	default:
		pattern, _ := eventstore.ParsePattern(*m.Pattern) // cannot fail: invalidFilterReason has parsed it
		selects = pattern.Match
	}
	return func(key string, headers []byte) bool {
		return selects(key) || slices.ContainsFunc(ParseHeaders(headers, false).Keys, selects)
	}, nil
}

// invalidFilterReason describes why a filter is invalid, or returns "". The filter's defaults must already be filled in.
func invalidFilterReason(m *spec.Match) string {
	_, badPattern := eventstore.ParsePattern(*cmp.Or(m.Pattern, new("")))
	switch {
	case !slices.Contains([]string{"all", "exact", "topic", "headers"}, m.Type):
		return "must be of the type all, exact, topic or headers"
	case m.Pattern != nil && m.Headers != nil:
		return "has either a pattern or headers"
	case (m.Type == "exact" || m.Type == "topic") != (m.Pattern != nil):
		return "has a pattern if its type is exact or topic, and only then"
	case (m.Type == "headers") != (m.Headers != nil):
		return "has headers if its type is headers, and only then"
	case badPattern != nil:
		return "needs a pattern that is a string of at most 255 bytes"
	case m.Headers != nil && (len(m.Headers) > maxFilterHeaderBytes || !isStorableObject(m.Headers)):
		return "needs headers that are a JSON object of at most 32 KiB"
	case m.Mode != "" && (m.Type != "headers" || m.Mode != "all" && m.Mode != "any"):
		return "may have a mode, all or any, only with headers"
	default:
		return ""
	}
}

// isStorableObject refuses numbers with an exponent of five digits or more, which would take long to normalize.
func isStorableObject(raw []byte) bool {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	token, err := decoder.Token()
	if token != json.Delim('{') || !json.Valid(raw) {
		return false
	}
	for ; err == nil; token, err = decoder.Token() {
		number, _ := token.(json.Number)
		if _, exponent, _ := strings.Cut(strings.ToLower(string(number)), "e"); len(strings.TrimLeft(exponent, "+-0")) > 4 {
			return false
		}
	}
	return true
}
