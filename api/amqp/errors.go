package amqp

import (
	"errors"
	"fmt"
	"slices"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Reply codes of the specification.
const (
	contentTooLarge    = 311
	noRoute            = 312
	connectionForced   = 320
	invalidPath        = 402
	accessRefused      = 403
	notFound           = 404
	resourceLocked     = 405
	preconditionFailed = 406
	frameError         = 501
	syntaxError        = 502
	commandInvalid     = 503
	channelError       = 504
	unexpectedFrame    = 505
	notAllowed         = 530
	notImplemented     = 540
	internalError      = 541
)

var replyCodeNames = map[uint16]string{
	noRoute: "NO_ROUTE", connectionForced: "CONNECTION_FORCED", invalidPath: "INVALID_PATH", accessRefused: "ACCESS_REFUSED",
	notFound: "NOT_FOUND", resourceLocked: "RESOURCE_LOCKED", preconditionFailed: "PRECONDITION_FAILED",
	frameError: "FRAME_ERROR", syntaxError: "SYNTAX_ERROR", commandInvalid: "COMMAND_INVALID", channelError: "CHANNEL_ERROR",
	unexpectedFrame: "UNEXPECTED_FRAME", notAllowed: "NOT_ALLOWED", notImplemented: "NOT_IMPLEMENTED", internalError: "INTERNAL_ERROR",
	contentTooLarge: "CONTENT_TOO_LARGE",
}

// fault is an AMQP error that is sent to the client. It closes the channel or the connection.
type fault struct {
	code   uint16
	text   string
	method codec.ID // the method that failed; zero for none
}

func (f *fault) withMethod(m codec.Method) *fault { return &fault{f.code, f.text, codec.IDOf(m)} }

func newFault(code uint16, format string, args ...any) *fault {
	return &fault{code: code, text: fmt.Sprintf(format, args...)}
}

// Error returns the text in the form of RabbitMQ, because programs look for the name of the code.
func (f *fault) Error() string {
	text := replyCodeNames[f.code] + " - " + f.text
	return text[:min(len(text), 255)]
}

// endsConnection reports whether this is a connection-level error.
func (f *fault) endsConnection() bool {
	return f.code == connectionForced || f.code == invalidPath || f.code >= frameError
}

// replyCodeByErrorCode has the reply codes for errors of Leat. All others are internal errors.
var replyCodeByErrorCode = map[domain.Code]uint16{
	domain.ChannelNotFound: notFound,
	domain.LinkNotFound:    notFound,
	domain.ShuttingDown:    connectionForced,
	domain.ProducerRefused: accessRefused,
	api.Forbidden:          accessRefused,
	api.Unauthenticated:    accessRefused,
	api.TokenExpired:       accessRefused,
	api.TooManyAttempts:    accessRefused,
	domain.InvalidField:    preconditionFailed,
	domain.InvalidRequest:  preconditionFailed,
	domain.PayloadTooLarge: preconditionFailed,
	domain.HeadersTooLarge: preconditionFailed,
	domain.KeyTooLong:      preconditionFailed,
	domain.BatchTooLarge:   preconditionFailed,
	domain.ChannelConflict: preconditionFailed,
	domain.ChannelNotEmpty: preconditionFailed,
	domain.ChannelInUse:    preconditionFailed,
	domain.LinkConflict:    preconditionFailed,
	domain.LinkCycle:       preconditionFailed,
	domain.OrderLost:       preconditionFailed,
}

// faultOf converts an error to an AMQP error. known is false for internal errors, which the caller logs. The client
// learns their cause only if they are temporary.
func faultOf(err error) (f *fault, known bool) {
	if f, ok := errors.AsType[*fault](err); ok {
		return f, true
	}
	if e, ok := errors.AsType[*domain.Error](eventstore.FromPg(err)); ok && replyCodeByErrorCode[e.Code] != 0 {
		problem, _ := api.ProblemOf(e)
		return &fault{code: replyCodeByErrorCode[e.Code], text: problem.Detail}, true
	}
	if isTemporary(err) {
		problem, _ := api.ProblemOf(err)
		return &fault{code: internalError, text: problem.Detail}, false
	}
	return newFault(internalError, "the broker failed; its log tells why"), false
}

// isTemporary reports whether an error is transient.
func isTemporary(err error) bool {
	e, ok := errors.AsType[*domain.Error](eventstore.FromPg(err))
	return ok && (e.Code.Temporary() || e.Code == domain.DiskLow)
}

// isFault tells whether err is a fault with one of the codes.
func isFault(err error, codes ...uint16) bool {
	f, ok := errors.AsType[*fault](err)
	return ok && slices.Contains(codes, f.code)
}

func hasCode(err error, code domain.Code) bool {
	return errors.Is(err, &domain.Error{Code: code})
}
