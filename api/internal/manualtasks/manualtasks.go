// Package manualtasks lets the tests of the api folder set eventstore.Tasks.Manual for a broker of server.Run, without a
// setting that users would see.
package manualtasks

import (
	"context"
	"time"
)

// Receiver takes over each periodic task of a broker, which then no longer schedules it.
type Receiver = func(name string, run func(context.Context) (pause time.Duration, err error))

type key struct{}

// With returns a context for server.Run that hands the broker's tasks to receive.
func With(ctx context.Context, receive Receiver) context.Context {
	return context.WithValue(ctx, key{}, receive)
}

// From returns the Receiver of a context, or nil.
func From(ctx context.Context) Receiver {
	receive, _ := ctx.Value(key{}).(Receiver)
	return receive
}
