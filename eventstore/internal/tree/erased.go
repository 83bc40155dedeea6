package tree

import (
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// This file recognizes the placeholder values that an erasure leaves in events. It must accept the results of all edits
// that package erasure makes, in this and every earlier release.

// erasedText is the placeholder for an erased text field that must not be empty.
const erasedText = "erased"

// erasureEventPosition returns the message.erased event that the headers of an erased message name, or 0.
func erasureEventPosition(e *wire.Event) domain.Position {
	digits, marked := strings.CutPrefix(string(e.Headers), `{"leat-erased": `)
	n, err := strconv.ParseInt(strings.TrimSuffix(digits, "}"), 10, 64)
	if !marked || err != nil || e.Kind != kindPublished || len(e.Bytes()) > 0 {
		return 0
	}
	return max(domain.Position(n), 0)
}

// looksErased reports whether a field has a value that an erasure produces.
func looksErased(e *wire.Event, field int) bool {
	value := ValuesOf(e)[field]
	switch {
	case e.Kind == kindPublished && erasureEventPosition(e) == 0: // a published message is only ever erased completely
		return false
	case field == RoutingKey:
		return len(value) == 0
	case field == Data:
		var data map[string]any
		if value == nil {
			return e.Kind == kindPublished
		}
		return json.Unmarshal(value, &data) == nil && dataLooksErased(e, data)
	case field == Headers && e.Kind == kindPublished:
		return true
	case field == Headers:
		return e.Kind == "message.copied" && value == nil
	default:
		return e.Kind == kindPublished && value == nil
	}
}

// dataLooksErased reports whether an event's data lacks what an erasure removes from events of its kind. The remaining
// JSON fields cannot be verified: one salted hash covered the whole object, and the erasure destroyed its salt.
//
// kinds: members
func dataLooksErased(e *wire.Event, data map[string]any) bool {
	switch e.Kind {
	case "message.published":
		return data["dedupId"] == nil
	case "message.copied":
		keys, listed := data["keys"].([]any)
		return (e.RoutingKey == nil || *e.RoutingKey == "") && (!listed || slices.Contains(keys, ""))
	case "point.altered":
		paused, _ := data["paused"].(string)
		return freeTextLooksErased(e, data) || strings.HasSuffix(paused, ": "+erasedText)
	case "stream.indexed":
		versions, _ := data["keyVersions"].([]any)
		return slices.Contains(versions, nil)
	case "producer.advanced":
		producer, _ := data["producer"].(string)
		return strings.HasPrefix(producer, "leat-erased:") || data["seq"] == ""
	case "schedule.declared":
		return data["payload"] == "" && data["routing_key"] == "" && reflect.DeepEqual(data["headers"], map[string]any{"leat-erased": true})
	case "catalog.snapshot", "config.applied", "log.dropped": // an erasure removes whole entries from these events, leaving no marker to check
		return true
	default:
		return freeTextLooksErased(e, data)
	}
}

// freeTextLooksErased reports whether at least one of an event's free-text fields holds the erasure placeholder, and the others are
// empty.
func freeTextLooksErased(e *wire.Event, data map[string]any) (replaced bool) {
	for _, name := range kinds.Of(domain.Kind(e.Kind)).Texts {
		switch data[name] {
		case erasedText:
			replaced = true
		case nil, "":
		default:
			return false
		}
	}
	return replaced
}
