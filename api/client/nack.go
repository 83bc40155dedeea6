package client

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"leat/api"
	"leat/api/internal/handled"
)

// NackError is an error with which a handler decides what happens to its message. After any
// other error, the message is retried.
type NackError struct {
	// Action is retry, deadLetter or discard. Default: retry.
	Action string
	// Delay is the time until the retry. Default: as the queue's retry policy says.
	Delay *time.Duration
	// Class classifies the error. If the queue's nonRetryable list contains the class, the
	// message becomes a dead letter at once.
	Class string
	// Err is the reason, which the log records.
	Err error
}

// Error returns the text of Err.
func (e *NackError) Error() string {
	if e.Err == nil {
		return e.action()
	}
	return e.Err.Error()
}

// Unwrap returns the reason.
func (e *NackError) Unwrap() error { return e.Err }

func (e *NackError) action() string {
	if e.Action == "" {
		return "retry"
	}
	return e.Action
}

// RetryAfter retries the message after this delay.
func RetryAfter(delay time.Duration, err error) error {
	nack := toNackError(err)
	nack.Action = "retry"
	nack.Delay = &delay
	return nack
}

// DeadLetter makes the message a dead letter at once.
func DeadLetter(err error) error {
	nack := toNackError(err)
	nack.Action = "deadLetter"
	nack.Delay = nil
	return nack
}

// Discard deletes the message.
func Discard(err error) error {
	nack := toNackError(err)
	nack.Action = "discard"
	nack.Delay = nil
	return nack
}

// WithClass adds an error class, for the queue's nonRetryable list.
func WithClass(class string, err error) error {
	nack := toNackError(err)
	nack.Class = class
	return nack
}

// toNackError returns a copy of the NackError in err, or a new one that wraps err. This lets helpers such as WithClass
// and Discard be nested in any order. Its reason is the whole of err, including the text around an inner NackError.
func toNackError(err error) *NackError {
	inner := verdictOf(err).nack
	if inner == nil {
		return &NackError{Err: err}
	}
	nack := *inner
	if err != error(inner) { //nolint:errorlint // asks whether anything wraps inner
		nack.Err = err
	}
	return &nack
}

// maxReasonBytes limits the length of a nack's reason in a request. The broker truncates it further, and marks the
// truncation.
const maxReasonBytes = 16 << 10

// nackOf returns the frame for a handler's error.
func nackOf(err error) api.NackFrame {
	frame := api.NackFrame{Type: api.FrameNack, Action: "retry", Reason: reasonOf(err), Stack: stackOf(err)}
	if nack := verdictOf(err).nack; nack != nil {
		frame.Action = nack.action()
		frame.Delay = (*api.Duration)(nack.Delay)
		frame.ErrorClass = strings.ToValidUTF8(nack.Class, "\uFFFD")
	} else if _, ok := errors.AsType[*handled.PanicError](err); ok {
		frame.ErrorClass = handled.PanicClass
	}
	return frame
}

// reasonOf returns the text of an error, or else its type.
func reasonOf(err error) string {
	return cmp.Or(truncateReason(err.Error()), fmt.Sprintf("%T", err))
}

// truncateReason cuts a reason that is too long for a request.
func truncateReason(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxReasonBytes)], "\uFFFD")
}
