package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/sync/semaphore"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// PublisherConfig configures a publisher. The zero value is valid.
type PublisherConfig struct {
	// BatchMessages is the maximum number of messages per request, at most 10,000. Default: 1,000.
	BatchMessages int
	// BatchBytes limits the size of the payloads and headers in a request. A larger message gets its own request.
	// Default: 1 MiB.
	BatchBytes int
	// Flights is the maximum number of concurrent requests. The first request starts immediately, and each further one
	// needs a full batch. Default: 4.
	Flights int
	// PendingBytes limits the memory of unconfirmed messages. Publish blocks until there is room. Default: 64 MiB.
	PendingBytes int
	// RetryFor is how long the publisher retries a failed message, if retrying is safe. A negative value disables
	// retries. Keep it below the channel's dedupWindow, after which a retry may store a message again. Default: 1 min.
	RetryFor time.Duration
	// NoDedupIDs stops the publisher from giving a dedup ID to each message that has none. That saves the server CPU time,
	// but a lost response then is an *UnansweredError. Default: false.
	NoDedupIDs bool
}

func (c PublisherConfig) withDefaults() PublisherConfig {
	d := PublisherConfig{BatchMessages: 1000, BatchBytes: 1 << 20, Flights: 4, PendingBytes: 64 << 20, RetryFor: time.Minute}
	c.BatchMessages = min(positiveOr(c.BatchMessages, d.BatchMessages), 10_000)
	c.BatchBytes = positiveOr(c.BatchBytes, d.BatchBytes)
	c.Flights = positiveOr(c.Flights, d.Flights)
	c.PendingBytes = positiveOr(c.PendingBytes, d.PendingBytes)
	if c.RetryFor == 0 {
		c.RetryFor = d.RetryFor
	}
	c.NoDedupIDs = c.NoDedupIDs || c.RetryFor < 0 // only a retry needs them
	return c
}

// generatedIDPrefix marks a dedup ID that serves only the retries of one call, so that the broker forgets it after the
// channel's dedupWindow. It keeps other IDs for their cause, or for their key in a versioned stream.
const generatedIDPrefix = "leat:"

func newDedupID() string { return generatedIDPrefix + rand.Text() }

// identify gives a message without a dedup ID a new one.
func (c PublisherConfig) identify(m *api.Message) {
	if m.DedupID == "" && !c.NoDedupIDs {
		m.DedupID = newDedupID()
	}
}

// positiveOr returns value, or fallback if value is not positive.
func positiveOr[T int | time.Duration](value, fallback T) T {
	if value > 0 {
		return value
	}
	return fallback
}

// ErrClosed is the error after Close. The publisher has not sent the message.
var ErrClosed = errors.New("the publisher is closed")

// UnansweredError reports that the client sent a message, but does not know whether the
// server stored it. A caller can safely publish the message again if it has set its DedupID.
type UnansweredError struct {
	Err error // why there is no response
}

// Error returns the text of the error.
func (e *UnansweredError) Error() string {
	return fmt.Sprintf("publish: it is not known whether the message was stored: %v", e.Err)
}

// Unwrap returns the reason for the missing response.
func (e *UnansweredError) Unwrap() error { return e.Err }

// Publisher batches the messages of many callers into few requests. New messages accumulate while a request is in
// flight, and the next request contains all of them. So a single message has no delay, and batches grow with the load.
//
// The messages of a routing key are stored in the order of the calls. A key that waits for a full queue or an open
// transaction does not block other keys.
type Publisher struct {
	client            *Client
	channel           string
	config            PublisherConfig
	pendingBytesLimit *semaphore.Weighted                                         // enforces PendingBytes
	startSender       func()                                                      // starts a goroutine that sends batches
	cancelRequests    context.CancelFunc                                          // cancels all requests
	withCancelOnStop  func(context.Context) (context.Context, context.CancelFunc) // derives a context that is also cancelled when the publisher stops
	requestsDone      sync.WaitGroup

	mu             sync.Mutex
	queue          []*pendingPublish
	queuedBytes    int // total size of the queued messages
	runningSenders int
	closed         bool
	inFlightByKey  map[string]*inFlightBatch // the in-flight batch of each routing key
	pausedKeys     map[string]bool           // routing keys that are backing off before a retry
	keyBackoff     time.Duration             // current backoff of the paused keys; reset when one makes progress
}

