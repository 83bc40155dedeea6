package client

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
)

// panicError is a handler's panic.
type panicError struct {
	value any
	stack []byte
}

func (e *panicError) Error() string { return fmt.Sprintf("panic: %v", e.value) }

// errExited is the result of a handler that did not return.
var errExited = errors.New("the handler called runtime.Goexit")

// recoverPanic converts a panic to an error, including a panic in the returned error's own methods, as with a nil pointer.
func recoverPanic(do func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{value, debug.Stack()}
		}
	}()
	if err = do(); err != nil {
		_, _, _ = verdictOf(err), err.Error(), errors.Is(err, errExited)
	}
	return err
}

// keepRunning runs loop in a goroutine, and restarts it in a new one if a handler ends that goroutine with
// runtime.Goexit.
func keepRunning(workers *sync.WaitGroup, loop func()) {
	workers.Go(func() {
		returned := false
		defer func() {
			if !returned {
				keepRunning(workers, loop)
			}
		}()
		loop()
		returned = true
	})
}
