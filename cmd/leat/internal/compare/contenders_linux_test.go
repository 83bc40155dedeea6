package compare

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

// prepare creates a benchmark's queue or stream on one of the compared systems. The contender argument names the system
// and its variant, such as "amqp" or "fifo-release".
func (a *arena) prepare(l *bench.Run, workload, contender string) (on *contestant, remove func()) {
	way, on := strings.TrimSuffix(contender, "-release"), a.serverOf(workload, contender)
	if s := scenarioNamed(workload); s.setUp != nil {
		if on.standbyLink != nil {
			on.standbyLink.delay.Store(int64(s.commit))
		}
		return on, s.setUp(a, l, on, way)
	}
	if workload == manyQueues {
		return on, a.overManyQueues(l, on)
	}
	switch way {
	case "postgresql":
		return on, a.overSQL(l, on)
	case "rabbitmq", "amqp":
		return on, a.overAMQP(l, on)
	case "jetstream":
		return on, a.overJetStream(l, on)
	case "messagedb":
		return on, a.overMessageDB(l, on, workload)
	case "log-1x", "log-10x":
		l.Send = auditQuery(on, workload)
		return on, func() {}
	case "headers":
		return on, a.overHeadersExchange(l, on)
	}
	if strings.HasPrefix(workload, "load") {
		a.withStoredEntities(l, on, workload == "load-closed")
		return on, func() {}
	}
	remove = a.overHTTP(l, on, way, workload)
	a.withEntities(l, workload, loadOverHTTP(on.http, l.Channel))
	if strings.HasPrefix(workload, "lone") {
		l.Send = polledAtOnce(l, workload == "lone-carried")
	}
	return on, remove
}

// stamped timestamps payloads just before sending, so that latency counts from the actual publish. Otherwise a late
// rate-limit timer would add the same delay to every compared system.
func stamped(send bench.PublishFunc) bench.PublishFunc {
	return func(ctx context.Context, messages []api.Message) error {
		for i := range messages {
			messages[i].Payload = bench.Payload(time.Now(), len(messages[i].Payload))
		}
		return send(ctx, messages)
	}
}

// overHTTP prepares the load of leat bench. The variants all-standard and all-fifo enable the other features of such a
// queue: a topic exchange, a limit, a TTL, and in a standard queue priorities and a delay.
func (a *arena) overHTTP(l *bench.Run, on *contestant, way, workload string) (remove func()) {
	ctx, queue := a.b.Context(), l.Channel
	l.Broker, l.PayloadOnly = on.http, way == "bare"
	channel := api.ChannelSpec{}
	if l.Subcommand == bench.Stream {
		channel.Kind = spec.Stream
	}
	if eventSourced(workload) {
		channel.Kind, channel.Policy.Versioned = spec.Stream, new(true)
	}
	if strings.HasSuffix(way, "fifo") {
		channel.Mode = spec.FIFO
	}
	all := strings.HasPrefix(way, "all-")
	if all {
		channel.Policy.Limit.Messages = new(int64(1e9))
	}
	_, err := l.Broker.DeclareChannel(ctx, queue, channel)
	require.NoError(a.b, err)
	if all {
		l.Channel += "-topic"
		_, err = l.Broker.DeclareChannel(ctx, l.Channel, api.ChannelSpec{Kind: spec.Exchange, Type: spec.Topic})
		require.NoError(a.b, err)
		_, err = l.Broker.DeclareLink(ctx, api.LinkSpec{Source: l.Channel, Target: queue, Match: spec.Match{Type: spec.Topic, Pattern: new(everydayPattern)}})
		require.NoError(a.b, err)
		l.Send = func(ctx context.Context, messages []api.Message) error {
			for i := range messages {
				if messages[i].TTL = api.Duration(2 * time.Hour); channel.Mode != spec.FIFO {
					messages[i].Priority, messages[i].Delay = rand.IntN(10), api.Duration(time.Hour)
				}
			}
			return l.PublishBatch(ctx, messages)
		}
	}
	return func() {
		if all {
			require.NoError(a.b, l.Broker.DeleteChannel(ctx, l.Channel, true))
		}
		require.NoError(a.b, l.Broker.DeleteChannel(ctx, queue, true))
	}
}

