package routing

import (
	"bytes"
	"encoding/json"
	"math/big"
	"slices"
)

// keysHeader holds further routing keys, from AMQP's CC and BCC.
const keysHeader = "amqp-keys"

type headers struct {
	values map[string]any
	keys   []string
}

// parseHeaders decodes headers only if links match on them, or if they may hold routing keys.
func parseHeaders(raw []byte, needed bool) headers {
	if !needed && !bytes.Contains(raw, []byte(keysHeader)) && !bytes.Contains(raw, []byte(`\u`)) {
		return headers{}
	}
	values := decodeObject(raw)
	return headers{values, appendStrings(nil, values[keysHeader], 2)}
}

// appendStrings unwraps as many levels of arrays as the lax JSON path in leat_core.routes_of does.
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

// decodeObject returns nil for empty input. All other input was validated before.
func decodeObject(raw []byte) (object map[string]any) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if decoder.Decode(&object) != nil {
		return nil
	}
	normalize(object)
	return object
}

// normalize gives equal numbers, such as 1 and 1.0, the same text.
func normalize(value any) any {
	switch v := value.(type) {
	case json.Number:
		if exact, ok := new(big.Rat).SetString(string(v)); ok {
			return json.Number(exact.RatString())
		}
	case []any:
		for i := range v {
			v[i] = normalize(v[i])
		}
	case map[string]any:
		for name := range v {
			v[name] = normalize(v[name])
		}
	}
	return value
}

type headerLink struct {
	*link
	pairs  []pair
	anyOne bool // one matching pair is enough
}

type pair struct {
	name  string
	value any // nil matches any value
}

func (l *headerLink) matches(values map[string]any) bool {
	for _, p := range l.pairs {
		value, ok := values[p.name]
		if (ok && (p.value == nil || contains(value, p.value))) == l.anyOne {
			return l.anyOne
		}
	}
	return !l.anyOne
}

// contains is jsonb's operator @> below the top level.
func contains(have, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, ok := have.(map[string]any)
		for name, wanted := range want {
			if value, found := object[name]; !found || !contains(value, wanted) {
				return false
			}
		}
		return ok
	case []any:
		array, ok := have.([]any)
		for _, wanted := range want {
			if !slices.ContainsFunc(array, func(value any) bool { return contains(value, wanted) }) {
				return false
			}
		}
		return ok
	default:
		return have == want
	}
}
