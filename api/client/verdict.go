package client

import (
	"fmt"
	"reflect"
	"time"

	"leat/api/internal/handled"
)

// verdictKind says what happens to a handler's message. Among joined errors the highest kind wins, so that an ack or a discard
// never hides a failure. A release outranks an ordinary error: it loses nothing, and joining is how a handler gives its reason.
type verdictKind int

const (
	verdictAck verdictKind = iota
	verdictStop
	verdictPerMessage
	verdictDiscard
	verdictPlainError // an ordinary error
	verdictRelease
	verdictRetry
	verdictDeadLetter
)

// verdict is the meaning of a handler's result, by the rules of "Several errors of a handler" in docs/reference/errors.md.
type verdict struct {
	kind        verdictKind
	nack        *NackError
	snoozeDelay time.Duration // of a release
	perMessage  BatchError
}

// maxUnwrapSteps limits the number of errors that verdictOf visits, because an error may wrap itself.
const maxUnwrapSteps = 1 << 16

// multiWrapErrorType is the type of an error from fmt.Errorf with several %w. That is one error with an explanation, not a group.
var multiWrapErrorType = reflect.TypeOf(fmt.Errorf("%w%w", errGoexit, errGoexit))

// verdictOf panics if the error's methods do, or if it wraps itself. recoverPanic turns such an error into an ordinary one.
func verdictOf(err error) verdict {
	if err == nil {
		return verdict{}
	}
	return findVerdict(err, new(maxUnwrapSteps))
}

// isCleanStop reports whether a result is ErrStop without a failure beside it, so that the message counts as handled.
func isCleanStop(err error) bool { return verdictOf(err).kind == verdictStop }

func init() { handled.Stops = isCleanStop } // the inbox and the projector follow the same rules

// findVerdict returns the verdict of the outermost decision in an error, or the highest one among joined errors.
func findVerdict(err error, budget *int) verdict {
	*budget--
	if *budget < 0 {
		panic("the handler's error wraps itself")
	}
	own := verdictWithoutUnwrap(err)
	if onlyClass := own.nack != nil && own.nack.Action == "" && own.nack.Delay == nil; own.kind != verdictPlainError && !onlyClass {
		return own
	}
	var inner verdict
	for _, cause := range unwrapErrors(err) {
		if cause == nil {
			continue
		}
		v := findVerdict(cause, budget)
		if v.kind == verdictPlainError && reflect.TypeOf(err) == multiWrapErrorType {
			continue
		}
		if v.kind > inner.kind || v.kind == inner.kind && v.snoozeDelay > inner.snoozeDelay {
			inner = v
		}
	}
	// WithClass alone decides nothing, so a stop or a release inside it still counts.
	if inner.kind == verdictAck || own.nack != nil && inner.kind != verdictStop && inner.kind != verdictRelease {
		return own
	}
	return inner
}

// verdictWithoutUnwrap returns what an error means without those that it wraps.
//
//nolint:errorlint // findVerdict unwraps
func verdictWithoutUnwrap(err error) verdict {
	switch e := err.(type) {
	case snoozeError:
		return verdict{kind: verdictRelease, snoozeDelay: time.Duration(e)}
	case BatchError:
		return verdict{kind: verdictPerMessage, perMessage: e}
	}
	_, group := err.(interface{ Unwrap() []error }) // its Is and As would answer for any one member
	is := func(target error) bool {
		custom, ok := err.(interface{ Is(error) bool })
		return err == target || ok && !group && custom.Is(target)
	}
	nack, decided := err.(*NackError)
	if custom, ok := err.(interface{ As(any) bool }); ok && !group {
		decided = custom.As(&nack)
	}
	switch {
	case is(ErrStop):
		return verdict{kind: verdictStop}
	case is(ErrRelease):
		return verdict{kind: verdictRelease}
	case !decided:
		return verdict{kind: verdictPlainError}
	case nack.Action == "discard":
		return verdict{kind: verdictDiscard, nack: nack}
	case nack.Action == "deadLetter":
		return verdict{kind: verdictDeadLetter, nack: nack}
	default:
		return verdict{kind: verdictRetry, nack: nack}
	}
}
