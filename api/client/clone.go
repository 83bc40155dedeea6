package client

import (
	"reflect"
	"time"
)

// holdsReference reports whether an assignment leaves two values of a type with a part in common that can change. A string
// and a time.Time do point to something, but it never changes.
func holdsReference(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Array:
		return holdsReference(t.Elem())
	case reflect.Struct:
		if t.ConvertibleTo(reflect.TypeFor[time.Time]()) {
			return false
		}
		for field := range t.Fields() {
			if holdsReference(field.Type) {
				return true
			}
		}
		return false
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface, reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return true
	default:
		return false
	}
}

// cloneAdvice ends the errors about a missing clone function.
const cloneAdvice = "Copy each map, slice and pointer whose content ever changes, as with maps.Clone or slices.Clone, and share constants"