// pendingPublish is a message that has no result yet.
type pendingPublish struct {
	message       api.Message
	reservedBytes int64     // bytes counted against PendingBytes
	retryDeadline time.Time // retry deadline
	ordered       bool      // must not be in flight concurrently with another request for its key

	// The publisher's mu protects these fields until done is closed.
	state          publishState
	maybeStored    bool // an earlier attempt may have stored the message
	causedKeyPause bool // this message caused its routing key to back off
	done           chan struct{}
	result         api.Published
	err            error
}

type publishState int

const (
	publishQueued    publishState = iota // queued, or waiting for a retry
	publishInFlight                      // part of an in-flight request
	publishCancelled                     // cancelled by its caller
)

// NewPublisher returns a publisher for one channel. Its owner must call Close.
func NewPublisher(c *Client, channel string, config PublisherConfig) *Publisher {
	config = config.withDefaults()
	p := &Publisher{client: c, channel: channel, config: config, pendingBytesLimit: semaphore.NewWeighted(int64(config.PendingBytes))}
	p.inFlightByKey = map[string]*inFlightBatch{}
	p.pausedKeys = map[string]bool{}
	ctx, stop := context.WithCancel(context.Background())
	p.cancelRequests = stop
	p.startSender = func() { p.requestsDone.Go(func() { p.sendBatches(ctx) }) }
	p.withCancelOnStop = func(of context.Context) (context.Context, context.CancelFunc) {
		of, cancel := context.WithCancel(of)
		unhook := context.AfterFunc(ctx, cancel)
		return of, func() {
			unhook()
			cancel()
		}
	}
	return p
}

// Publish stores one message, and returns when the server has stored it. An *api.Problem means that the server rejected
// it. Publish retries temporary errors for up to RetryFor. A message without a DedupID gets one, so Publish also retries
// after a lost response. If the earlier attempt has stored the message, the result is that one's, marked as Duplicate. A
// response counts as lost once its request has made no progress for 45 s. If the outcome stays unknown, the error is an
// *UnansweredError.
//
// If the context ends before the message was sent, the publisher does not send it. If the context ends later, the error
// is an *UnansweredError. Either way, the caller may reuse the message's slices once Publish has returned.
func (p *Publisher) Publish(ctx context.Context, m api.Message) (api.Published, error) {
	// Concurrent blocking calls have no defined order, so messages without a key may be sent in parallel.
	mine, err := p.submit(ctx, m, m.RoutingKey != "")
	if err != nil {
		return api.Published{}, err
	}
	return p.await(ctx, mine)
}

// PublishAsync is like Publish, but returns as soon as the message is queued in order. wait returns the result.
// Cancelling ctx withdraws the message only if wait is called. The publisher keeps a copy of the message, so the caller
// may reuse its slices at once.
func (p *Publisher) PublishAsync(ctx context.Context, m api.Message) (wait func() (api.Published, error)) {
	mine, err := p.submit(ctx, m, true)
	if err != nil {
		return func() (api.Published, error) { return api.Published{}, err }
	}
	return sync.OnceValues(func() (api.Published, error) { return p.await(ctx, mine) })
}

func (p *Publisher) submit(ctx context.Context, m api.Message, ordered bool) (*pendingPublish, error) {
	if err := validateMessage(&m); err != nil {
		return nil, err
	}
	handled.Cause(ctx, &m, p.client.Causes(ctx))
	p.client.AddTrace(ctx, &m)
	p.config.identify(&m)
	mine := &pendingPublish{ordered: ordered, done: make(chan struct{}), retryDeadline: time.Now().Add(p.config.RetryFor)}
	mine.reservedBytes = min(int64(sizeOf(&m)+messageOverheadBytes), int64(p.config.PendingBytes))
	if err := p.pendingBytesLimit.Acquire(ctx, mine.reservedBytes); err != nil {
		return nil, fmt.Errorf("publish: nothing was sent: %w", err)
	}
	mine.message = cloneMessage(m)
	return mine, p.enqueue(mine)
}

