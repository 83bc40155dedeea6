// Package refusals logs the error responses of the HTTP and WebSocket APIs, so that the requestId of a response can be
// found in the broker's log.
//
// Clients that repeat a bad request could fill the disk. So client errors, outages and internal errors are each limited
// to 20 lines in 10 seconds (TestBound). Further lines are logged at debug level, and one line reports their number at
// the end of the window.
package refusals

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	rateLimitWindow = 10 * time.Second
	maxLines        = 20 // greatest number of lines of one kind in a window
)

// Log logs error responses. Create it with New.
type Log struct {
	refused, unavailable, internalErrors rateLimitedLogger
}

// New returns a Log that writes error responses to logger.
func New(logger *slog.Logger) *Log {
	return &Log{
		refused:        rateLimitedLogger{logger: logger, level: slog.LevelInfo, message: "request refused"},
		unavailable:    rateLimitedLogger{logger: logger, level: slog.LevelError, message: "request failed"},
		internalErrors: rateLimitedLogger{logger: logger, level: slog.LevelError, message: "request failed"},
	}
}

// Problem converts an error to an api.Problem, and logs it with the request id and the attributes that identify the
// client. It also returns how long the client should wait before retrying, or 0 if unknown.
func (l *Log) Problem(err error, path, id string, who ...slog.Attr) (*api.Problem, time.Duration) {
	p, retryAfter := api.ProblemOf(err)
	p.Instance = path
	p.RequestID = id
	switch api.CloseCodeOf(p.Code) { // classify by close code, which also covers WebSocket-only errors
	case api.CloseGoingAway:
	case api.CloseNotReady:
		l.unavailable.log(p, append(who, slog.Any("error", withCause(err))))
	case api.CloseInternal: // has its own log rate limit, so that an outage cannot hide a bug
		l.internalErrors.log(p, append(who, slog.Any("error", withCause(err))))
	default:
		l.refused.log(p, who)
	}
	return p, retryAfter
}

// Items logs the refused items of a request that succeeded otherwise. code and detail belong to the
// first refused item.
func (l *Log) Items(n int, code domain.Code, detail, path, id string, who ...slog.Attr) {
	p := &api.Problem{Code: code, Detail: detail, Instance: path, RequestID: id}
	l.refused.log(p, append(who, slog.Int("items", n)))
}

// withCause adds the underlying cause of an error, which is hidden from clients.
func withCause(err error) error {
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Cause != nil {
		return fmt.Errorf("%w (%w)", err, e.Cause)
	}
	return err
}

// rateLimitedLogger rate-limits one category of log lines.
type rateLimitedLogger struct {
	logger  *slog.Logger
	level   slog.Level
	message string

	mu            sync.Mutex
	linesInWindow int // lines in this window, which begins with the first line
}

func (b *rateLimitedLogger) log(p *api.Problem, more []slog.Attr) {
	level := b.level
	if !b.allowLine() {
		level = slog.LevelDebug
	}
	attrs := []slog.Attr{
		slog.String("request", p.RequestID), slog.String("path", p.Instance),
		slog.String("code", string(p.Code)), slog.String("detail", p.Detail),
	}
	b.logger.LogAttrs(context.Background(), level, b.message, append(attrs, more...)...)
}

// allowLine counts a log line, and reports whether it is within the rate limit of the current time window.
func (b *rateLimitedLogger) allowLine() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.linesInWindow == 0 {
		time.AfterFunc(rateLimitWindow, b.endWindow)
	}
	b.linesInWindow++
	return b.linesInWindow <= maxLines
}

// endWindow ends the window, and logs how many lines were left out.
func (b *rateLimitedLogger) endWindow() {
	b.mu.Lock()
	leftOut := b.linesInWindow - maxLines
	b.linesInWindow = 0
	b.mu.Unlock()
	if leftOut > 0 {
		b.logger.LogAttrs(context.Background(), b.level, b.message+": more were left out of the log",
			slog.Int("leftOut", leftOut), slog.String("hint", "--log-level debug shows all"))
	}
}
