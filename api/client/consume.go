package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// ConsumeConfig configures a consumer of a queue. With the zero value, it handles one
// message at a time.
type ConsumeConfig struct {
	// Concurrency is the number of messages that handlers process at the same time. In a
	// FIFO queue, messages of the same routing key are still processed one after another.
	// Default: 1.
	Concurrency int
	// Prefetch limits the consumer's unsettled messages, 1 to 1,000. Messages that wait for a handler longer than a
	// lease go back to the queue, and the broker sends no more while 16 MiB wait.
	// Default: twice as many as the handlers can process at once, and at least 20.
	Prefetch int
	// MaxBatch is the maximum batch size of ConsumeBatches. Default: 100.
	MaxBatch int
	// FullRetryBatches makes ConsumeBatches keep all retries in full batches, for a handler whose service limits its calls. A
	// message that fails its whole batch then makes dead letters of the others too, unless the handler returns a BatchError.
	FullRetryBatches bool
	// IsolateRetries makes ConsumeBatches pass each retry to the handler alone, so that a poison message costs the others only one
	// attempt. Use it if messages have little time for retries, as with a TTL. It cannot be combined with FullRetryBatches.
	IsolateRetries bool
	// Lease is the lease time of each message. The client extends the lease while the
	// message waits or is processed. Default: the lease time of the queue.
	Lease time.Duration
	// RoutingKeys restricts the consumer to messages with these keys. An empty slice that is not nil is an error.
	// Default: all messages.
	RoutingKeys []string
	// Exclusive keeps all other consumers away from the queue. While the queue has another one, the
	// client tries again, unless FailFast is set.
	Exclusive bool
	// Single requests single active consumer mode: the consumer gets messages only after all earlier Single consumers
	// have left.
	Single bool
	// Priority decides which waiting consumers get messages first: those with the highest one.
	// Default: 0.
	Priority int
	// Consumer is the name of this consumer in the log. Default: the name of the client.
	Consumer string

	// Grace is how long running handlers may continue after the context has ended. Then the
	// client cancels their contexts. Default: 10 s.
	Grace time.Duration
	// FailFast returns an error if the first connection fails. By default, the client tries
	// again.
	FailFast bool
	// Silence is how long the server may be silent before the client makes a new
	// connection. The server sends a heartbeat every 15 to 20 s. Default: 45 s.
	Silence time.Duration

	// The client calls OnConsuming after each new connection. It calls OnLost after a lost
	// connection, with the time until the next attempt. Both functions must return soon.
	OnConsuming func(api.ConsumingFrame)
	OnLost      func(err error, retryIn time.Duration)
	// Logger gets the errors and panics of the handler, apart from a NackError, and messages that were
	// handled but could not be settled. Without OnLost, it also gets lost connections. Default: slog.Default().
	Logger *slog.Logger
}

