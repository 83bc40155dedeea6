package bench

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// IdleTimeout is the time without a message after which the other messages count as lost.
const IdleTimeout = 10 * time.Second

const (
	benchPrefix          = "leat-bench-"          // name prefix of benchmark channels
	benchMinBacklogLimit = 1000                   // publishers may always be at least this many messages ahead of consumers
	benchErrorBackoff    = 100 * time.Millisecond // backoff after an error
	benchAckingPollWait  = 10 * time.Millisecond  // timeout of a poll that also acks; short, as its acks count only once it returns
	benchDeleteTimeout   = 30 * time.Second       // timeout for deleting the channel
)

// Run is one benchmark run.
type Run struct {
	Config
	Broker             *client.Client
	Channel            string
	Began              time.Time
	nextMessageNumber  atomic.Int64  // number of the next message
	backlogSlots       chan struct{} // semaphore that limits the unconsumed messages; nil: no limit
	PublishCounter     *Counter
	ConsumeCounter     *Counter
	expectedDeliveries int64 // number of deliveries to wait for

	// The comparison benchmark (make compare) replaces these functions, to put the same load on other protocols and
	// servers.
	Send        PublishFunc
	RunConsumer func(ctx context.Context, connected func())

	// ShowProgress may call look until its result is called.
	ShowProgress func(ctx context.Context, what string, look func(context.Context) (done, total int64, err error)) (done func())
}

// PublishFunc publishes messages, and returns when they are stored.
type PublishFunc func(ctx context.Context, messages []api.Message) error

// NewRun prepares a run that uses the Go client.
func NewRun(config Config, broker *client.Client) *Run {
	l := &Run{
		Config: config, Broker: broker, Channel: benchPrefix + strings.ToLower(rand.Text()),
		PublishCounter: newBenchCounter("publish", "publish to response"), ConsumeCounter: newBenchCounter("consume", "publish to delivery"),
		ShowProgress: func(context.Context, string, func(context.Context) (int64, int64, error)) func() { return func() {} },
	}
	switch {
	case config.Subcommand == Consume && config.PushConsumers:
		l.ConsumeCounter.latencyLabel = "" // report no latency: it is measured from the poll, and push consumers do not poll
	case config.Subcommand == Consume:
		l.ConsumeCounter.latencyLabel = "poll to ack"
	}
	l.Send = l.PublishBatch
	l.RunConsumer = l.consumePolled
	switch {
	case config.Subcommand == Stream:
		l.RunConsumer = l.subscribe
	case config.PushConsumers:
		l.RunConsumer = l.consumePushed
	}
	if config.Subcommand == Both || config.Subcommand == Latency {
		l.backlogSlots = make(chan struct{}, max(benchMinBacklogLimit, 2*config.Workers*config.BatchSize))
	}
	return l
}

// Measure declares a channel, puts the load on it, and deletes the channel in any case. An
// interruption only ends the measurement.
func (l *Run) Measure(ctx context.Context) (err error) {
	kind := spec.Queue
	if l.Subcommand == Stream {
		kind = spec.Stream
	}
	// Delete the channel even if its declaration failed: it may exist if only the response was lost.
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), benchDeleteTimeout)
		defer cancel()
		deleted := l.Broker.DeleteChannel(ctx, l.Channel, true)
		if p, ok := errors.AsType[*api.Problem](deleted); deleted != nil && (!ok || p.Code != domain.ChannelNotFound) {
			err = errors.Join(err, fmt.Errorf("delete channel %s: %w", l.Channel, deleted))
		}
	}()
	if _, err := l.Broker.DeclareChannel(ctx, l.Channel, api.ChannelSpec{Kind: kind}); err != nil {
		return err
	}
	if l.Subcommand == Consume {
		if err := l.FillBacklog(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		return l.Drain(ctx)
	}
	return l.MeasureThroughput(ctx)
}

// FillBacklog publishes the backlog that the benchmark's consumers will then drain.
func (l *Run) FillBacklog(ctx context.Context) error {
	filling := NewRun(l.Config, l.Broker)
	filling.Send = l.Send
	filling.ShowProgress = l.ShowProgress
	filling.Duration = 0
	filling.BatchSize = min(MaxBatch, MaxRequestBytes/l.PayloadSize)
	filling.publishAll(ctx)
	l.expectedDeliveries = filling.PublishCounter.Count()
	return filling.FailedRequestsError()
}

