package main

import (
	"fmt"
	"go/types"
	"io"
	"reflect"
	"strings"
)

// compareEncodable reports each exported type that json.Marshal accepted before, and now refuses. apidiff takes every new
// field for compatible, but a function or a channel breaks the programs that save the struct.
func compareEncodable(out io.Writer, before, after *types.Package) {
	for _, name := range before.Scope().Names() {
		old, current := before.Scope().Lookup(name), after.Scope().Lookup(name)
		if !strings.HasPrefix(name, public) || !isType(old) || current == nil {
			continue
		}
		if isEncodable(old.Type(), map[types.Type]bool{}) && !isEncodable(current.Type(), map[types.Type]bool{}) {
			fmt.Fprintf(out, "%s: no longer encodable as JSON\n", plainName(old))
		}
	}
}

// isEncodable reports whether encoding/json supports a type and all its parts. seen ends the recursion of recursive types.
func isEncodable(t types.Type, seen map[types.Type]bool) bool {
	if seen[t] || hasMethod(t, "MarshalJSON") || hasMethod(t, "MarshalText") {
		return true
	}
	seen[t] = true
	switch t := t.Underlying().(type) {
	case *types.Signature, *types.Chan:
		return false
	case *types.Basic:
		return t.Info()&types.IsComplex == 0
	case *types.Map:
		return isEncodableKey(t.Key()) && isEncodable(t.Elem(), seen)
	case interface{ Elem() types.Type }: // a pointer, slice or array
		return isEncodable(t.Elem(), seen)
	case *types.Struct:
		for i := range t.NumFields() {
			field := t.Field(i)
			ignored := reflect.StructTag(t.Tag(i)).Get("json") == "-" || !field.Exported() && !field.Embedded()
			if !ignored && !isEncodable(field.Type(), seen) {
				return false
			}
		}
	}
	return true
}

func isEncodableKey(t types.Type) bool {
	basic, ok := t.Underlying().(*types.Basic)
	return ok && basic.Info()&(types.IsString|types.IsInteger) != 0 || hasMethod(t, "MarshalText")
}

func hasMethod(t types.Type, name string) bool {
	return types.NewMethodSet(t).Lookup(nil, name) != nil
}

func isType(object types.Object) bool {
	_, is := object.(*types.TypeName)
	return is
}

func plainName(object types.Object) string { return noise.ReplaceAllString(object.Name(), "") }
