package cli

import (
	"encoding/json"
	"slices"
	"strings"
)

// keyInField returns the value of a payload's field as a JSON string, or says why it cannot be a routing key. A number is
// taken as it is written, so that a long id keeps its digits.
func keyInField(payload []byte, path string) (key []byte, fault string) {
	switch value := fieldAt(payload, strings.TrimPrefix(path, ".")); {
	case value == nil:
		return nil, "The key field " + path + " is missing."
	case string(value) == "null", string(value) == `""`:
		return nil, "The key field " + path + " is empty."
	case value[0] == '"':
		return value, ""
	case value[0] == '-', value[0] >= '0' && value[0] <= '9':
		return slices.Concat([]byte(`"`), value, []byte(`"`)), ""
	default:
		return nil, "The key field " + path + " must be a string or a number."
	}
}

// fieldAt follows a path such as customer.id through objects, and returns nil if it leads nowhere. A name may have dots itself.
func fieldAt(value []byte, path string) []byte {
	var object map[string]json.RawMessage
	if json.Unmarshal(value, &object) != nil {
		return nil
	}
	if field, ok := object[path]; ok {
		return field
	}
	name, rest, _ := strings.Cut(path, ".")
	return fieldAt(object[name], rest)
}