// Drain measures consumers that empty a filled queue.
func (l *Run) Drain(ctx context.Context) error {
	if l.Duration > 0 {
		limited, cancel := context.WithTimeout(ctx, l.Duration)
		defer cancel()
		ctx = limited
	}
	l.Began = time.Now()
	defer l.ShowProgress(ctx, "consume", l.progress(l.ConsumeCounter))()
	stop := l.startConsumers(ctx)
	l.awaitDeliveries(ctx)
	stop()
	return nil
}

// MeasureThroughput measures publishers. If the load has consumers, it measures them at the same time.
func (l *Run) MeasureThroughput(ctx context.Context) error {
	if l.Subcommand == Publish {
		l.publishAll(ctx)
		return nil
	}
	stop := l.startConsumers(ctx)
	defer stop()
	l.publishAll(ctx)
	l.expectedDeliveries = l.PublishCounter.Count() * int64(max(1, l.Subscribers))
	l.awaitDeliveries(ctx)
	return nil
}

// publishAll publishes with all workers until the count or the duration is reached.
func (l *Run) publishAll(ctx context.Context) {
	until, cancel := context.WithCancel(ctx)
	if l.Duration > 0 {
		until, cancel = context.WithTimeout(ctx, l.Duration)
	}
	defer cancel()
	l.Began = time.Now()
	defer l.ShowProgress(until, "publish", l.progress(l.PublishCounter))()
	var publishers sync.WaitGroup
	for range l.Workers {
		publishers.Go(func() { l.publishLoop(ctx, until) })
	}
	publishers.Wait()
}

// publishLoop runs one publisher's loop. It stops when the second context ends, but lets a request in progress finish.
func (l *Run) publishLoop(ctx, until context.Context) {
	for {
		n := l.BatchSize
		first := int(l.nextMessageNumber.Add(int64(n))) - n
		if l.MessageCount > 0 {
			n = min(n, l.MessageCount-first)
		}
		due := time.Now()
		if l.Rate > 0 {
			due = l.Began.Add(time.Duration(float64(first) / float64(l.Rate) * float64(time.Second)))
		}
		if n <= 0 || !sleep(until, time.Until(due)) || !l.reserveBacklog(until, n) {
			return
		}
		if l.Rate == 0 {
			due = time.Now()
		}
		messages := make([]api.Message, n)
		payload := Payload(due, l.PayloadSize)
		for i := range messages {
			if !l.PayloadOnly {
				messages[i] = TypicalMessage()
			}
			messages[i].Payload = payload
			if l.KeyCount > 0 {
				messages[i].RoutingKey = strconv.Itoa((first + i) % l.KeyCount)
			}
		}
		if err := l.Send(ctx, messages); err != nil {
			l.ReleaseBacklog(n)
			if l.PublishCounter.RecordFailure(ctx, err) {
				return
			}
			continue
		}
		l.PublishCounter.RecordSuccess(n, time.Since(due))
	}
}

// PublishBatch is the default of Send.
func (l *Run) PublishBatch(ctx context.Context, messages []api.Message) error {
	_, err := l.Broker.PublishBatch(ctx, l.Channel, client.Batch{Messages: messages})
	return err
}

// Payload makes a JSON string that begins with the time of the publish.
func Payload(at time.Time, size int) []byte {
	payload := strconv.AppendInt([]byte{'"'}, at.UnixNano(), 10)
	payload = append(payload, ' ')
	payload = append(payload, bytes.Repeat([]byte{'x'}, size-len(payload)-1)...)
	return append(payload, '"')
}

// MessageAge returns the time since a message was published.
func MessageAge(c api.Content) time.Duration {
	text, _, _ := bytes.Cut(c.Bytes()[1:], []byte{' '})
	at, _ := strconv.ParseInt(string(text), 10, 64) // cannot fail: Payload wrote this timestamp
	return time.Since(time.Unix(0, at))
}

