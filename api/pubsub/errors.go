package pubsub

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api/client"
	"leat/api/internal/handled"
)

// RecordErrors is a middleware that passes a handler's error or panic on to Leat, because Watermill's nack has no reason.
// The failed attempt and the dead letter then show the error instead of "nacked". Add it before the router's other middleware:
//
//	router.AddMiddleware(pubsub.RecordErrors)
//
// The error means the same as in client.Consume, so a handler can return client.DeadLetter, client.RetryAfter or
// client.Snooze, for example. Only client.ErrStop is an ordinary failure. The middleware has no effect on messages of
// streams or of other transports. A panic is recorded in the same way with and without Watermill's Recoverer.
func RecordErrors(next message.HandlerFunc) message.HandlerFunc {
	return func(msg *message.Message) ([]*message.Message, error) {
		result, ok := msg.Context().Value(resultContextKey{}).(*handlerResult)
		if !ok {
			return next(msg)
		}
		defer func() {
			if value := recover(); value != nil {
				result.record(client.WithClass(handled.PanicClass, handled.Recovered(value)))
				panic(value) // the router logs it, and nacks the message
			}
		}()
		produced, err := next(msg)
		result.record(err)
		return produced, err
	}
}

// handlerResult carries a handler's error from RecordErrors to the subscription.
type handlerResult struct {
	err atomic.Pointer[error] // atomic, because a handler may nack its message before it returns
}

type resultContextKey struct{}

func withHandlerResult(ctx context.Context) (context.Context, *handlerResult) {
	result := &handlerResult{}
	return context.WithValue(ctx, resultContextKey{}, result), result
}

func (r *handlerResult) record(err error) { r.err.Store(&err) }

// nack returns the error that settles a nacked message. It always contains a NackError, so that the client does not log a
// failure that the router has logged already.
func (r *handlerResult) nack() error {
	err := errNacked
	if recorded := r.err.Load(); recorded != nil && *recorded != nil {
		err = withPlainPanic(*recorded)
	}
	if errors.Is(err, client.ErrStop) { // it would ack the message, and end the subscription under a running router
		err = errors.New(err.Error())
	}
	if errors.As(err, new(*client.NackError)) {
		return err
	}
	return &client.NackError{Err: err}
}
