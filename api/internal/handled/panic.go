package handled

import (
	"fmt"
	"runtime/debug"
)

// PanicClass is the error class of a handler's panic.
const PanicClass = "panic"

// PanicError is a handler's panic.
type PanicError struct {
	Value any
	Stack string
}

// Recovered returns the error for a result of recover. Call it in the deferred function, which still has the panic's stack.
func Recovered(value any) error { return &PanicError{Value: value, Stack: string(debug.Stack())} }

func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }
