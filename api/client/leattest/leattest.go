// Package leattest tests an application on a real broker. Each test gets an empty one, so tests may run in parallel.
//
//	broker := leattest.New(t, "shop.yml")
//	broker.Publish("orders", "ann", Order{Total: 30})
//	broker.Drain("billing", bill)
//	broker.AssertPublished("mails", Mail{To: "ann"})
//
// The brokers come from leat sandbox. The package starts it once for each test binary, from LEAT_PROGRAM or the PATH, unless
// LEAT_SANDBOX_URL names a running one. It links none of the server's dependencies. See docs/guides/testing.md.
//
// A method that fails ends the test, so call it from the test's goroutine.
package leattest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// Broker is the broker of one test.
type Broker struct {
	// Client is connected to the broker. Its URL method has the address for other clients.
	Client *client.Client
	// DatabaseURL leads to the broker's database, where the application may create its tables.
	DatabaseURL string
	// Timeout bounds Drain, Wait and the stop of each worker. Default: 30 s.
	Timeout time.Duration

	t              testing.TB
	controlURL     string
	urlFile        string          // holds the application URL
	hasSkippedTime atomic.Bool     // the test has skipped time
	workerCtx      context.Context //nolint:containedctx // it lasts as long as the test, or until a worker fails
	cancelWorkers  context.CancelCauseFunc
}

// New returns an empty broker, which is deleted at the end of the test. It applies the configuration file, unless the name is
// "", but leaves out its users, mirrors and relays.
func New(t testing.TB, configurationFile string) *Broker {
	t.Helper()
	b := &Broker{t: t, Timeout: 30 * time.Second}
	b.workerCtx, b.cancelWorkers = context.WithCancelCause(t.Context())
	var configuration []byte
	if configurationFile != "" {
		var err error
		configuration, err = os.ReadFile(configurationFile)
		b.failOnError(err)
	}
	// Detach from the test's context, which is cancelled before the cleanups run. They may still need the broker.
	ctx, end := context.WithCancel(context.WithoutCancel(t.Context()))
	t.Cleanup(end)
	l, err := requestBroker(ctx, configuration)
	b.failOnError(err)
	b.DatabaseURL = l.DatabaseURL
	b.controlURL = l.ControlURL
	b.urlFile = l.ApplicationURLFile
	b.Client, err = client.New(l.URL, client.Options{Client: "test"})
	b.failOnError(err)
	t.Cleanup(b.Client.Close)
	return b
}

// ApplicationURL returns a URL of the same database as DatabaseURL, with a port and a password instead of a Unix socket.
// Every driver and ORM parses that form.
func (b *Broker) ApplicationURL() string {
	b.t.Helper()
	text, err := os.ReadFile(b.urlFile)
	b.failOnError(err)
	return string(text)
}

// Publish publishes a payload, as client.Encode encodes it.
func (b *Broker) Publish(channel, routingKey string, payload any) domain.MessageID {
	b.t.Helper()
	m := encodeMessage(b.t, payload)
	m.RoutingKey = routingKey
	published, err := b.Client.Publish(b.t.Context(), channel, m)
	b.failOnError(err)
	return published.MessageID
}

// RunSchedule publishes the message of a schedule now.
func (b *Broker) RunSchedule(name string) domain.MessageID {
	b.t.Helper()
	published, err := b.Client.RunSchedule(b.t.Context(), name)
	b.failOnError(err)
	return published.MessageID
}

// Drain consumes a queue with a handler until only dead letters and deliberately delayed messages are left. A message that
// fails is retried without its backoff. Drain returns how often it has called the handler.
func (b *Broker) Drain(queue string, handle func(context.Context, api.Delivery) error) int {
	b.t.Helper()
	var calls atomic.Int64
	var config client.ConsumeConfig
	if b.hasSkippedTime.Load() { // messages that were due days apart must not be in flight together, or one could not cancel the next
		config.Prefetch = 1
	}
	b.runWorkerUntil("drain", controlRequest{Channel: queue}, func(ctx context.Context) error {
		return b.Client.Consume(ctx, queue, config, func(ctx context.Context, d api.Delivery) error {
			calls.Add(1)
			return handle(ctx, d)
		})
	})
	return int(calls.Load())
}

