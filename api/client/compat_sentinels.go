package client

import (
	"fmt"
	"reflect"
	"runtime"
	"sync"

	"leat/api"
)

// This file has the guess about constants, for programs without a Clone function. Release 1.7.0 has documented it, so it
// stays as it is.

// isSentinel reports whether a program may compare a pointer by address: it is an error, or it points to package-level
// data, as after var Frozen = &Status{}. Such data is never freed, so the runtime gives it the zero Cleanup.
func isSentinel(pointer reflect.Value) bool {
	defer func() { _ = recover() }() // AddCleanup panics for memory that is not Go's
	cleanup := runtime.AddCleanup((*byte)(pointer.UnsafePointer()), func(struct{}) {}, struct{}{})
	cleanup.Stop()
	return cleanup == runtime.Cleanup{} || pointer.Type().Implements(reflect.TypeFor[error]())
}

// loan is a sentinel that running decisions share.
type loan struct {
	sentinel reflect.Value
	shallow  reflect.Value // points to its earlier fields
	before   any           // a deep copy of them
	users    int           // never returns to 0 if the sentinel may still have a decision's change
	variable bool          // it has turned out to be no constant
}

// loans has an entry for each package-level variable that was in a snapshot.
var loans = struct {
	sync.Mutex
	of map[address]*loan
}{of: map[address]*loan{}}

// sharing is the sentinels of one decision, each with its stand-in once it has changed.
type sharing struct {
	standIns map[*loan]reflect.Value
	err      error
}

// decideOnDefaultCopy gives a decision the sentinels of a state themselves. If one has changed afterwards, it repeats the
// decision with a stand-in: a copy of what the sentinel was before. That also shows who has changed it; see settle.
func decideOnDefaultCopy(state any, decide func(any) ([]api.Message, error)) (messages []api.Message, err error) {
	s := sharing{standIns: map[*loan]reflect.Value{}}
	returned := false
	defer func() {
		if !returned { // the application may recover from the decision's panic, as an HTTP server does
			s.abandon()
		}
	}()
	for again := true; again; again = s.err == nil && s.recall() {
		if fresh, _ := cloneWith(state, s.lend); s.err == nil {
			messages, err = decide(fresh)
		}
	}
	returned = true
	s.settle()
	if s.err != nil {
		return nil, s.err
	}
	return messages, err
}

func (s *sharing) lend(sentinel reflect.Value) reflect.Value {
	if sentinel.Type().Implements(reflect.TypeFor[error]()) {
		return sentinel
	}
	loans.Lock()
	defer loans.Unlock()
	at := address{sentinel.Pointer(), sentinel.Type()}
	l := loans.of[at]
	if l == nil || l.users == 0 && !l.variable {
		l = &loan{sentinel: sentinel, shallow: reflect.New(sentinel.Type().Elem()).Convert(sentinel.Type())}
		l.shallow.Elem().Set(sentinel.Elem())
		l.before = comparableCopy(sentinel)
		if l.differs(sentinel) {
			return sentinel // it has a NaN, for example, so a change cannot be noticed
		}
		loans.of[at] = l
	}
	switch standIn, mine := s.standIns[l]; {
	case standIn.IsValid() && !l.differs(l.shallow):
		fresh, _ := clone(l.shallow.Interface())
		s.standIns[l] = reflect.ValueOf(fresh)
		return s.standIns[l]
	case l.users > 0 && l.differs(sentinel): // by another decision, or deeper than its own fields
		s.refuse(l)
	case l.variable:
		return reflect.Value{}
	case !mine:
		s.standIns[l] = reflect.Value{}
		l.users++
	}
	return sentinel
}

// recall reports whether further sentinels have changed, and marks them for a stand-in.
func (s *sharing) recall() (changed bool) {
	loans.Lock()
	defer loans.Unlock()
	for l, standIn := range s.standIns {
		if !standIn.IsValid() && (l.variable || l.differs(l.sentinel)) {
			s.standIns[l] = l.shallow
			l.variable = true
			changed = true
		}
	}
	return changed
}

// settle restores a sentinel whose stand-in has changed alike. If the stand-in has not changed, the application has
// changed the sentinel, and that remains.
func (s *sharing) settle() {
	loans.Lock()
	defer loans.Unlock()
	for l, standIn := range s.standIns {
		if standIn.IsValid() && l.differs(l.sentinel) && (s.err != nil || l.differs(standIn)) {
			if s.err != nil || !reflect.DeepEqual(comparableCopy(standIn), comparableCopy(l.sentinel)) {
				s.refuse(l)
				continue
			}
			l.sentinel.Elem().Set(l.shallow.Elem())
		}
		l.users--
	}
}

// abandon ends the loans of the sentinels that have not changed.
func (s *sharing) abandon() {
	loans.Lock()
	defer loans.Unlock()
	for l := range s.standIns {
		if !l.differs(l.sentinel) {
			l.users--
		}
	}
}

func (s *sharing) refuse(l *loan) {
	s.err = fmt.Errorf("nothing was stored: a package-level %s in the state was shared as a constant, but has changed; "+
		"copy the state with UpdateConfig.WithClone", l.sentinel.Type())
}

func (l *loan) differs(pointer reflect.Value) bool {
	return !reflect.DeepEqual(l.before, pointer.Interface()) && !reflect.DeepEqual(l.before, comparableCopy(pointer))
}

// comparableCopy returns a deep copy without functions, which reflect.DeepEqual never finds equal.
func comparableCopy(pointer reflect.Value) any {
	c := cloner{omitsFuncs: true, replace: func(reflect.Value) (none reflect.Value) { return none }}
	return c.copyOf(pointer).Interface()
}