func (c ConsumeConfig) withDefaults() ConsumeConfig {
	c.Concurrency = positiveOr(c.Concurrency, 1)
	c.MaxBatch = positiveOr(c.MaxBatch, 100)
	c.Prefetch = min(positiveOr(c.Prefetch, max(20, 2*c.Concurrency*c.MaxBatch)), 1000)
	c.Grace = positiveOr(c.Grace, 10*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

// ErrLeaseLost is the cause in a handler's context after the lease of its message was lost, for
// example at the queue's processing timeout. Another consumer may have the message now.
var ErrLeaseLost = errors.New("the lease of the message is lost")

// ErrRelease makes the client return the message to the queue. Any consumer may get it at
// once, and the attempt does not count.
var ErrRelease = errors.New("release")

// Snooze is ErrRelease with a delay: no consumer gets the message until the delay is over, and the attempt does not
// count. In a FIFO queue, the later messages of its key wait too.
//
// Snoozes are only for queues. In a subscription or a projector, a snooze is an ordinary failure, and its delay is ignored.
func Snooze(delay time.Duration) error { return snoozeError(max(delay, 0)) }

type snoozeError time.Duration

func (e snoozeError) Error() string { return "snooze for " + time.Duration(e).String() }
func (snoozeError) Unwrap() error   { return ErrRelease }

// Consume takes messages from a queue and calls handle for each of them. The result of handle decides what happens to
// the message:
//
//   - nil acks the message.
//   - ErrStop acks it and ends the consumer.
//   - ErrRelease returns it to the queue, and Snooze does so after a delay.
//   - A NackError contains the decision.
//   - After any other error, or a panic, the message is redelivered as the queue's retry policy says.
//
// These keep their meaning when they are wrapped. Among joined errors, a DeadLetter comes first, then a NackError that retries,
// the longest Snooze, any other error, and a Discard. A joined ErrStop ends the consumer, but the others decide about the message.
//
// Consume reconnects after a lost connection. When ctx ends, it releases the messages that no handler has started, which
// counts no attempt. Then it waits for the running handlers and returns nil. It returns an *api.Problem if it cannot
// continue, for example after the queue was deleted, or an operator has disconnected the consumer.
//
// If the queue is paused, Consume releases those messages too, and stays connected.
//
// What handle publishes with its context gets the message as its cause. See Client.Causes.
//
// A message is redelivered if its settlement did not reach the server. If the lease of a message is lost, the context
// of its handler ends. If the process dies or the connection breaks, the messages in handlers count a failed attempt.
func (c *Client) Consume(ctx context.Context, queue string, config ConsumeConfig,
	handle func(context.Context, api.Delivery) error,
) error {
	config.MaxBatch = 1
	return c.ConsumeBatches(ctx, queue, config, func(ctx context.Context, batch []api.Delivery) error {
		return handle(c.handlerContext(ctx, batch[0].MessageID), batch[0])
	})
}

// BatchError lets a batch handler return a separate result for each message, in the order of the batch. Each element
// means the same as the result of a Consume handler: nil acks the message, for example.
type BatchError []error

// Error lists the results of the messages.
func (e BatchError) Error() string { return fmt.Sprint([]error(e)) }

// Unwrap returns the results of the messages.
func (e BatchError) Unwrap() []error { return e }

// ConsumeBatches does the same as Consume, but handle gets all available messages at once. Its
// result holds for all of them, unless it is a BatchError. In a FIFO queue, the messages of a
// routing key are in order, and only one handler has messages of the key.
//
// The messages of a failed batch are retried in smaller batches, and alone on their last attempt, so that a poison message
// does not make dead letters of the others. See ConsumeConfig.FullRetryBatches and ConsumeConfig.IsolateRetries.
func (c *Client) ConsumeBatches(ctx context.Context, queue string, config ConsumeConfig,
	handle func(context.Context, []api.Delivery) error,
) error {
	if config.FullRetryBatches && config.IsolateRetries {
		return errors.New("set either FullRetryBatches or IsolateRetries, not both")
	}
	if err := checkRoutingKeys(config.RoutingKeys); err != nil {
		return err
	}
	config = config.withDefaults()
	k := newConsumer(queue, config, handle)
	working, cancel := context.WithCancelCause(WithCauses(context.WithoutCancel(ctx)))
	defer cancel(nil)
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	k.stopSignal = stopSignal{callerDone: ctx.Done(), stopping: running.Done()}
	workers := k.startHandlers(working, stop)
	ended := context.AfterFunc(running, func() {
		k.dispatchQueue.close()
		_ = supervise.Sleep(working, config.Grace)
		cancel(context.Cause(running))
	})
	defer ended()

	err := c.keepConnected(running, reconnectSpec{
		nextRequest: k.connectRequest, failFast: config.FailFast, idleTimeout: config.Silence, onDisconnect: config.OnLost, logger: config.Logger.With("queue", queue),
		runSession: func(sock *socket) (bool, error) { return k.runSession(running, sock) },
	})
	if err != nil {
		cancel(err)
	}
	stop(nil)
	k.dispatchQueue.close()
	workers.Wait()
	k.logUnsettled()
	return err
}

// checkRoutingKeys refuses an empty list, which a query string cannot tell from none.
func checkRoutingKeys(keys []string) error {
	if keys != nil && len(keys) == 0 {
		return api.NewProblem(domain.InvalidField, "routingKeys must not be empty: leave it nil to take messages with any key")
	}
	return nil
}

func (k *consumer) connectRequest() request {
	query := url.Values{"routingKeys": k.config.RoutingKeys}
	setIfNotZero(query, "prefetch", int64(k.config.Prefetch))
	if k.config.Lease > 0 {
		query.Set("lease", k.config.Lease.String())
	}
	setIfNotEmpty(query, "consumer", k.config.Consumer)
	setIfNotZero(query, "priority", int64(k.config.Priority))
	for name, is := range map[string]bool{"exclusive": k.config.Exclusive, "single": k.config.Single} {
		if is {
			query.Set(name, "true")
		}
	}
	return request{method: http.MethodGet, path: []string{"v1", "queues", k.queue, "consume"}, query: query}
}
