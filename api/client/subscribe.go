package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/url"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// SubscribeConfig configures a subscription. With the zero value, it reads new messages one
// by one.
type SubscribeConfig struct {
	// From is the start: earliest, latest, an offset, or a time (RFC 3339). An existing
	// point takes precedence. Default: earliest with a point, and latest without.
	From string
	// Epoch is the generation of the stream to which the offset in From belongs. The server refuses the subscription if
	// the stream has another epoch. Default: 0, no check.
	Epoch domain.Position

	// Point is the replication point from which the subscription resumes, and to which it
	// commits. If it does not exist, the server creates it at From, as a single-active point: further
	// subscriptions wait until this one ends. Without a point, the caller keeps the position.
	Point string
	// Partitions greater than 1 makes this subscription a member of a group. Its members
	// share the stream by routing key. An existing point may have any multiple of this
	// number. Default: 1.
	Partitions int
	// Member is the name of this subscription at the point. A new subscription with the
	// same name replaces the old one. Default: a random name.
	Member string
	// NoCommit leaves commits to the caller of Client.Commit. By default, the client reports
	// handled messages at once. The server stores that about once a second, and at once when the
	// subscription ends or somebody waits for the point.
	NoCommit bool
	// With CommitEvery, the client commits after this number of messages. With
	// CommitInterval, it commits after this time. It always commits at the end. Default: 0,
	// which leaves the timing to the server. So does a point that holds keys.
	CommitEvery    int
	CommitInterval time.Duration

	// Key is a pattern for routing keys. Their words are separated by dots; * matches one
	// word, and # any number of words. The members of a group must have the same one.
	// Default: all messages.
	Key string
	// Window is the flow-control window: the maximum number of received but unhandled messages. Default: 1,000.
	Window int
	// WindowBytes limits the size of their payloads and headers. A larger message still arrives.
	// Default: 2 MiB for each handler, and at least 8 MiB.
	WindowBytes int
	// MaxBatch is the maximum batch size of SubscribeBatches. Default: 100.
	MaxBatch int
	// Concurrency is the number of messages that handlers process at the same time.
	// Messages with the same routing key are still processed one after another. Default: 1,
	// which keeps the order of all messages.
	Concurrency int

	// Grace is how long running handlers may continue after the context has ended. Then the
	// client cancels their contexts. Default: 10 s.
	Grace time.Duration
	// FailFast returns an error if the first connection fails. By default, the client tries
	// again.
	FailFast bool
	// Silence is how long the server may be silent before the client makes a new
	// connection. The server sends a heartbeat every 15 to 20 s. Default: 45 s.
	Silence time.Duration

	// The client calls OnSubscribed after each new connection. It calls OnAssigned when the
	// partitions of a group's member change. It calls OnLost after a lost connection, with
	// the time until the next attempt. All three functions must return soon.
	OnSubscribed func(api.SubscribedFrame)
	OnAssigned   func(partitions []int)
	OnLost       func(err error, retryIn time.Duration)

	// ReportFailures applies the replication point's failure policy to handler errors. A failed message is retried with
	// backoff until the policy parks it in a queue or stops the point. Only the latter ends the subscription. A new
	// subscription gets one try at the message at which the point has stopped: a success resumes the point, and after a failure
	// it waits. ReportFailures requires that Point is set, NoCommit is not, and Concurrency is 1.
	ReportFailures bool
	// OnPaused gets the reason when the point is paused or stopped, and "" when it delivers again. No handler starts
	// in between. It must return soon. Default: the client logs this.
	OnPaused func(reason string)
	// Logger gets failed attempts, panics with their stacks, parked messages and a disconnect by an operator. It also gets
	// the events of OnAssigned, OnLost and OnPaused, where these are nil. Default: slog.Default().
	Logger *slog.Logger
}

