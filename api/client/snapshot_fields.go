package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"leat/api"
)

// checkSnapshotFields returns an error if the state in a snapshot's payload changes its fields when it is decoded as an S and
// encoded again. It then comes from another type. Values are not compared, because JSON has many ways to write one.
func checkSnapshotFields[S any](stored api.Content) error {
	var decoded storedSnapshot[S]
	if err := Decode(stored, &decoded); err != nil {
		return err
	}
	again, err := Encode(decoded, "")
	if err != nil || bytes.Equal(again.Payload, stored.Payload) {
		return err
	}
	var before, after storedSnapshot[any]
	if err := errors.Join(Decode(stored, &before), Decode(api.Content{Payload: again.Payload}, &after)); err != nil {
		return err
	}
	was, is := fieldCounts{}, fieldCounts{}
	was.add("state", before.State)
	is.add("state", after.State)
	for _, path := range slices.Sorted(maps.Keys(is)) {
		if is[path].all > was[path].all {
			return fmt.Errorf("it lacks %s", path)
		}
	}
	// A field with a zero value may be missing because of omitempty or omitzero.
	mayBeOmitted := knowsAllFields[S](before.State)
	for _, path := range slices.Sorted(maps.Keys(was)) {
		if is[path].all < was[path].all && (!mayBeOmitted || is[path].all < was[path].nonZero) {
			return fmt.Errorf("%s is unknown", path)
		}
	}
	return nil
}

// fieldCounts says how often each field occurs in a JSON value, by a path such as state.items[].price. The elements of an
// array share their paths, because a set may be encoded in any order.
type fieldCounts map[string]struct{ all, nonZero int }

// add counts the fields of a value, and reports whether it is zero or has only zero fields.
func (counts fieldCounts) add(path string, value any) (zero bool) {
	switch value := value.(type) {
	case map[string]any:
		zero = true
		for name, member := range value {
			field := path + "." + name
			memberIsZero := counts.add(field, member)
			count := counts[field]
			count.all++
			if !memberIsZero {
				count.nonZero++
				zero = false
			}
			counts[field] = count
		}
		return zero
	case []any:
		for _, element := range value {
			counts.add(path+"[]", element)
		}
		return len(value) == 0
	case json.Number:
		number, _ := value.Float64()
		return number == 0
	default:
		return value == nil || value == false || value == "" || value == zeroTime
	}
}

const zeroTime = "0001-01-01T00:00:00Z"

// knowsAllFields reports whether an S has a place for each field of a JSON value. It cannot see into an UnmarshalJSON method.
func knowsAllFields[S any](value any) bool {
	data, _ := json.Marshal(value) // it was decoded from JSON
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(new(S)) == nil
}
