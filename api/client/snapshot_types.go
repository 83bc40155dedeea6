package client

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"leat/api"
)

// typeFields lists the fields that the JSON of a type can have, including those that it omits while they are zero. Each struct
// has an element, and the state's own comes first. It maps the JSON name of a field to the index of the struct in that field, or
// to noStruct. Pointers, slices and maps stand for their elements.
type typeFields []map[string]int

const noStruct = -1

// snapshotHeaders are the headers of a stored snapshot. The fields are no part of its payload, so that a snapshot that somebody
// has converted by hand does not claim those of the old type.
type snapshotHeaders struct {
	Fields typeFields `json:"leat-fields,omitempty"`
}

// storedFields returns the fields of the type that a snapshot was made from, or nil if it does not list them.
func storedFields(snapshot api.Content) typeFields {
	var headers snapshotHeaders
	if json.Unmarshal(snapshot.Headers, &headers) != nil {
		return nil
	}
	return headers.Fields
}

// fieldsOf returns nil for a type that has no struct.
func fieldsOf(state reflect.Type) (all typeFields) {
	indexes := map[reflect.Type]int{}
	var add func(reflect.Type) int
	add = func(t reflect.Type) int {
		if t = structIn(t); t == nil {
			return noStruct
		}
		if _, ok := indexes[t]; !ok {
			fields := map[string]int{}
			indexes[t] = len(all)
			all = append(all, fields)
			for name, member := range jsonMembers(t) {
				fields[name] = add(member)
			}
		}
		return indexes[t]
	}
	add(state)
	return all
}

// structIn returns the struct that a type is, or has as its elements, or else nil.
func structIn(t reflect.Type) reflect.Type {
	for outer := []reflect.Type{}; !slices.Contains(outer, t); outer, t = append(outer, t), t.Elem() { // a type may be its own element
		switch t.Kind() {
		case reflect.Struct:
			return t
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		default:
			return nil
		}
	}
	return nil
}

// jsonMembers returns the types of a struct's fields by their JSON names, including the fields of the structs that it embeds.
func jsonMembers(t reflect.Type) map[string]reflect.Type {
	members := map[string]reflect.Type{}
	for structs, i := []reflect.Type{t}, 0; i < len(structs); i++ { // breadth first, because an outer field hides an inner one
		for field := range structs[i].Fields() {
			tag := field.Tag.Get("json")
			name, _, _ := strings.Cut(tag, ",")
			inner := field.Type
			if inner.Kind() == reflect.Pointer {
				inner = inner.Elem()
			}
			embedsStruct := field.Anonymous && inner.Kind() == reflect.Struct
			switch {
			case tag == "-" || !field.IsExported() && !embedsStruct:
			case embedsStruct && name == "":
				if !slices.Contains(structs, inner) {
					structs = append(structs, inner)
				}
			case members[cmp.Or(name, field.Name)] == nil:
				members[cmp.Or(name, field.Name)] = field.Type
			}
		}
	}
	return members
}

// checkAddedSince returns an error that names a field which an earlier type did not have.
func (now typeFields) checkAddedSince(then typeFields) error {
	compared := map[[2]int]bool{}
	var compare func(path string, is, was int) error
	compare = func(path string, is, was int) error {
		if is < 0 || is >= len(now) || compared[[2]int{is, was}] {
			return nil
		}
		compared[[2]int{is, was}] = true
		var earlier map[string]int
		if was >= 0 && was < len(then) {
			earlier = then[was]
		}
		for _, name := range slices.Sorted(maps.Keys(now[is])) {
			inner, ok := earlier[name]
			if !ok {
				return fmt.Errorf("it lacks %s.%s", path, name)
			}
			if err := compare(path+"."+name, now[is][name], inner); err != nil {
				return err
			}
		}
		return nil
	}
	return compare("state", 0, 0)
}