// reserveBacklog waits until n more messages may be published. It gives up if no message is
// consumed for a long time.
func (l *Run) reserveBacklog(ctx context.Context, n int) bool {
	for range n {
		if l.backlogSlots == nil {
			break
		}
		select {
		case l.backlogSlots <- struct{}{}:
			continue
		default:
		}
		select {
		case l.backlogSlots <- struct{}{}:
		case <-time.After(IdleTimeout):
			return false
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}

// ReleaseBacklog frees n slots in the limit on how far publishers may run ahead of consumers. It never blocks, because
// redeliveries can free more slots than were taken.
func (l *Run) ReleaseBacklog(n int) {
	for range n {
		select {
		case <-l.backlogSlots:
		default:
		}
	}
}

// startConsumers starts all consumers, and returns when they are connected. stop ends them.
func (l *Run) startConsumers(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	n := l.Workers
	if l.Subcommand == Stream {
		n = l.Subscribers
	}
	var running, connecting sync.WaitGroup
	for range n {
		connecting.Add(1)
		connected := sync.OnceFunc(connecting.Done)
		running.Go(func() {
			defer connected()
			l.RunConsumer(ctx, connected)
		})
	}
	connecting.Wait()
	return func() {
		cancel()
		running.Wait()
	}
}

// consumePolled is a consumer whose polls carry the acks of the previous ones.
func (l *Run) consumePolled(ctx context.Context, connected func()) {
	connected()
	var (
		receipts []string
		ages     []time.Duration
		polled   time.Time
	)
	for {
		began := time.Now()
		request := api.PollRequest{Max: l.BatchSize, Wait: api.Duration(time.Second), Ack: receipts}
		if len(receipts) > 0 {
			request.Wait = api.Duration(benchAckingPollWait)
		}
		result, err := l.Broker.AckAndPoll(ctx, l.Channel, request)
		acked := 0 // excludes receipts whose lease was lost, since those messages are redelivered
		if result.Acked != nil {
			acked = len(receipts) - len(result.Acked.Failed)
			receipts = nil
			if l.Subcommand == Consume {
				ages = []time.Duration{time.Since(polled)}
			}
		}
		l.ReleaseBacklog(acked)
		if err == nil || acked > 0 {
			l.ConsumeCounter.RecordSuccess(acked, ages...)
		}
		if err != nil {
			if l.ConsumeCounter.RecordFailure(ctx, err) {
				return
			}
			continue
		}
		ages = nil
		polled = began
		for _, d := range result.Deliveries {
			ages = append(ages, MessageAge(d.Content))
			receipts = append(receipts, d.Receipt)
		}
	}
}

// consumePushed is a consumer by WebSocket.
func (l *Run) consumePushed(ctx context.Context, connected func()) {
	config := client.ConsumeConfig{OnConsuming: func(api.ConsumingFrame) { connected() }, FailFast: true, Prefetch: l.Prefetch}
	config.Logger = slog.New(slog.DiscardHandler)
	if l.BatchSize > 20 {
		config.Prefetch = l.BatchSize
	}
	l.ConsumeCounter.RecordFailure(ctx, l.Broker.Consume(ctx, l.Channel, config, func(_ context.Context, d api.Delivery) error {
		l.ReleaseBacklog(1)
		if l.Subcommand == Consume {
			l.ConsumeCounter.RecordSuccess(1)
		} else {
			l.ConsumeCounter.RecordSuccess(1, MessageAge(d.Content))
		}
		return nil
	}))
}

// subscribe is a subscriber of a stream.
func (l *Run) subscribe(ctx context.Context, connected func()) {
	config := client.SubscribeConfig{From: "earliest", OnSubscribed: func(api.SubscribedFrame) { connected() }, FailFast: true}
	if l.CommitToPoints {
		config.Point = rand.Text()
	}
	l.ConsumeCounter.RecordFailure(ctx, l.Broker.SubscribeBatches(ctx, l.Channel, config, func(_ context.Context, batch []client.Message) error {
		ages := make([]time.Duration, len(batch))
		for i := range batch {
			ages[i] = MessageAge(batch[i].Content)
		}
		l.ConsumeCounter.RecordSuccess(len(batch), ages...)
		return nil
	}))
}

// awaitDeliveries waits until all expected messages have arrived. It gives up if none arrives for a
// long time.
func (l *Run) awaitDeliveries(ctx context.Context) {
	seen, since := int64(-1), time.Now()
	for time.Since(since) < IdleTimeout {
		count := l.ConsumeCounter.Count()
		if count >= l.expectedDeliveries || !sleep(ctx, 10*time.Millisecond) {
			return
		}
		if count != seen {
			seen, since = count, time.Now()
		}
	}
	l.ConsumeCounter.RecordFailure(ctx, fmt.Errorf("%d of %d messages did not come", l.expectedDeliveries-l.ConsumeCounter.Count(), l.expectedDeliveries))
}

// sleep waits, and reports whether ctx is still valid.
func sleep(ctx context.Context, long time.Duration) bool {
	if long > 0 {
		select {
		case <-time.After(long):
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// progress returns the progress bar's callback for the publishers or the consumers.
func (l *Run) progress(s *Counter) func(context.Context) (done, total int64, err error) {
	return func(context.Context) (done, total int64, err error) {
		if l.MessageCount > 0 {
			return s.Count(), int64(l.MessageCount), nil
		}
		return time.Since(l.Began).Milliseconds(), l.Duration.Milliseconds(), nil
	}
}