// overHeadersExchange publishes to an exchange that links five queues by the header "type". One link matches.
func (a *arena) overHeadersExchange(l *bench.Run, on *contestant) (remove func()) {
	ctx, channels := a.b.Context(), []string{l.Channel}
	l.Broker = on.http
	_, err := l.Broker.DeclareChannel(ctx, l.Channel, api.ChannelSpec{Kind: spec.Exchange, Type: spec.Headers})
	require.NoError(a.b, err)
	for _, event := range []string{"Placed", "Paid", "Shipped", "Cancelled", "Returned"} {
		queue, match := l.Channel+"-"+event, spec.Match{Headers: fmt.Appendf(nil, `{"type":"Order%s"}`, event)}
		_, err = l.Broker.DeclareChannel(ctx, queue, api.ChannelSpec{})
		require.NoError(a.b, err)
		_, err = l.Broker.DeclareLink(ctx, api.LinkSpec{Source: l.Channel, Target: queue, Match: match})
		require.NoError(a.b, err)
		channels = append(channels, queue)
	}
	return func() {
		routed, err := l.Broker.Poll(ctx, channels[1], api.PollRequest{Max: 1})
		require.NoError(a.b, expectMessages(int(min(1, l.PublishCounter.Count())), len(routed), err))
		for _, channel := range channels {
			require.NoError(a.b, l.Broker.DeleteChannel(ctx, channel, true))
		}
	}
}

const everydayPattern = "order.*.#"

// polledAtOnce returns a sender that follows each publish with a poll and an ack. If carried is true, the ack is
// piggybacked on the next poll.
func polledAtOnce(l *bench.Run, carried bool) bench.PublishFunc {
	var held []string
	return func(ctx context.Context, messages []api.Message) error {
		if err := l.PublishBatch(ctx, messages); err != nil {
			return err
		}
		got, err := l.Broker.Poll(ctx, l.Channel, api.PollRequest{Max: 1, Ack: held})
		if err != nil || len(got) != 1 {
			return errors.Join(err, errors.New("the poll has got no message"))
		}
		if carried {
			held = []string{got[0].Receipt}
			return nil
		}
		_, err = l.Broker.Ack(ctx, l.Channel, got[0].Receipt)
		return err
	}
}

