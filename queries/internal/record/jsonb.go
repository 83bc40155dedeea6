package record

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Archives store headers and event data in the text format of jsonb. This file reimplements the jsonb operators that
// the SQL queries use, for queries on archives.

// JSONBObject is a JSON object whose members are not parsed.
type JSONBObject map[string]json.RawMessage

// ParseJSONBObject parses an object. Anything else has no members.
func ParseJSONBObject(text []byte) JSONBObject {
	o := JSONBObject{}
	if len(text) > 0 && json.Unmarshal(text, &o) != nil || o == nil {
		return JSONBObject{}
	}
	return o
}

// Marshal serializes the object as jsonb does, with its keys sorted by length and then bytewise.
func (o JSONBObject) Marshal() json.RawMessage {
	text := []byte{'{'}
	for i, name := range slices.SortedFunc(maps.Keys(o), func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) }) {
		if i > 0 {
			text = append(text, ", "...)
		}
		text, _ = jsontext.AppendQuote(text, name) // cannot fail: a parsed name is valid UTF-8
		text = append(append(text, ": "...), o[name]...)
	}
	return append(text, '}')
}

// MergeObjects merges two JSON objects, like the jsonb operator ||.
func MergeObjects(a, b []byte) json.RawMessage {
	if len(a) > 0 && len(b) == 0 {
		return a
	}
	o := ParseJSONBObject(a)
	maps.Copy(o, ParseJSONBObject(b))
	return o.Marshal()
}

// WithoutMembers removes members from a JSON object, like the jsonb operator -.
func WithoutMembers(data []byte, names ...string) json.RawMessage {
	if !bytes.HasPrefix(data, []byte("{")) {
		return data
	}
	o := ParseJSONBObject(data)
	for _, name := range names {
		delete(o, name)
	}
	return o.Marshal()
}

// TextAt extracts the text at a path, like the jsonb operator #>>. It returns false for null.
func TextAt(value []byte, path ...string) (text string, found bool) {
	for _, step := range path {
		var list []json.RawMessage
		if !bytes.HasPrefix(value, []byte("[")) {
			value = ParseJSONBObject(value)[step]
		} else if i, err := strconv.Atoi(step); err == nil && json.Unmarshal(value, &list) == nil && -len(list) <= i && i < len(list) {
			value = list[(i+len(list))%len(list)]
		} else {
			return "", false
		}
	}
	if len(value) == 0 || string(value) == "null" {
		return "", false
	}
	if json.Unmarshal(value, &text) != nil {
		return string(value), true
	}
	return text, true
}
