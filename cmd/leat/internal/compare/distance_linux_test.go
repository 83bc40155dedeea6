package compare

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/spec"
)

// scenario is a workload that brings its own set-up and rows.
type scenario struct {
	workload
	// commit is how long a commit waits for the standby. With 0, the broker and its database are local. The name of any
	// other scenario begins with "far-", or with "far-stream" if it has subscribers.
	commit time.Duration
	// setUp prepares one turn, and replaces l.Send or l.RunConsumer. way is the contender, without "-release".
	setUp func(a *arena, l *bench.Run, on *contestant, way string) (remove func())
	// rows go to README.md, except those against the last release. The contenders' names are their labels.
	rows []comparison
}

var scenarios = slices.Concat(distantScenarios, entityScenarios, outboxScenarios)

// scenarioNamed returns the zero scenario for a workload that is none.
func scenarioNamed(name string) scenario {
	if i := slices.IndexFunc(scenarios, func(s scenario) bool { return s.name == name }); i >= 0 {
		return scenarios[i]
	}
	return scenario{}
}

// The contenders of the distantScenarios.
const (
	withPublish, withoutPublish = "with leat.publish", "inserts alone"
	withNacks, withoutNacks     = "10% nacks", "no nacks"
	withInbox, withoutInbox     = "with an inbox", "without"
	inTransactions, inRequests  = "one transaction", "two requests"
)

const activeStreams = 100

