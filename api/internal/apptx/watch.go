package apptx

import (
	"context"
	"log/slog"
	"time"
)

const longWaitWarning = "a statement has waited for the database for a minute: it is blocked, or its host has vanished, " +
	"which the connection notices only with TCP keep-alives and TCP_USER_TIMEOUT"

type loggerKey struct{}

// WithLogger returns a context whose statements report long waits to log, instead of slog.Default().
func WithLogger(ctx context.Context, log *slog.Logger) context.Context {
	return context.WithValue(ctx, loggerKey{}, log)
}

// Watch logs a warning in a minute, unless its timer is stopped first. It surrounds each of the client's own statements.
// It cancels nothing, because the connection and its limits are the application's.
func Watch(ctx context.Context) *time.Timer {
	return time.AfterFunc(time.Minute, func() {
		log, ok := ctx.Value(loggerKey{}).(*slog.Logger)
		if !ok {
			log = slog.Default()
		}
		log.WarnContext(ctx, longWaitWarning)
	})
}

// watched runs a step, such as a commit, that does not go through a Query.
func watched(ctx context.Context, step func() error) error {
	defer Watch(ctx).Stop()
	return step()
}
