package pubsub

import (
	"cmp"
	"errors"
	"reflect"

	"leat/api/client"
	"leat/api/internal/handled"
)

// withPlainPanic replaces the error of Watermill's Recoverer with the panic itself. That error's text has the stack, which would
// give every failure a reason of its own. What other middleware has decided about the message still holds.
func withPlainPanic(err error) error {
	recovered := findRecoveredPanic(err)
	if recovered == nil || errors.Is(err, client.ErrRelease) {
		return err
	}
	var nack client.NackError
	if decided, ok := errors.AsType[*client.NackError](err); ok {
		nack = *decided
	}
	nack.Class = cmp.Or(nack.Class, handled.PanicClass)
	nack.Err = recovered
	return &nack
}

// recoveredPanic has the fields of middleware.RecoveredPanicError. Importing that package would add its dependencies for all users.
type recoveredPanic struct {
	V          any
	Stacktrace string
}

// findRecoveredPanic returns the panic of a middleware.RecoveredPanicError that err is or wraps, or nil.
func findRecoveredPanic(err error) *handled.PanicError {
	if err == nil {
		return nil
	}
	fields := reflect.TypeFor[recoveredPanic]()
	if value := reflect.ValueOf(err); value.CanConvert(fields) {
		found, _ := reflect.TypeAssert[recoveredPanic](value.Convert(fields))
		return &handled.PanicError{Value: found.V, Stack: found.Stacktrace}
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, member := range joined.Unwrap() {
			if found := findRecoveredPanic(member); found != nil {
				return found
			}
		}
	}
	return findRecoveredPanic(errors.Unwrap(err))
}
