// Package matching has the header rules that links and the filters of replication points share.
//
// leat_core.routes_of and leat_core.selects have the same rules in SQL.
//
// This package is not part of Leat's public API, and may change in any release.
package matching

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"math/big"
	"reflect"
	"regexp"
	"slices"
	"sync"

	"leat/eventstore/wire"
)

// amqpKeysHeader holds further routing keys, from AMQP's CC and BCC.
const amqpKeysHeader = "amqp-keys"

// amqpValuesHeader names the header with alternative encodings of other headers' values, such as a byte array as text. AMQP
// exchanges match on those encodings.
const amqpValuesHeader = "amqp-values"

// Headers are the decoded headers of a message.
type Headers struct {
	Keys []string // further routing keys, which count like the message's own

	values map[string]any
}

// ParseHeaders decodes headers, which must be empty or a valid JSON object. If needed is false (no Rule uses the
// values), it skips decoding unless they may hold additional routing keys.
func ParseHeaders(raw []byte, needed bool) Headers {
	if !needed && !bytes.Contains(raw, []byte(amqpKeysHeader)) && !bytes.Contains(raw, []byte(`\u`)) {
		return Headers{}
	}
	values := decodeObject(raw)
	return Headers{appendStrings(nil, values[amqpKeysHeader], 2), values}
}

// Rule selects messages by their headers.
type Rule struct {
	conditions []headerCondition
	matchAny   bool
	amqp       bool
}

type headerCondition struct {
	name  string
	value any // nil matches any value
}

// NewRule compiles a valid JSON object of names and values. With anyOne, one matching pair is enough.
func NewRule(object []byte, anyOne bool) Rule {
	r := Rule{matchAny: anyOne}
	for name, value := range decodeObject(object) {
		r.conditions = append(r.conditions, headerCondition{name, value})
	}
	return r
}

// AMQP returns the rule for an exchange that was declared over AMQP. There a list or an object has to equal the header,
// and not only to be contained in it.
func (r Rule) AMQP() Rule {
	r.amqp = true
	return r
}

// Matches reports whether the rule selects a message.
func (r Rule) Matches(h Headers) bool {
	for _, p := range r.conditions {
		if r.matchesCondition(h, p) == r.matchAny {
			return r.matchAny
		}
	}
	return !r.matchAny
}

func (r Rule) matchesCondition(h Headers, p headerCondition) bool {
	value, ok := h.values[p.name]
	switch {
	case p.value == nil:
		return ok
	case !r.amqp:
		return ok && jsonbContains(value, p.value)
	}
	others, _ := h.values[amqpValuesHeader].(map[string]any)
	return reflect.DeepEqual(value, p.value) || reflect.DeepEqual(others[p.name], p.value) && isEncodingOf(others[p.name], value)
}

// lossyJSONPattern matches the JSON form of a string that is not UTF-8, or of a very large or small float.
var lossyJSONPattern = regexp.MustCompile(`\x{FFFD}|^-?[0-9.]+e[+-]`)

// isEncodingOf reports whether an entry of amqpValuesHeader can be another encoding of a header's value. The entry is stale if
// a correction, or a client that forwarded the message, changed only the header.
func isEncodingOf(other, header any) bool {
	shown, isText := header.(string)
	text, ofBytes := other.(string)
	return isText && (!ofBytes || shown == base64.StdEncoding.EncodeToString([]byte(text)) || lossyJSONPattern.MatchString(shown))
}

// appendStrings appends the strings in a JSON value to list, flattening nested arrays up to the given depth. This
// mirrors the lax JSON path in leat_core.routes_of.
func appendStrings(list []string, value any, levels int) []string {
	if text, ok := value.(string); ok {
		return append(list, text)
	}
	if array, ok := value.([]any); ok && levels > 0 {
		for _, element := range array {
			list = appendStrings(list, element, levels-1)
		}
	}
	return list
}

var decoders = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

// decodeObject returns nil for empty input. All other input was validated before.
func decodeObject(raw []byte) map[string]any {
	from, _ := decoders.Get().(*jsontext.Decoder)
	defer decoders.Put(from)
	from.Reset(bytes.NewBuffer(raw), wire.Any)
	value, err := decodeValue(from)
	if err != nil {
		return nil
	}
	object, _ := value.(map[string]any)
	return object
}

// decodeValue reads the next value into the types of encoding/json. Equal numbers, such as 1 and 1.0, get the same text.
func decodeValue(from *jsontext.Decoder) (any, error) {
	token, err := from.ReadToken()
	switch token.Kind() {
	case jsontext.KindString:
		return token.String(), nil
	case jsontext.KindNumber:
		if exact, ok := new(big.Rat).SetString(token.String()); ok {
			return json.Number(exact.RatString()), nil
		}
		return json.Number(token.String()), nil
	case jsontext.KindTrue, jsontext.KindFalse:
		return token.Bool(), nil
	case jsontext.KindBeginArray:
		array := []any{}
		for from.PeekKind() != jsontext.KindEndArray {
			element, err := decodeValue(from)
			if err != nil {
				return nil, err
			}
			array = append(array, element)
		}
		_, err = from.ReadToken()
		return array, err
	case jsontext.KindBeginObject:
		object := map[string]any{}
		for {
			if token, err = from.ReadToken(); token.Kind() != jsontext.KindString {
				return object, err
			}
			name := token.String() // the next read invalidates the token
			if object[name], err = decodeValue(from); err != nil {
				return nil, err
			}
		}
	default:
		return nil, err
	}
}

// jsonbContains reports whether the first JSON value contains the second, by the rules that PostgreSQL's jsonb operator @>
// applies to nested values.
func jsonbContains(have, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, ok := have.(map[string]any)
		for name, wanted := range want {
			if value, found := object[name]; !found || !jsonbContains(value, wanted) {
				return false
			}
		}
		return ok
	case []any:
		array, ok := have.([]any)
		for _, wanted := range want {
			if !slices.ContainsFunc(array, func(value any) bool { return jsonbContains(value, wanted) }) {
				return false
			}
		}
		return ok
	default:
		return have == want
	}
}
