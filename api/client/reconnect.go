package client

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/coder/websocket"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// permanentError is an error after which the same request cannot succeed, unless connectionHistory.mayPass says so.
type permanentError struct{ error }

func (e *permanentError) Unwrap() error { return e.error }

// connectionHistory is what earlier connections of a reader say about a refusal. "What ends a consumer" in
// docs/reference/client-contract.md has the rules.
type connectionHistory struct {
	accepted        bool // the broker has accepted a connection, so the URL and the token were right
	unauthenticated bool // it has refused the token since the last connection that it accepted
}

// mayPass reports whether to connect again after a refusal that would be permanent at the first connection.
func (h *connectionHistory) mayPass(err error) bool {
	if hasErrorCode(err, api.Unauthenticated) || api.CloseCode(websocket.CloseStatus(err)) == api.CloseNoAccess {
		again := h.unauthenticated
		h.unauthenticated = true
		return h.accepted && !again // the token may have been replaced
	}
	return h.accepted && isForeignResponse(err)
}

// isForeignResponse reports whether an error is a response that does not come from Leat, but from a proxy, for example.
func isForeignResponse(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && (problem.Code == "" || problem.Type != "" && !strings.HasPrefix(problem.Type, "urn:leat:problem:"))
}

// reconnectSpec describes a connection that Client.keepConnected keeps open by reconnecting.
type reconnectSpec struct {
	nextRequest func() request // returns the request for the next connection
	// prepare, if not nil, waits until the reader is ready for another connection.
	prepare     func(context.Context)
	failFast    bool
	idleTimeout time.Duration
	// runSession serves a connection until it ends, and reports whether the server accepted
	// the request.
	runSession   func(s *socket) (began bool, err error)
	onDisconnect func(err error, retryIn time.Duration)
	logger       *slog.Logger // logs disconnects if the lost callback is nil
}

// keepConnected reconnects after each lost connection. It returns nil when the context ends, or a non-retryable error.
func (c *Client) keepConnected(ctx context.Context, l reconnectSpec) error {
	var (
		wait    backoff
		history connectionHistory
	)
	for {
		if l.prepare != nil {
			l.prepare(ctx)
		}
		dialled := time.Now()
		began := false
		s, err := c.dial(ctx, l.nextRequest(), l.idleTimeout)
		if err == nil {
			began, err = l.runSession(s)
			s.closeNow()
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end was asked for
		}
		if began {
			history = connectionHistory{accepted: true}
		}
		if hasErrorCode(err, domain.ConsumerDisconnected) { // a hung handler may keep the error from reaching the caller
			l.logger.Warn("disconnected by an operator: stopping once the running handlers have returned")
		}
		if final, ok := errors.AsType[*permanentError](err); ok {
			if err = final.error; !history.mayPass(err) {
				return err
			}
		}
		if !history.accepted && l.failFast {
			return err
		}
		// The connection was stable, so reset the backoff.
		if began && time.Since(dialled) > wait.lastDelay {
			wait.reset()
		}
		after := wait.next()
		if problem, ok := errors.AsType[*api.Problem](err); ok {
			after = max(after, problem.RetryAfter)
		}
		if l.onDisconnect != nil {
			l.onDisconnect(err, after)
		} else {
			l.logger.Warn("no connection to the broker: connecting again", "error", err, "in", after)
		}
		if !supervise.Sleep(ctx, after) {
			return nil
		}
	}
}

// minBackoff and maxBackoff are the initial and the maximum retry backoff.
const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// backoff computes exponential backoff with jitter, so that clients that were disconnected together do not all
// reconnect together.
type backoff struct {
	lastDelay time.Duration
}

// next returns a random delay between half of the current backoff and all of it. The backoff doubles each time.
func (b *backoff) next() time.Duration {
	b.lastDelay = supervise.Backoff{Min: minBackoff, Max: maxBackoff}.Next(b.lastDelay)
	return supervise.Jitter(b.lastDelay)
}

func (b *backoff) reset() { b.lastDelay = 0 }
