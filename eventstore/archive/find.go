package archive

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"slices"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Selection selects messages as an erasure does: by their ids, or by all other fields that are set.
type Selection struct {
	MessageIDs []eventstore.MessageID
	Channel    string
	RoutingKey *string
	Headers    json.RawMessage
}

// Find returns the messages of the archive that a request would erase in the log. The log may
// have lost them. For a copy, it returns the origin. Messages that are erased already do not
// count.
func Find(dir string, r Selection) ([]eventstore.MessageID, error) {
	wanted, err := headersOf(r.Headers)
	if err != nil {
		return nil, fmt.Errorf("read headers: %w", err)
	}
	var (
		found   []eventstore.MessageID
		origins = map[eventstore.MessageID]bool{} // of copies that match
	)
	err = Read(dir, 0, 0, func(e *wire.Event, _ []byte) (bool, error) {
		switch eventstore.Kind(e.Kind) {
		case eventstore.MessagePublished:
			if chosen(&r, e, 0) && kept(e, wanted) {
				found = append(found, eventstore.MessageID(e.Position))
			}
		case eventstore.MessageCopied:
			for i := range min(len(e.Messages), len(e.Origins)) {
				if chosen(&r, e, i) {
					origins[e.Origins[i]] = true
				}
			}
		}
		return true, nil
	})
	for _, id := range found {
		delete(origins, id)
	}
	if err != nil || len(origins) == 0 {
		return found, err
	}
	low := slices.Min(slices.Collect(maps.Keys(origins)))
	err = Read(dir, max(eventstore.Position(low), 1), 0, func(e *wire.Event, _ []byte) (bool, error) {
		id := eventstore.MessageID(e.Position)
		if origins[id] && e.Kind == string(eventstore.MessagePublished) {
			delete(origins, id)
			if kept(e, wanted) {
				found = append(found, id)
			}
		}
		return len(origins) > 0, nil
	})
	return found, err
}

// chosen reports whether a request selects the message with an index in an event, apart from
// its headers.
func chosen(r *Selection, e *wire.Event, i int) bool {
	if r.MessageIDs != nil {
		return slices.Contains(r.MessageIDs, e.Messages[i])
	}
	return (r.Channel == "" || e.Channel == r.Channel) && (r.RoutingKey == nil || keyOf(e, i) == *r.RoutingKey)
}

// keyOf returns the routing key of a message in an event. Copies with different keys have them
// in the data.
func keyOf(e *wire.Event, i int) string {
	if e.RoutingKey != nil {
		return *e.RoutingKey
	}
	var data struct {
		Keys []string `json:"keys"`
	}
	if json.Unmarshal(e.Data, &data) != nil || i >= len(data.Keys) {
		return ""
	}
	return data.Keys[i]
}

// kept reports whether a published message is not erased, and has the wanted headers.
func kept(e *wire.Event, wanted map[string]any) bool {
	headers, err := headersOf(e.Headers)
	if _, gone := headers["leat-erased"]; err != nil || (gone && len(e.Bytes()) == 0) {
		return false
	}
	return contains(headers, wanted)
}

func headersOf(text json.RawMessage) (headers map[string]any, err error) {
	if len(text) == 0 {
		return nil, nil
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&headers)
	return headers, err
}

// contains compares values of headers like the operator @> of PostgreSQL: an object may have further members, an array
// further elements, and 1.50 is 1.5.
func contains(has, wanted any) bool {
	switch wanted := wanted.(type) {
	case map[string]any:
		object, ok := has.(map[string]any)
		for name, value := range wanted {
			member, there := object[name]
			ok = ok && there && contains(member, value)
		}
		return ok
	case []any:
		array, ok := has.([]any)
		return ok && !slices.ContainsFunc(wanted, func(value any) bool {
			return !slices.ContainsFunc(array, func(element any) bool { return contains(element, value) })
		})
	case json.Number:
		number, ok := has.(json.Number)
		m, _ := new(big.Rat).SetString(wanted.String())
		n, _ := new(big.Rat).SetString(number.String())
		return ok && m != nil && n != nil && m.Cmp(n) == 0
	default:
		return has == wanted
	}
}
