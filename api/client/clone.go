package client

import (
	"reflect"
	"slices"
	"time"
)

// clone returns a deep copy of an application's state, unexported fields included. If whole is false, the copy shares
// parts that are not plain data: functions, channels, and pointers to something with a lock, such as a *sql.DB.
// Sentinels in the state keep their address.
func clone[S any](state S) (_ S, whole bool) {
	return cloneWith(state, func(sentinel reflect.Value) reflect.Value { return sentinel })
}

// cloneWith is clone with a choice of what the copy has in place of each sentinel. The zero Value stands for a copy.
func cloneWith[S any](state S, replace func(sentinel reflect.Value) reflect.Value) (_ S, whole bool) {
	c := cloner{replace: replace}
	if v := reflect.ValueOf(state); v.Kind() == reflect.Pointer {
		c.root = v.Pointer()
	}
	c.deepen(reflect.ValueOf(&state).Elem())
	return state, !c.shares
}

type cloner struct {
	copies  map[address]reflect.Value // by the original pointer or map, so that cycles end
	root    uintptr                   // the state itself is copied even if it is a package-level variable
	shares  bool
	replace func(reflect.Value) reflect.Value

	omitsFuncs bool
}

type address struct {
	at   uintptr
	kind reflect.Type
}

// deepen turns an addressable shallow copy into a deep one.
func (c *cloner) deepen(v reflect.Value) {
	v = reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem() // makes an unexported field settable
	switch kind := v.Kind(); {
	case v.IsZero(), isIdentity(v.Type()):
	case kind == reflect.Func && c.omitsFuncs:
		v.SetZero()
	case kind == reflect.Func, kind == reflect.Chan, kind == reflect.UnsafePointer, kind == reflect.Pointer && hasLock(v.Type().Elem()):
		c.shares = true
	case kind == reflect.Pointer, kind == reflect.Map:
		v.Set(c.copyTarget(v))
	case kind == reflect.Interface:
		v.Set(c.copyOf(v.Elem()))
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			c.deepen(field)
		}
	case kind == reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		fallthrough
	case kind == reflect.Array:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() > reflect.Complex128; i++ { // lower kinds are numbers
			c.deepen(v.Index(i))
		}
	}
}

func (c *cloner) copyOf(v reflect.Value) reflect.Value {
	fresh := reflect.New(v.Type()).Elem()
	fresh.Set(v)
	c.deepen(fresh)
	return fresh
}

// copyTarget copies a map, or what a pointer points to, once.
func (c *cloner) copyTarget(v reflect.Value) reflect.Value {
	if known, ok := c.copies[address{v.Pointer(), v.Type()}]; ok {
		return known
	}
	if v.Kind() == reflect.Pointer {
		if c.root != v.Pointer() && isSentinel(v) {
			if replacement := c.replace(v); replacement.IsValid() {
				c.note(v, replacement)
				return replacement
			}
		}
		fresh := reflect.New(v.Type().Elem())
		fresh.Elem().Set(v.Elem())
		c.note(v, fresh)
		c.deepen(fresh.Elem())
		return fresh
	}
	fresh := reflect.MakeMapWithSize(v.Type(), v.Len())
	c.note(v, fresh)
	for key, member := range v.Seq2() {
		fresh.SetMapIndex(c.copyOf(key), c.copyOf(member))
	}
	return fresh
}

// note records the copy of a map or a pointer. A struct may point to its own fields, as a list.List does.
func (c *cloner) note(original, fresh reflect.Value) {
	if c.copies == nil {
		c.copies = map[address]reflect.Value{}
	}
	c.copies[address{original.Pointer(), original.Type()}] = fresh
	if original.Kind() == reflect.Pointer && original.Elem().Kind() == reflect.Struct {
		for field, member := range fresh.Elem().Fields() {
			c.note(original.Elem().FieldByIndex(field.Index).Addr(), reflect.NewAt(field.Type, member.Addr().UnsafePointer()))
		}
	}
}

// isIdentity reports whether values of a type never change, and mean something else at another address. For example, a
// netip.Addr tells IPv4 from IPv6 by a unique.Handle.
func isIdentity(t reflect.Type) bool {
	return t == reflect.TypeFor[*time.Location]() || t == reflect.TypeFor[error]() || t == reflect.TypeOf(t) || t.PkgPath() == "unique"
}

// hasLock reports whether a type is made for concurrent use. Reading such a value without its lock would be a data race.
func hasLock(t reflect.Type) bool {
	return t.PkgPath() == "sync" || t.PkgPath() == "sync/atomic" || t.Kind() == reflect.Struct &&
		slices.ContainsFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool { return hasLock(f.Type) })
}