var distantScenarios = []scenario{
	{
		workload{"far-sql", "insert in SQL, 16 sessions, slow commits", bench.Config{Subcommand: bench.Publish, Workers: 16, BatchSize: 1, PayloadOnly: true}},
		slowCommit, (*arena).publishInSQL,
		[]comparison{
			{"far-sql", withPublish, withoutPublish, throughput, 0.7},
			{"far-sql", withPublish, withPublish + "-release", throughput, noRegression},
		},
	},
	{
		workload{"far-transact", "ack and publish, 64 handlers", bench.Config{Subcommand: bench.Consume, Workers: 1, BatchSize: 100, MessageCount: 6000}},
		usualCommit, (*arena).ackAndPublish,
		[]comparison{
			{"far-transact", inTransactions, inTransactions + "-release", throughput, noRegression},
			{"far-transact", inTransactions, inRequests, throughput, 0},
		},
	},
	{
		workload{"far-nacks", "one consumer, 50 handlers", bench.Config{Subcommand: bench.Consume, Workers: 1, BatchSize: 1, MessageCount: 12_000}},
		usualCommit, (*arena).consumeWithFailures,
		[]comparison{
			{"far-nacks", withNacks, withoutNacks, throughput, 0.8},
			{"far-nacks", withNacks, withNacks + "-release", throughput, noRegression},
			{"far-nacks", withoutNacks, withoutNacks + "-release", throughput, noRegression},
		},
	},
	{
		// The inbox is part of the client, and all rows use today's client. So none compares it with the last release.
		workload{"far-inbox", "a transaction of one statement", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
		usualCommit, (*arena).writeThroughInbox,
		[]comparison{{"far-inbox", withInbox, withoutInbox, roundTrips, 4}},
	},
	{
		workload{"far-streams", "100 streams, 10 messages/s each", bench.Config{Subcommand: bench.Latency, Workers: activeStreams, BatchSize: 1, Rate: 10 * activeStreams}},
		usualCommit, (*arena).spreadOverStreams,
		[]comparison{{"far-streams", "http", "http-release", latency, latency.tolerated()}},
	},
}

const insertOrderSQL = `insert into orders values ($1)`

// createOrders creates the application's table.
func (a *arena) createOrders(on *contestant) {
	_, err := on.pool.Exec(a.b.Context(), `create table if not exists orders (body bytea)`)
	require.NoError(a.b, err)
}

// publishInSQL stores an order in each transaction, and publishes it. Both statements share a round trip.
func (a *arena) publishInSQL(l *bench.Run, on *contestant, way string) (remove func()) {
	a.createOrders(on)
	l.Send = func(ctx context.Context, messages []api.Message) error {
		var batch pgx.Batch
		batch.Queue(insertOrderSQL, []byte(messages[0].Payload))
		if way == withPublish {
			batch.Queue(`select leat.publish($1, $2::text)`, l.Channel, string(messages[0].Payload))
		}
		return on.pool.SendBatch(ctx, &batch).Close()
	}
	return a.overHTTP(l, on, "http", "far-sql")
}

// ackAndPublish is a step of a pipeline: it polls batches, and its handlers each publish one result and ack its input.
func (a *arena) ackAndPublish(l *bench.Run, on *contestant, way string) (remove func()) {
	removeInput, results := a.overHTTP(l, on, "http", "far-transact"), l.Channel+"-results"
	_, err := on.http.DeclareChannel(a.b.Context(), results, api.ChannelSpec{})
	require.NoError(a.b, err)
	forward := func(ctx context.Context, d api.Delivery) (err error) {
		messages := []api.Message{{Payload: d.Payload}}
		if way == inTransactions {
			_, err = on.http.Transact(ctx, api.Transaction{
				Ack:     []api.TransactionAck{{Queue: l.Channel, Receipts: []string{d.Receipt}}},
				Publish: []api.TransactionPublish{{Channel: results, PublishRequest: api.PublishRequest{Messages: messages}}},
			})
		} else if _, err = on.http.PublishBatch(ctx, results, client.Batch{Messages: messages}); err == nil {
			_, err = on.http.Ack(ctx, l.Channel, d.Receipt)
		}
		return err
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		connected()
		var handlers sync.WaitGroup
		defer handlers.Wait()
		for slots := make(chan struct{}, 64); ctx.Err() == nil; {
			deliveries, err := on.http.Poll(ctx, l.Channel, api.PollRequest{Max: l.BatchSize, Wait: api.Duration(time.Second)})
			l.ConsumeCounter.RecordFailure(ctx, err)
			for _, d := range deliveries {
				slots <- struct{}{}
				handlers.Go(func() {
					defer func() { <-slots }()
					if err := forward(ctx, d); err != nil {
						l.ConsumeCounter.RecordFailure(ctx, err)
					} else {
						l.ConsumeCounter.RecordSuccess(1)
					}
				})
			}
		}
	}
	return func() {
		removeInput()
		require.NoError(a.b, on.http.DeleteChannel(a.b.Context(), results, true))
	}
}

// consumeWithFailures runs a push consumer with the default prefetch. Each error names its message, so no two nacks are alike.
func (a *arena) consumeWithFailures(l *bench.Run, on *contestant, way string) (remove func()) {
	l.RunConsumer = func(ctx context.Context, connected func()) {
		var handled atomic.Int64
		config := client.ConsumeConfig{
			Concurrency: 50, OnConsuming: func(api.ConsumingFrame) { connected() }, FailFast: true, Logger: slog.New(slog.DiscardHandler),
		}
		l.ConsumeCounter.RecordFailure(ctx, on.http.Consume(ctx, l.Channel, config, func(_ context.Context, d api.Delivery) error {
			if l.ConsumeCounter.RecordSuccess(1); way == withNacks && handled.Add(1)%10 == 0 {
				return client.RetryAfter(time.Hour, fmt.Errorf("message %d was refused", d.MessageID))
			}
			return nil
		}))
	}
	return a.overHTTP(l, on, "http", "far-nacks")
}

// writeThroughInbox stores an order in each transaction, as the handler of a delivery does.
func (a *arena) writeThroughInbox(l *bench.Run, on *contestant, way string) (remove func()) {
	ctx := a.b.Context()
	a.createOrders(on)
	remove = a.overHTTP(l, on, "http", "far-inbox")
	require.NoError(a.b, l.PublishBatch(ctx, []api.Message{{Payload: []byte("0")}}))
	deliveries, err := on.http.Poll(ctx, l.Channel, api.PollRequest{Max: 1})
	require.NoError(a.b, expectMessages(1, len(deliveries), err))
	box, err := inbox.New(l.Channel, "")
	require.NoError(a.b, err)
	require.NoError(a.b, box.Create(ctx, on.pool))
	d := deliveries[0]
	l.Send = func(ctx context.Context, _ []api.Message) error {
		effect := func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, insertOrderSQL, []byte(d.Payload))
			return err
		}
		if way == withoutInbox {
			return pgx.BeginFunc(ctx, on.pool, effect)
		}
		d.MessageID++ // the next message of the same log
		d.OriginMessageID++
		first, err := box.OnceDelivery(ctx, on.pool, d, "", effect)
		if err == nil && !first {
			return fmt.Errorf("the inbox has skipped message %d", d.MessageID)
		}
		return err
	}
	require.NoError(a.b, l.Send(ctx, nil)) // prepares the statements, which takes round trips of its own
	return remove
}

// spreadOverStreams publishes to each stream in turn, and gives each a subscriber. All turns use the same streams.
func (a *arena) spreadOverStreams(l *bench.Run, on *contestant, _ string) (remove func()) {
	next := func(counter *atomic.Int64) string { return fmt.Sprint("active-", counter.Add(1)%activeStreams) }
	var declared, published, subscribed atomic.Int64
	channels, err := on.http.Channels(a.b.Context())
	require.NoError(a.b, err)
	if !slices.ContainsFunc(channels, func(c api.Channel) bool { return strings.HasPrefix(c.Name, "active-") }) {
		for range activeStreams {
			_, err := on.http.DeclareChannel(a.b.Context(), next(&declared), api.ChannelSpec{Kind: spec.Stream})
			require.NoError(a.b, err)
		}
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		_, err := on.http.PublishBatch(ctx, next(&published), client.Batch{Messages: messages})
		return err
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		config := client.SubscribeConfig{OnSubscribed: func(api.SubscribedFrame) { connected() }, FailFast: true}
		l.ConsumeCounter.RecordFailure(ctx, on.http.Subscribe(ctx, next(&subscribed), config, func(_ context.Context, m client.Message) error {
			l.ReleaseBacklog(1)
			l.ConsumeCounter.RecordSuccess(1, bench.MessageAge(m.Content))
			return nil
		}))
	}
	return func() {}
}