// overAMQP publishes persistent messages through a topic exchange into a quorum queue, and waits for their confirms.
// Each producer and consumer has its own connection.
func (a *arena) overAMQP(l *bench.Run, on *contestant) (remove func()) {
	var connections []*amqp.Connection
	dial := func() *amqp.Channel {
		connection, err := amqp.Dial(on.amqp)
		require.NoError(a.b, err)
		connections = append(connections, connection)
		ch, err := connection.Channel()
		require.NoError(a.b, err)
		return ch
	}
	admin, exchange := dial(), l.Channel+"-topic"
	_, err := admin.QueueDeclare(l.Channel, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(a.b, err)
	require.NoError(a.b, admin.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
	require.NoError(a.b, admin.QueueBind(l.Channel, everydayPattern, exchange, false, nil))
	producers, consumers := make(chan *amqp.Channel, l.Workers), make(chan *amqp.Channel, l.Workers)
	for range l.Workers {
		ch := dial()
		require.NoError(a.b, ch.Confirm(false))
		if producers <- ch; l.Subcommand != bench.Publish {
			ch = dial()
			require.NoError(a.b, ch.Qos(max(l.BatchSize, l.Prefetch), 0, false))
			consumers <- ch
		}
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		ch := <-producers
		defer func() { producers <- ch }()
		return publishConfirmed(ctx, ch, exchange, messages)
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		l.ConsumeCounter.RecordFailure(ctx, ackEach(ctx, l, <-consumers, l.Channel, connected))
	}
	return func() {
		for _, connection := range connections[1:] {
			require.NoError(a.b, connection.Close())
		}
		require.NoError(a.b, admin.ExchangeDelete(exchange, false, false))
		_, err := admin.QueueDelete(l.Channel, false, false, false)
		require.NoError(a.b, errors.Join(err, connections[0].Close()))
	}
}

func publishConfirmed(ctx context.Context, ch *amqp.Channel, exchange string, messages []api.Message) (err error) {
	confirms := make([]*amqp.DeferredConfirmation, len(messages))
	for i, m := range messages {
		var headers struct{ Type, Traceparent string }
		if err := json.Unmarshal(m.Headers, &headers); err != nil {
			return err
		}
		confirms[i], err = ch.PublishWithDeferredConfirmWithContext(ctx, exchange, m.RoutingKey, false, false, amqp.Publishing{
			DeliveryMode: amqp.Persistent, ContentType: api.ContentJSON, MessageId: m.DedupID, Body: m.Payload,
			Headers: amqp.Table{"type": headers.Type, "traceparent": headers.Traceparent},
		})
		if err != nil {
			return err
		}
	}
	for _, confirm := range confirms {
		if ok, err := confirm.WaitContext(ctx); !ok {
			return errors.Join(err, errors.New("a message was not confirmed"))
		}
	}
	return nil
}

func ackEach(ctx context.Context, l *bench.Run, ch *amqp.Channel, queue string, connected func()) error {
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	for connected(); err == nil; {
		select {
		case <-ctx.Done():
			return nil
		case d, open := <-deliveries:
			if !open {
				return amqp.ErrClosed
			}
			l.ReleaseBacklog(1)
			l.ConsumeCounter.RecordSuccess(1, bench.MessageAge(api.Content{Payload: d.Body}))
			err = d.Ack(false)
		}
	}
	return err
}

// overSQL is the least that PostgreSQL needs for a queue: a table of payloads. Consumers lease rows and delete
// them, in two durable commits.
func (a *arena) overSQL(l *bench.Run, on *contestant) (remove func()) {
	table := pgx.Identifier{l.Channel}.Sanitize()
	exec := func(ctx context.Context, sql string, args ...any) error {
		_, err := on.pool.Exec(ctx, fmt.Sprintf(sql, table), args...)
		return err
	}
	require.NoError(a.b, exec(a.b.Context(), `create table %s (
		id bigint generated always as identity primary key, leased_until timestamptz not null default '-infinity', payload bytea not null)`))
	l.PayloadOnly = true
	l.Send = func(ctx context.Context, messages []api.Message) error {
		payloads := make([][]byte, len(messages))
		for i, m := range messages {
			payloads[i] = m.Payload
		}
		return exec(ctx, `insert into %s (payload) select unnest($1::bytea[])`, payloads)
	}
	lease := fmt.Sprintf(`update %[1]s set leased_until = clock_timestamp() + '30 s' where id = any (array(
		select id from %[1]s where leased_until < clock_timestamp() order by id limit $1 for update skip locked)) returning id, payload`, table)
	l.RunConsumer = func(ctx context.Context, connected func()) {
		connected()
		var (
			id      int64
			payload []byte
		)
		for ctx.Err() == nil {
			var ids []int64
			// Ignore cancellation, because cancelling a statement would close its pooled connection.
			rows, _ := on.pool.Query(context.WithoutCancel(ctx), lease, l.BatchSize) // ForEachRow returns the error
			_, err := pgx.ForEachRow(rows, []any{&id, &payload}, func() error { ids = append(ids, id); return nil })
			if err == nil && len(ids) > 0 {
				err = exec(context.WithoutCancel(ctx), `delete from %s where id = any ($1)`, ids)
			}
			if err != nil {
				l.ConsumeCounter.RecordFailure(ctx, err)
				return
			}
			if l.ConsumeCounter.RecordSuccess(len(ids)); len(ids) == 0 {
				supervise.Sleep(ctx, 5*time.Millisecond)
			}
		}
	}
	return func() { require.NoError(a.b, exec(a.b.Context(), `drop table %s`)) }
}
