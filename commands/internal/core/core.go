// Package core holds the Broker's state that all parts of package commands share.
package core

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/client_golang/prometheus"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
	"leat/commands/internal/telemetry"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// BatchTimeout is the timeout for a batch or other work shared by several callers.
const BatchTimeout = 30 * time.Second

// Env is the environment of a Broker's commands. See commands.Config for the first fields.
type Env struct {
	Pool     *pgxpool.Pool
	LogID    domain.LogID
	Logger   *slog.Logger
	Notifier *eventstore.Notifier
	Tasks    *eventstore.Tasks
	Work     context.Context //nolint:containedctx // it belongs to the batches, not to a call
	Traces   *telemetry.Traces
	Metrics  *telemetry.Metrics

	Channels *ChannelCache
	Workers  *batch.Workers // goroutine pool for batches and dispatchers
	Alarm    *Alarm
	Stopping chan struct{} // closed when the shutdown begins

	mu      sync.Mutex     // serializes Enter and Close
	running sync.WaitGroup // counts the running commands
}

// Open initializes an Env whose configuration fields are set.
func Open(e *Env) *Env {
	e.Channels = NewChannelCache()
	e.Stopping = make(chan struct{})
	e.Workers = batch.NewWorkers(e.Stopping)
	e.Alarm = NewAlarm()
	return e
}

// Enter registers a running command, which calls leave when it ends. It fails during shutdown.
func (e *Env) Enter() (leave func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.Closed() {
		return nil, ShuttingDown()
	}
	e.Hold()
	return e.Leave, nil
}

// Hold registers work that may outlive the running command that starts it, until Leave.
func (e *Env) Hold() { e.running.Add(1) }

// Leave marks the end of work registered by Enter or Hold.
func (e *Env) Leave() {
	e.Notifier.Committed()
	e.running.Done()
}

// Close begins the shutdown. Call it once.
func (e *Env) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	close(e.Stopping)
}

// Closed reports whether the shutdown has begun.
func (e *Env) Closed() bool {
	select {
	case <-e.Stopping:
		return true
	default:
		return false
	}
}

// Wait blocks until all commands have finished. Call it after Close.
func (e *Env) Wait() {
	e.running.Wait()
	e.Workers.Wait() // a batch may run on after its callers have gone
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

// BatchContext returns a context with the batch timeout. It is independent of any caller's context, because several
// callers share a batch.
func (e *Env) BatchContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(e.Work, BatchTimeout)
}

// ShuttingDown returns the error for commands that arrive or wait during shutdown.
func ShuttingDown() *domain.Error {
	e := domain.NewError(domain.ShuttingDown, "The broker is shutting down.")
	e.RetryAfter = time.Second
	return e
}

// ChannelNotFound returns the error for an unknown channel.
func ChannelNotFound(name string) *domain.Error {
	return domain.NewError(domain.ChannelNotFound, "There is no channel %.300q.", name)
}

// IsGone reports whether err says that a channel does not exist.
func IsGone(err error) bool {
	return errors.Is(err, &domain.Error{Code: domain.ChannelNotFound})
}

// Commit runs the statements of a batch in one transaction, and measures it.
func (e *Env) Commit(took prometheus.Observer, statements ...stmt.Statement) error {
	ctx, cancel := e.BatchContext()
	defer cancel()
	began := time.Now()
	defer func() { took.Observe(time.Since(began).Seconds()) }()
	return stmt.Run(ctx, e.Pool, statements...)
}
