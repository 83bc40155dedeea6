package main

import (
	"fmt"
	"go/types"
	"io"
	"maps"
	"slices"
	"strings"
)

// names prints each exported name of a stored module, with the fields and methods of its types. That includes the
// members of an internal or unexported type that a program can reach, for example as the result of a function.
func names(out io.Writer, file string) error {
	module, err := load(file)
	if err != nil {
		return err
	}
	s := surface{module: module, names: map[string]bool{}, seen: map[*types.TypeName]bool{}}
	var exported []types.Object
	for _, name := range module.Scope().Names() {
		if !strings.HasPrefix(name, public) {
			continue
		}
		object := module.Scope().Lookup(name)
		exported = append(exported, object)
		if named, ok := types.Unalias(object.Type()).(*types.Named); ok && isType(object) {
			s.seen[named.Obj()] = true // list this type's members only under its exported name, even if that is an alias
		}
	}
	for _, object := range exported {
		name := plainName(object)
		s.names[name] = true
		if isType(object) {
			s.addMembers(name, object.Type())
		} else {
			s.addReachable(name, object.Type())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.names)) {
		fmt.Fprintln(out, name)
	}
	return nil
}

// surface collects a module's public API: the identifiers, fields and methods that importing programs can use.
type surface struct {
	module *types.Package
	names  map[string]bool
	seen   map[*types.TypeName]bool
}

func isType(object types.Object) bool {
	_, is := object.(*types.TypeName)
	return is
}

func plainName(object types.Object) string { return noise.ReplaceAllString(object.Name(), "") }

// addMembers adds the methods and fields of a named type, including promoted ones.
func (s surface) addMembers(name string, t types.Type) {
	receiver := t
	if !types.IsInterface(t) {
		receiver = types.NewPointer(t)
	}
	for method := range types.NewMethodSet(receiver).Methods() {
		s.addMember(name, method.Obj())
	}
	s.addReachable(name, t.Underlying())
}

func (s surface) addMember(owner string, member types.Object) {
	if name := owner + "." + member.Name(); member.Exported() && !s.names[name] {
		s.names[name] = true
		s.addReachable(name, member.Type())
	}
}

// addReachable adds to the API surface the exported members of every type in this module that t refers to. name is the
// declaration whose type is t.
func (s surface) addReachable(name string, t types.Type) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		for argument := range t.TypeArgs().Types() {
			s.addReachable(name, argument)
		}
		if object := t.Obj(); object.Pkg() == s.module && !s.seen[object] {
			s.seen[object] = true
			s.addMembers(plainName(object), t)
		}
	case *types.Struct:
		for field := range t.Fields() {
			s.addMember(name, field)
			// Recurse into embedded structs, but not embedded pointers, which could form a cycle.
			if embedded, ok := field.Type().Underlying().(*types.Struct); ok && field.Embedded() {
				s.addReachable(name, embedded)
			}
		}
	case *types.Signature:
		for _, tuple := range []*types.Tuple{t.Params(), t.Results()} {
			for variable := range tuple.Variables() {
				s.addReachable(name, variable.Type())
			}
		}
	case *types.Map:
		s.addReachable(name, t.Key())
		s.addReachable(name, t.Elem())
	case interface{ Elem() types.Type }: // a pointer, slice, array or channel
		s.addReachable(name, t.Elem())
	}
}
