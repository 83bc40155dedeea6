// Package core holds what every subject of package commands needs from its Broker.
package core

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
)

// batchTimeout bounds the work that callers share.
const batchTimeout = 30 * time.Second

// Env is the environment of a Broker's commands. See commands.Config for the first fields.
type Env struct {
	Pool     *pgxpool.Pool
	Logger   *slog.Logger
	Notifier *eventstore.Notifier
	Tasks    *eventstore.Tasks
	Work     context.Context //nolint:containedctx // it belongs to the batches, not to a call

	// Enter registers a running command, which calls leave when it ends. It fails during shutdown.
	Enter func() (leave func(), err error)
	// Stopping is closed when the shutdown begins.
	Stopping <-chan struct{}
}

// Pause waits for d, unless the context ends or the broker shuts down first.
func (e *Env) Pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-e.Stopping:
		return ShuttingDown()
	}
}

// BatchContext bounds a batch. It is independent of any caller's context, because several
// callers wait for the same batch.
func (e *Env) BatchContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(e.Work, batchTimeout)
}

// ShuttingDown returns the error for commands that arrive or wait during shutdown.
func ShuttingDown() *eventstore.Error {
	e := eventstore.NewError(eventstore.ShuttingDown, "The broker is shutting down.")
	e.RetryAfter = time.Second
	return e
}

// ChannelNotFound returns the error for an unknown channel.
func ChannelNotFound(name string) *eventstore.Error {
	return eventstore.NewError(eventstore.ChannelNotFound, "There is no channel %.300q.", name)
}

// IsGone reports whether err says that a channel does not exist.
func IsGone(err error) bool {
	return errors.Is(err, &eventstore.Error{Code: eventstore.ChannelNotFound})
}