// DrainStream subscribes to a stream with a handler until the replication point has caught up. A new point starts at the
// earliest message. An error of the handler fails the test. DrainStream returns how often it has called the handler.
func (b *Broker) DrainStream(stream, point string, handle func(context.Context, client.Message) error) int {
	b.t.Helper()
	var calls atomic.Int64
	b.DrainPoint(stream, point, func(ctx context.Context) error {
		return b.Client.Subscribe(ctx, stream, client.SubscribeConfig{Point: point}, func(ctx context.Context, m client.Message) error {
			calls.Add(1)
			return handle(ctx, m)
		})
	})
	return int(calls.Load())
}

// DrainPoint runs a worker that reads with a replication point, such as projection.Run, until the point has caught up. It
// shortens the point's backoff meanwhile. The test fails if the worker returns an error or the point stops.
func (b *Broker) DrainPoint(stream, point string, worker func(ctx context.Context) error) {
	b.t.Helper()
	b.runWorkerUntil("drain-point", controlRequest{Channel: stream, Point: point}, worker)
}

// runWorkerUntil runs a worker until an action of the sandbox returns.
func (b *Broker) runWorkerUntil(action string, c controlRequest, worker func(ctx context.Context) error) {
	b.t.Helper()
	ctx, stop := context.WithCancel(b.t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() {
		var err error
		defer func() { ended <- err }()
		defer stop() // the handler may end the worker with client.ErrStop
		if err = worker(ctx); errors.Is(err, ctx.Err()) {
			err = nil
		}
	}()
	_, err := b.callControl(ctx, action, c)
	if ctx.Err() != nil {
		err = nil
	}
	stop()
	b.failOnError(cmp.Or(<-ended, err))
}

// Go runs a worker in the background. Its context ends with the test, which fails if the worker returns an error.
func (b *Broker) Go(worker func(ctx context.Context) error) {
	ctx := b.t.Context()
	ended := make(chan struct{})
	var failure error
	go func() {
		defer close(ended)
		if err := worker(ctx); !errors.Is(err, ctx.Err()) {
			failure = err
			b.cancelWorkers(fmt.Errorf("a worker failed: %w", err))
		}
	}()
	b.t.Cleanup(func() {
		select {
		case <-ended:
			if failure != nil {
				b.t.Errorf("leattest: a worker failed: %v", failure)
			}
		case <-time.After(b.Timeout):
			b.t.Errorf("leattest: a worker does not stop: it has to end with the context that Go gives it")
		}
	})
}

// Wait returns when the workers have finished everything that a message has set off, and skips backoffs meanwhile. A dead
// letter or a stopped replication point in the flow fails the test at once, and so does a worker that has returned an error.
func (b *Broker) Wait(id domain.MessageID) {
	b.t.Helper()
	_, err := b.callControl(b.workerCtx, "wait", controlRequest{MessageID: id})
	if err != nil {
		b.failOnError(cmp.Or(context.Cause(b.workerCtx), err))
	}
}

// SkipDelays makes the delayed messages of all queues due, and returns their number. They are delivered in the order of their
// due times. It also ends the cool-down of each open circuit, so the next Drain or Wait includes its probe.
func (b *Broker) SkipDelays() int {
	b.t.Helper()
	b.hasSkippedTime.Store(true)
	return b.mustCallControl("skip-delays", controlRequest{}).Skipped
}

// SkipDelaysBy lets some time pass for the delayed messages and open circuits of all queues. It returns how many messages have
// become due, as with SkipDelays. The others are due that much sooner.
func (b *Broker) SkipDelaysBy(by time.Duration) int {
	b.t.Helper()
	b.hasSkippedTime.Store(true)
	return b.mustCallControl("skip-time", controlRequest{By: api.Duration(by)}).Skipped
}

// Published returns the messages that a channel has received, in order and with their current states. They include copies
// from links, and messages that have been consumed.
func (b *Broker) Published(channel string) []api.StoredMessage {
	b.t.Helper()
	return b.mustCallControl("published", controlRequest{Channel: channel}).Messages
}

// Expected takes the place of a payload in AssertPublished, to check more of a message. Zero fields other than Payload are not
// checked.
type Expected struct {
	Payload any
	Key     string
	Headers map[string]any // the message may have more
	Delay   *time.Duration // that the message was published with
}

// AssertPublished fails the test unless a channel has received exactly these payloads, in this order. A JSON object may have
// more fields than the expected one. Without payloads, it asserts that the channel has received nothing. See also Expected.
func (b *Broker) AssertPublished(channel string, payloads ...any) {
	b.t.Helper()
	b.assertPayloads("assert", controlRequest{Channel: channel}, payloads)
}

// AssertUncancelled is AssertPublished without the messages that were cancelled or replaced.
func (b *Broker) AssertUncancelled(channel string, payloads ...any) {
	b.t.Helper()
	b.assertPayloads("assert-messages", controlRequest{Channel: channel, WithoutCancelled: true}, payloads)
}

func (b *Broker) assertPayloads(action string, c controlRequest, payloads []any) {
	b.t.Helper()
	for _, payload := range payloads {
		e := Expected{Payload: payload}
		if given, ok := payload.(Expected); ok {
			e = given
			action = "assert-messages"
		}
		m := encodeMessage(b.t, e.Payload)
		c.Expected = append(c.Expected, expectation{m.Payload, m.PayloadBase64, e.Key, e.Headers, (*api.Duration)(e.Delay)})
	}
	b.mustCallControl(action, c)
}

// Delivery returns a message of a queue with this payload, for calling a handler without a broker.
func Delivery(t testing.TB, payload any) api.Delivery {
	t.Helper()
	id := nextMessageID()
	now := time.Now()
	return api.Delivery{
		MessageID: id, OriginMessageID: id, Content: encodeContent(t, payload), Attempt: 1, PublishedAt: now, LeaseUntil: now.Add(time.Hour),
	}
}

// StreamMessage returns a message of a stream with this payload, for calling a handler without a broker.
func StreamMessage(t testing.TB, payload any) client.Message {
	t.Helper()
	id := nextMessageID()
	return client.Message{StreamMessage: api.StreamMessage{MessageID: id, OriginMessageID: id, Content: encodeContent(t, payload), PublishedAt: time.Now()}}
}

// lastMessageID is the counter that gives each fake message a unique id. A handler that deduplicates with an inbox would treat
// a repeated id as a redelivery.
var lastMessageID atomic.Int64

func nextMessageID() domain.MessageID { return domain.MessageID(lastMessageID.Add(1)) }

func encodeContent(t testing.TB, payload any) api.Content {
	t.Helper()
	m := encodeMessage(t, payload)
	if m.PayloadBase64 != nil {
		return api.NewContent(m.PayloadBase64, "application/octet-stream", nil)
	}
	return api.NewContent(m.Payload, api.ContentJSON, nil)
}

func encodeMessage(t testing.TB, payload any) api.Message {
	t.Helper()
	m, err := client.Encode(payload, "")
	if err != nil {
		t.Fatalf("leattest: %v", err)
	}
	return m
}

// The JSON request and response bodies of the control API of leat sandbox, the process that runs
// the test brokers.
type (
	controlRequest struct {
		Channel   string           `json:"channel"`
		Point     string           `json:"point"`
		MessageID domain.MessageID `json:"messageId,omitzero"`
		Timeout   float64          `json:"timeout"`
		By        api.Duration     `json:"by"`
		Expected  []expectation    `json:"expected"`

		WithoutCancelled bool `json:"withoutCancelled"`
	}
	expectation struct {
		Payload       json.RawMessage `json:"payload,omitzero"`
		PayloadBase64 []byte          `json:"payloadBase64,omitzero"`
		Key           string          `json:"key,omitempty"`
		Headers       map[string]any  `json:"headers,omitempty"`
		Delay         *api.Duration   `json:"delay,omitempty"`
	}
	controlResponse struct {
		Skipped  int
		Messages []api.StoredMessage
	}
)

func (b *Broker) mustCallControl(action string, c controlRequest) controlResponse {
	b.t.Helper()
	r, err := b.callControl(b.t.Context(), action, c)
	b.failOnError(err)
	return r
}

func (b *Broker) callControl(ctx context.Context, action string, c controlRequest) (r controlResponse, err error) {
	c.Timeout = b.Timeout.Seconds()
	data, err := api.Marshal(c)
	if err != nil {
		return r, err
	}
	body, err := post(ctx, b.controlURL+"/"+action, data)
	if err != nil {
		return r, err
	}
	defer body.Close()
	err = json.NewDecoder(body).Decode(&r)
	return r, err
}

func (b *Broker) failOnError(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatalf("leattest: %v", err)
	}
}