// cloneMessage returns a message that shares no memory with m.
func cloneMessage(m api.Message) api.Message {
	m.Payload = bytes.Clone(m.Payload)
	m.PayloadBase64 = bytes.Clone(m.PayloadBase64)
	m.Headers = bytes.Clone(m.Headers)
	m.CausedBy = slices.Clone(m.CausedBy)
	m.DeliverAt = clonePointer(m.DeliverAt)
	m.ExpiresAt = clonePointer(m.ExpiresAt)
	m.ExpectedVersion = clonePointer(m.ExpectedVersion)
	return m
}

func clonePointer[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

func (p *Publisher) await(ctx context.Context, mine *pendingPublish) (api.Published, error) {
	select {
	case <-mine.done:
	case <-ctx.Done():
		p.cancelPublish(ctx, mine)
	}
	return mine.result, mine.err
}

// messageOverheadBytes is the approximate memory of a message without its content.
const messageOverheadBytes = 512

func sizeOf(m *api.Message) int {
	return len(m.Payload) + len(m.PayloadBase64) + len(m.Headers) + len(m.RoutingKey) + len(m.DedupID)
}

// validateMessage refuses a message that would make the whole request invalid, or that the server
// would read as a different message.
func validateMessage(m *api.Message) error {
	var bad string
	switch {
	case m.Payload != nil && !wire.Valid(m.Payload):
		bad = "payload is not JSON; other bytes go in payloadBase64"
	case len(m.Headers) > 0 && !wire.Valid(m.Headers):
		bad = "headers are not JSON"
	case !utf8.ValidString(m.RoutingKey):
		bad = "routingKey is not UTF-8"
	case !utf8.ValidString(m.DedupID):
		bad = "dedupId is not UTF-8"
	case !utf8.ValidString(m.ContentType):
		bad = "contentType is not UTF-8"
	default:
		return nil
	}
	return api.NewProblem(domain.InvalidField, bad)
}

func (p *Publisher) enqueue(mine *pendingPublish) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		p.pendingBytesLimit.Release(mine.reservedBytes)
		return ErrClosed
	}
	p.queue = append(p.queue, mine)
	p.queuedBytes += sizeOf(&mine.message)
	full := len(p.queue) >= p.config.BatchMessages || p.queuedBytes >= p.config.BatchBytes
	free := !p.pausedKeys[mine.message.RoutingKey] && (!mine.ordered || p.inFlightByKey[mine.message.RoutingKey] == nil)
	if free && (p.runningSenders == 0 || (full && p.runningSenders < p.config.Flights)) {
		p.runningSenders++
		p.startSender()
	}
	return nil
}

// cancelPublish stops waiting for a message's result after its caller's context has ended.
func (p *Publisher) cancelPublish(ctx context.Context, mine *pendingPublish) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if mine.isDone() {
		return // the result arrived just as the caller's context ended
	}
	if i := slices.Index(p.queue, mine); i >= 0 {
		p.queue = slices.Delete(p.queue, i, i+1)
		p.queuedBytes -= sizeOf(&mine.message)
	}
	if mine.state == publishInFlight || mine.maybeStored {
		mine.err = &UnansweredError{ctx.Err()}
	} else {
		mine.err = fmt.Errorf("publish: nothing was sent: %w", ctx.Err())
	}
	if mine.state == publishQueued {
		p.pendingBytesLimit.Release(mine.reservedBytes)
	}
	mine.state = publishCancelled
}

func (m *pendingPublish) isDone() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// complete gives the result to the caller. The caller holds the publisher's mu.
func (p *Publisher) complete(m *pendingPublish, result api.Published, err error) {
	p.pendingBytesLimit.Release(m.reservedBytes)
	if m.causedKeyPause {
		p.keyBackoff = 0
	}
	if m.state == publishCancelled {
		return
	}
	m.result = result
	m.err = err
	close(m.done)
}

// Close sends the remaining messages, and returns when all callers have their results. If
// ctx ends before, Close gives up, and the callers get errors.
func (p *Publisher) Close(ctx context.Context) error {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	landed := make(chan struct{})
	go func() {
		p.requestsDone.Wait()
		close(landed)
	}()
	select {
	case <-landed:
		p.cancelRequests()
		return nil
	case <-ctx.Done():
		p.cancelRequests()
		<-landed
		return fmt.Errorf("close publisher: %w", ctx.Err())
	}
}