func (c SubscribeConfig) withDefaults() SubscribeConfig {
	c.Window = positiveOr(c.Window, 1000)
	c.MaxBatch = positiveOr(c.MaxBatch, 100)
	c.Concurrency = positiveOr(c.Concurrency, 1)
	c.WindowBytes = min(positiveOr(c.WindowBytes, max(8, 2*min(c.Concurrency, 500))<<20), math.MaxInt32)
	c.Grace = positiveOr(c.Grace, 10*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

// Message is a message of a stream, with the epoch (generation of the stream) to which its offset belongs.
type Message struct {
	api.StreamMessage
	Epoch domain.Position
	// Generation is the replication point's generation, which a reset changes, when the message was delivered; 0
	// without a point.
	Generation domain.Position
	// Reader identifies the subscription at its point; zero without a point, and in a group.
	Reader domain.Reader
	// Log is the log to which the IDs and the offset belong.
	Log domain.LogID
}

// PointCommit returns the commit of the message, for example as part of a transaction. The server
// refuses it if the point was reset or taken over after the delivery.
func (m Message) PointCommit() api.PointCommit {
	return api.PointCommit{Epoch: m.Epoch, Offset: &m.Offset, Lease: m.Lease, Generation: m.Generation, Reader: m.Reader}
}

// Position returns the permanent position of the message.
func (m Message) Position() api.StreamPosition {
	return api.StreamPosition{Epoch: m.Epoch, Offset: m.Offset}
}

// ErrStop ends a subscription or a consumer without an error. The message counts as
// handled.
var ErrStop = errors.New("stop")

// GapError reports that a server skipped or repeated messages, which is a fault of the
// server.
type GapError struct {
	Want, Got domain.Offset
}

// Error returns the expected and the received offset.
func (e *GapError) Error() string {
	return fmt.Sprintf("the stream is broken: offset %d came instead of %d", e.Got, e.Want)
}

// Subscribe calls handle for each message of a stream, in order. It reconnects after a lost connection, and continues
// with the first message that was not handled. It returns:
//
//   - nil, when the context has ended or handle returned ErrStop. Before that, it commits the handled messages.
//   - the error of handle.
//   - an *api.Problem, if it cannot continue. The problem's Resume, if not nil, is a position from which a new subscription can continue.
//
// Once the context has ended, no further message is taken for a handler.
//
// What handle publishes with its context gets the message as its cause. See Client.Causes.
//
// After a crash, messages come again that were handled but not committed. Committed messages never come again.
func (c *Client) Subscribe(ctx context.Context, stream string, config SubscribeConfig,
	handle func(context.Context, Message) error,
) error {
	config.MaxBatch = 1
	return c.subscribe(ctx, stream, config, func(ctx context.Context, batch []Message) error {
		return handle(c.handlerContext(ctx, batch[0].MessageID), batch[0])
	})
}

// SubscribeBatches does the same as Subscribe, but handle gets all available messages at
// once. With Concurrency greater than 1, each batch has one message.
func (c *Client) SubscribeBatches(ctx context.Context, stream string, config SubscribeConfig,
	handle func(context.Context, []Message) error,
) error {
	return c.subscribe(ctx, stream, config, handle)
}

func (c *Client) subscribe(ctx context.Context, stream string, config SubscribeConfig, handle batchHandler) error {
	if config.ReportFailures && (config.Point == "" || config.NoCommit || config.Concurrency > 1) {
		return errReportFailuresConfig
	}
	s := newSubscription(c, stream, config.withDefaults(), handle)
	// Handlers may continue for a while after ctx has ended.
	working, cancel := context.WithCancelCause(WithCauses(context.WithoutCancel(ctx)))
	defer cancel(nil)
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	s.stopSignal = stopSignal{callerDone: ctx.Done(), stopping: running.Done()}
	if config.ReportFailures {
		s.handle = failureReporter{subscription: s, handle: handle, revoked: map[assignment]bool{}}.handleBatch
	}
	workers := s.startHandlers(working, stop)
	ended := context.AfterFunc(running, func() {
		s.close()
		_ = supervise.Sleep(working, s.config.Grace)
		cancel(context.Cause(running))
	})
	defer ended()

	err := c.keepConnected(running, reconnectSpec{
		nextRequest: s.connectRequest, failFast: s.config.FailFast, idleTimeout: s.config.Silence, onDisconnect: s.config.OnLost, logger: s.log,
		prepare:    s.awaitRoom,
		runSession: func(sock *socket) (bool, error) { return s.runSession(running, sock) },
	})
	if err != nil {
		// Cancel the running handlers, because another subscriber may already be processing their messages.
		cancel(err)
	}
	stop(nil)
	s.close()
	workers.Wait()
	if failure := s.handlerError(); failure != nil {
		return failure
	}
	return err
}

// awaitRoom waits while the buffer is crowded, unless the subscription has a point. Without one, the next connection begins
// after the received messages, and would add another window to them.
func (s *subscription) awaitRoom(ctx context.Context) {
	for s.config.Point == "" {
		s.mu.Lock()
		crowded := s.isBufferCrowded()
		s.acksAtOnce = true // makes the handlers signal wakeWriter
		s.mu.Unlock()
		if !crowded {
			return
		}
		select {
		case <-s.wakeWriter:
		case <-ctx.Done():
			return
		}
	}
}

// isBufferCrowded reports whether the buffer holds more than half a window. A few messages behind a slow handler must not
// keep the other handlers from getting new ones. The caller holds mu.
func (s *subscription) isBufferCrowded() bool {
	count, bytes := 0, 0
	for i := range s.entries {
		if m := s.entries[i].message; m != nil {
			count++
			bytes += len(m.Bytes()) + len(m.Headers)
		}
	}
	return count > s.config.Concurrency && (count > s.config.Window/2 || bytes > s.config.WindowBytes/2)
}

// connectRequest returns the request for the next connection. It continues after the received
// messages.
func (s *subscription) connectRequest() request {
	query := url.Values{}
	s.mu.Lock()
	defer s.mu.Unlock()
	setIfNotEmpty(query, "from", s.config.From)
	setIfNotZero(query, "epoch", int64(s.config.Epoch))
	if s.epoch != 0 {
		setIfNotZero(query, "epoch", int64(s.epoch))
		query.Set("from", s.nextReceiveOffset.String()) // resume offset; with a point, used only to detect messages lost in a restore
	}
	setIfNotEmpty(query, "log", string(s.logID)) // a broker of another log refuses to resume
	setIfNotEmpty(query, "point", s.config.Point)
	setIfNotZero(query, "partitions", int64(s.config.Partitions))
	setIfNotEmpty(query, "member", s.memberName)
	setIfNotEmpty(query, "key", s.config.Key)
	if s.readerID.Subscription != 0 {
		query.Set("reader", s.readerID.String())
	}
	if s.config.Point != "" {
		query.Set("handover", "true")
		query.Set("from", cmp.Or(query.Get("from"), "earliest")) // spelled out, so that no broker of any release skips the past
	}
	setIfNotZero(query, "window", int64(s.config.Window))
	setIfNotZero(query, "windowBytes", int64(s.config.WindowBytes))
	return request{method: http.MethodGet, path: []string{"v1", "streams", s.stream, "subscribe"}, query: query}
}
