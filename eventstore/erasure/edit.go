package erasure

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Op is the operation of an Edit.
type Op string

// The edit operations. They are idempotent, and those of one erasure commute.
const (
	OpRoutingKey  Op = "routingKey"  // sets the routing key to Value, or removes it
	OpContentType Op = "contentType" // resets the content type
	OpHeaders     Op = "headers"     // removes the headers of copies
	OpKeys        Op = "keys"        // empties the routing keys of the copies at Indexes
	OpData        Op = "data"        // sets the JSON value at Path in the event's data to Value, or removes it
	OpItems       Op = "items"       // sets the items at Indexes of the array at Path to null
	OpMembers     Op = "members"     // removes the members at Indexes of the object at Path, if it still has Size members
)

// Edit is one change to some events.
type Edit struct {
	Events  []domain.Position `json:"events"`
	Op      Op                `json:"op"`
	Path    []string          `json:"path,omitempty"`
	Value   json.RawMessage   `json:"value,omitempty"`
	Indexes []int             `json:"indexes,omitempty"` // object members are numbered in jsonb key order
	Size    int               `json:"size,omitempty"`
}

// Apply performs the edit on an in-memory event, without writing to the event's slices. leat_core.apply_edits is the
// SQL equivalent.
func (d *Edit) Apply(e *wire.Event) error {
	switch d.Op {
	case OpRoutingKey:
		e.RoutingKey = nil
		if d.Value != nil {
			return json.Unmarshal(d.Value, &e.RoutingKey)
		}
	case OpContentType:
		e.Content = wire.NewContent(e.Bytes(), wire.ContentJSON, e.Headers)
	case OpHeaders:
		e.Headers = nil
	case OpKeys, OpData, OpItems, OpMembers:
		data, _ := decodeJSON(e.Data).(map[string]any)
		if data == nil {
			return nil
		}
		if d.Op == OpKeys {
			d.clearRoutingKeys(e, data)
		} else {
			d.applyToData(data)
		}
		e.Data = nil
		if len(data) > 0 {
			e.Data = appendJSONB(nil, data)
		}
	default:
		return fmt.Errorf("an erasure has the edit %q, which this release does not know", d.Op)
	}
	return nil
}

func (d *Edit) clearRoutingKeys(e *wire.Event, data map[string]any) {
	keys := KeysOf(e)
	listed := make([]any, len(keys))
	for i := range keys {
		if slices.Contains(d.Indexes, i) {
			keys[i] = ""
		}
		listed[i] = keys[i]
	}
	e.RoutingKey = nil
	data["keys"] = listed
	if len(slices.Compact(keys)) == 1 {
		e.RoutingKey = &keys[0]
		delete(data, "keys")
	}
}

func (d *Edit) applyToData(data any) {
	if len(d.Path) == 0 {
		return
	}
	last := d.Path[len(d.Path)-1]
	parent := valueAtPath(data, d.Path[:len(d.Path)-1]...)
	target := valueAtPath(parent, last)
	object, _ := parent.(map[string]any)
	switch {
	case target == nil:
	case d.Op == OpItems:
		items, _ := target.([]any)
		for _, i := range d.Indexes {
			if i >= 0 && i < len(items) {
				items[i] = nil
			}
		}
	case d.Op == OpMembers:
		if members, _ := target.(map[string]any); len(members) == d.Size {
			for i, name := range sortedJSONBKeys(members) {
				if slices.Contains(d.Indexes, i) {
					delete(members, name)
				}
			}
		}
	case d.Value == nil:
		delete(object, last)
	case object != nil:
		object[last] = decodeJSON(d.Value)
	default:
		if items, ok := parent.([]any); ok {
			items[asInteger(last)] = decodeJSON(d.Value)
		}
	}
}

// KeysOf returns the routing key of each message of a message.published or message.copied event.
func KeysOf(e *wire.Event) []string {
	keys := make([]string, len(e.Messages))
	var listed any
	if e.RoutingKey == nil {
		listed = valueAtPath(decodeJSON(e.Data), "keys")
	}
	for i := range keys {
		if e.RoutingKey != nil {
			keys[i] = *e.RoutingKey
		} else {
			keys[i] = asText(valueAtPath(listed, strconv.Itoa(i)))
		}
	}
	return keys
}

// decodeJSON parses JSON, keeping the exact text of numbers. It returns nil for invalid JSON.
func decodeJSON(raw []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil {
		return nil
	}
	return value
}

// valueAtPath returns the element at a path in decoded JSON, or nil, like PostgreSQL's #> operator.
func valueAtPath(value any, path ...string) any {
	for _, step := range path {
		switch v := value.(type) {
		case map[string]any:
			value = v[step]
		case []any:
			i, err := strconv.Atoi(step)
			if err != nil || i < 0 || i >= len(v) {
				return nil
			}
			value = v[i]
		default:
			return nil
		}
	}
	return value
}

// asText returns a decoded JSON string or number as text, and "" for any other value.
func asText(value any) string {
	if n, ok := value.(json.Number); ok {
		return n.String()
	}
	s, _ := value.(string)
	return s
}

// asInteger returns an integer that may be written as a string, or -1.
func asInteger(value any) int64 {
	n, err := strconv.ParseInt(asText(value), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

func asList(value any) []any {
	items, _ := value.([]any)
	return items
}

// sortedJSONBKeys returns the names of an object's members in the order of jsonb.
func sortedJSONBKeys(value any) []string {
	object, _ := value.(map[string]any)
	return slices.SortedFunc(maps.Keys(object), func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
}

// appendJSONB formats a decoded value exactly as PostgreSQL prints a jsonb, because the log's hash chain covers that
// text.
func appendJSONB(b []byte, value any) []byte {
	switch v := value.(type) {
	case map[string]any:
		b = append(b, '{')
		for i, name := range sortedJSONBKeys(v) {
			if i > 0 {
				b = append(b, ", "...)
			}
			b = appendJSONB(append(appendJSONString(b, name), ": "...), v[name])
		}
		return append(b, '}')
	case []any:
		b = append(b, '[')
		for i, item := range v {
			if i > 0 {
				b = append(b, ", "...)
			}
			b = appendJSONB(b, item)
		}
		return append(b, ']')
	case string:
		return appendJSONString(b, v)
	case nil:
		return append(b, "null"...)
	default:
		return fmt.Append(b, v)
	}
}

func appendJSONString(b []byte, s string) []byte {
	const escaped, letters = "\"\\\b\f\n\r\t", `"\bfnrt`
	b = append(b, '"')
	for _, c := range []byte(s) {
		if i := bytes.IndexByte([]byte(escaped), c); i >= 0 {
			b = append(b, '\\', letters[i])
		} else if c < ' ' {
			b = fmt.Appendf(b, `\u%04x`, c)
		} else {
			b = append(b, c)
		}
	}
	return append(b, '"')
}
