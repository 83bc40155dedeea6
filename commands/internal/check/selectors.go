package check

import (
	"encoding/json"
	"maps"
	"slices"
)

// Destructive commands reject an empty selector. It usually comes from an unset variable, and would select the wrong
// messages.

// KeySelector validates a request's routingKey and withoutKey fields, and returns the routing key that they select, or
// nil for any key. prefix is prepended to the field name in errors.
func (f *Faults) KeySelector(prefix string, key *string, withoutKey, removes bool) *string {
	switch field := prefix + "routingKey"; {
	case key == nil && withoutKey:
		return new("")
	case key == nil:
	case withoutKey:
		f.Invalid(-1, field, "cannot be given with withoutKey")
	case *key == "" && removes:
		f.Invalid(-1, field, "must not be empty: withoutKey selects the messages that have no routing key")
	default:
		f.Key(-1, field, *key)
	}
	return key
}

// HeaderSelector checks the headers by which a request selects messages to remove.
func (f *Faults) HeaderSelector(field string, raw json.RawMessage) {
	if len(raw) == 0 {
		return
	}
	if err := Headers(raw); err != nil {
		f.Invalid(-1, field, "%v", err)
		return
	}
	var headers map[string]any
	_ = json.Unmarshal(raw, &headers) // fails only on a huge number, and still decodes the other headers
	if len(headers) == 0 {
		f.Invalid(-1, field, "must name a header, because {} would select all messages that have headers")
	}
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		if containsEmptyValue(headers[name]) {
			f.Invalid(-1, field, "must not have an empty value, as %q does", name)
		}
	}
}

func containsEmptyValue(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return containsEmptyValue(slices.Collect(maps.Values(v)))
	case []any:
		return len(v) == 0 || slices.ContainsFunc(v, containsEmptyValue)
	default:
		return v == nil || v == ""
	}
}
