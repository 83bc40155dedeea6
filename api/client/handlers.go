package client

import (
	"errors"
	"fmt"
	"strings"
	"sync"

	"leat/api/internal/handled"
)

// errGoexit is the result of a handler that did not return.
var errGoexit = errors.New("the handler called runtime.Goexit")

// stopSignal tells a subscription or a consumer to start no further handler.
type stopSignal struct {
	callerDone <-chan struct{} // closed when the caller's context ends
	stopping   <-chan struct{} // closed when the subscription or consumer begins to end, for any reason
}

// isStopping checks both channels, because a context ends a moment before those derived from it. A handler that watches the
// caller's context can return in between.
func (s *stopSignal) isStopping() bool { return isClosed(s.callerDone) || isClosed(s.stopping) }

// recoverPanic converts a panic to an error, including a panic in the returned error's own methods, as with a nil pointer.
func recoverPanic(do func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = handled.Recovered(value)
		}
	}()
	if err = do(); err != nil {
		_ = verdictOf(err)
		_ = err.Error()
		_ = errors.Is(err, errGoexit)
	}
	return err
}

// goRestartOnGoexit runs loop in a goroutine, and restarts it in a new one if a handler ends that goroutine with
// runtime.Goexit.
func goRestartOnGoexit(workers *sync.WaitGroup, loop func()) {
	workers.Go(func() {
		returned := false
		defer func() {
			if !returned {
				goRestartOnGoexit(workers, loop)
			}
		}()
		loop()
		returned = true
	})
}

const (
	maxStackBytes  = 8 << 10 // maximum size of a stack trace that the broker stores, in bytes
	maxErrorCauses = 20
)

// stackOf describes where an error came from: by the stack of a panic, or by its chain of causes. It is empty if that
// would only repeat the error's text.
func stackOf(err error) string {
	var lines []string
	detailed := false
	for todo := []error{err}; len(todo) > 0 && len(lines) < maxErrorCauses; {
		cause := todo[0]
		todo = append(unwrapErrors(cause), todo[1:]...)
		switch cause := cause.(type) { //nolint:errorlint // this loop unwraps the chain itself
		case nil, *NackError: // left out of the trace: a NackError only says how to settle the message
		case *handled.PanicError:
			lines = append(lines, fmt.Sprintf("%v\n\n%s", cause, cause.Stack))
			detailed = true
		default:
			text := fmt.Sprintf("%+v", cause) // some libraries print a stack for this verb
			lines = append(lines, fmt.Sprintf("%T: %s", cause, text))
			detailed = detailed || text != fmt.Sprint(cause)
		}
	}
	if len(lines) < 2 && !detailed {
		return ""
	}
	return truncateStack(strings.Join(lines, "\ncaused by "))
}

// unwrapErrors returns the errors that err wraps directly.
func unwrapErrors(err error) (causes []error) {
	defer func() { _ = recover() }() // Unwrap may panic if err is a typed nil pointer
	switch err := err.(type) {       //nolint:errorlint // one step of the chain
	case interface{ Unwrap() error }:
		return []error{err.Unwrap()}
	case interface{ Unwrap() []error }:
		return append(causes, err.Unwrap()...)
	}
	return nil
}

// truncateStack cuts the middle of a long stack, because its ends have the error and its first cause.
func truncateStack(text string) string {
	const gap = "\n…\n"
	if text = strings.ToValidUTF8(text, "\uFFFD"); len(text) <= maxStackBytes {
		return text
	}
	half := (maxStackBytes - len(gap)) / 2
	return strings.ToValidUTF8(text[:half]+gap+text[len(text)-half:], "")
}
