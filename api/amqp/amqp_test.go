package amqp_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
)

// Messages published over AMQP are visible over HTTP, and vice versa.
func TestDoor(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	require.NoError(t, ch.ExchangeDeclare("orders", "topic", true, false, false, false, nil))
	declare(t, ch, "orders", nil) // a queue may have the name of an exchange
	require.NoError(t, ch.QueueBind("orders", "order.*", "orders", false, nil))
	headers := rabbit.Table{
		"text": "é", "small": int32(7), "large": int64(1 << 40), "number": 1.5, "yes": true, "none": nil,
		"list": []any{"a", int32(1)}, "table": rabbit.Table{"deep": "x"},
	}
	publish(t, ch, "orders", "order.made", rabbit.Publishing{
		ContentType: "text/plain", Body: []byte{0, 1, 255}, Headers: headers, CorrelationId: "4711", ReplyTo: "answers", Priority: 4,
		DeliveryMode: rabbit.Persistent,
	})

	polled, err := b.Poll(t.Context(), "orders", api.PollRequest{Max: 1})
	require.NoError(t, err)
	require.Len(t, polled, 1)
	require.Equal(t, "order.made", polled[0].RoutingKey)
	require.JSONEq(t, `{"text":"é","small":7,"large":1099511627776,"number":1.5,"yes":true,"none":null,"list":["a",1],"table":{"deep":"x"},
		"amqp-correlation-id":"4711","amqp-reply-to":"answers","amqp-priority":4}`, string(polled[0].Headers))
	_, err = b.Release(t.Context(), "orders", polled[0].Receipt)
	require.NoError(t, err)
	history, err := b.History(t.Context(), polled[0].MessageID)
	require.NoError(t, err)
	require.Equal(t, "shop", history[0].Actor)

	deliveries := consume(t, ch, "orders")
	d := next(t, deliveries)
	require.Equal(t, headers, d.Headers)
	require.Equal(t, []byte{0, 1, 255}, d.Body)
	require.EqualValues(t, 4, d.Priority)
	require.Equal(t, [5]string{"orders", "order.made", "text/plain", "4711", "answers"},
		[5]string{d.Exchange, d.RoutingKey, d.ContentType, d.CorrelationId, d.ReplyTo})
	require.NoError(t, d.Ack(false))

	_, err = b.Publish(t.Context(), "orders.exchange", api.Message{
		RoutingKey: "order.paid", Payload: []byte(`{"n":1}`), Headers: []byte(`{"a":1,"amqp-correlation-id":"7"}`),
	})
	require.NoError(t, err)
	d = next(t, deliveries)
	require.Equal(t, rabbit.Table{"a": int32(1)}, d.Headers)
	require.Equal(t, "7", d.CorrelationId)
	require.Equal(t, "application/json", d.ContentType)
}

// Header types that JSON lacks survive a round trip.
func TestTypesOfHeaders(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", nil)
	headers := rabbit.Table{
		"b": int8(-1), "B": byte(1), "s": int16(2), "l": int64(3), "f": float32(1.5), "D": rabbit.Decimal{Scale: 2, Value: 314},
		"T": time.Unix(1e9, 0), "x": []byte{0, 255}, "d": math.Inf(1), "NUL": "\x00", "A": []any{[]byte("b"), rabbit.Table{"l": int64(1)}},
	}
	publish(t, ch, "", "q", rabbit.Publishing{Headers: headers, MessageId: "m"})
	d := next(t, consume(t, ch, "q"))
	require.Equal(t, headers, d.Headers)
	require.Equal(t, "m", d.MessageId)
}

// Consumers get messages in publish order. A requeued message keeps its position.
func TestOrder(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	require.NoError(t, ch.ExchangeDeclare("all", "fanout", true, false, false, false, nil))
	declare(t, ch, "q", nil)
	require.NoError(t, ch.QueueBind("q", "", "all", false, nil))
	const n = 1000
	require.NoError(t, ch.Confirm(false))
	var last *rabbit.DeferredConfirmation
	for i := range n {
		var err error
		last, err = ch.PublishWithDeferredConfirm("all", fmt.Sprint("key", i%3), false, false, rabbit.Publishing{Body: fmt.Append(nil, i)})
		require.NoError(t, err)
	}
	require.True(t, last.Wait())

	conn := b.dial(t)
	first := open(t, conn)
	require.NoError(t, first.Qos(10, 0, false))
	deliveries := consume(t, first, "q")
	for i := range 10 {
		d := next(t, deliveries)
		require.Equal(t, fmt.Sprint(i), string(d.Body))
		require.False(t, d.Redelivered)
		if i == 4 {
			require.NoError(t, d.Ack(false))
		}
	}
	require.NoError(t, conn.Close()) // closing requeues the 10 or 11 unacked messages

	second := b.channel(t)
	deliveries = consume(t, second, "q")
	for i := range n {
		if i == 4 {
			continue
		}
		d := next(t, deliveries)
		require.Equal(t, fmt.Sprint(i), string(d.Body))
		if i < 10 {
			require.True(t, d.Redelivered)
		}
		require.NoError(t, d.Ack(false))
	}
}

// A message that a fast consumer requeues is redelivered before the messages that the broker has read ahead for it.
func TestRequeueToAQuickConsumer(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", nil)
	const n = 300
	bodies := make([]string, n)
	for i := range bodies {
		bodies[i] = fmt.Sprint(i)
	}
	publish(t, ch, "", "q", texts(bodies...)...)
	require.NoError(t, ch.Qos(1, 0, false))
	deliveries := consume(t, ch, "q")
	for _, body := range bodies {
		d := next(t, deliveries)
		require.Equal(t, body, string(d.Body))
		if body[len(body)-1] == '7' {
			require.NoError(t, d.Reject(true))
			d = next(t, deliveries)
			require.Equal(t, body, string(d.Body))
			require.True(t, d.Redelivered)
		}
		require.NoError(t, d.Ack(false))
	}
}

// An application can retry any number of times through a dead-letter cycle.
func TestRetryByDeadLetters(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	ch := start(t).channel(t)
	declare(t, ch, "work", rabbit.Table{"x-dead-letter-exchange": "later"}) // the exchange is declared later
	require.NoError(t, ch.ExchangeDeclare("later", "fanout", true, false, false, false, nil))
	declare(t, ch, "waiting", rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work", "x-message-ttl": int32(1)})
	require.NoError(t, ch.QueueBind("waiting", "", "later", false, nil))
	publish(t, ch, "", "work", rabbit.Publishing{Body: []byte("job")})
	deliveries := consume(t, ch, "work")
	const rounds = 20
	for range rounds {
		require.NoError(t, next(t, deliveries).Reject(false))
	}
	d := next(t, deliveries)
	deaths, ok := d.Headers["x-death"].([]any)
	require.True(t, ok, "%v", d.Headers)
	require.Len(t, deaths, 2)
	newest := deaths[0].(rabbit.Table)
	require.Equal(t, "expired", newest["reason"])
	require.Equal(t, "waiting", newest["queue"])
	require.EqualValues(t, rounds, newest["count"])
	require.Equal(t, "rejected", d.Headers["x-first-death-reason"])
}

// A message that returns from an error queue names the exchange and the key with which it had reached its queue.
func TestReturnFromErrorQueue(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "failed", nil)
	declare(t, ch, "work", rabbit.Table{"x-dead-letter-exchange": "failures", "x-dead-letter-routing-key": "error"})
	for exchange, queue := range map[string]string{"failures": "failed", "orders": "work"} {
		require.NoError(t, ch.ExchangeDeclare(exchange, "fanout", true, false, false, false, nil))
		require.NoError(t, ch.QueueBind(queue, "", exchange, false, nil))
	}
	declare(t, ch, "before", rabbit.Table{"x-dead-letter-exchange": "orders"})
	work := consume(t, ch, "work")
	failTwice := func(key string) {
		t.Helper()
		d := next(t, work)
		for count := 1; count <= 2; count++ {
			require.NoError(t, d.Reject(false))
			require.Eventually(t, func() bool {
				result, err := b.Return(t.Context(), "failed", api.ReturnRequest{All: true}, nil)
				return err == nil && result.Returned == 1
			}, time.Minute, 5*time.Millisecond)
			d = next(t, work)
			death := d.Headers["x-death"].([]any)[0].(rabbit.Table)
			require.Equal(t, []any{"orders", key, "orders", "orders", int64(count)},
				[]any{d.Exchange, d.RoutingKey, d.Headers["x-last-death-exchange"], death["exchange"], death["count"]})
		}
		require.NoError(t, d.Ack(false))
	}
	publish(t, ch, "orders", "order.made", texts("published")...)
	failTwice("order.made")
	publish(t, ch, "", "before", texts("dead-lettered")...)
	require.NoError(t, next(t, consume(t, ch, "before")).Reject(false))
	failTwice("before")
}

// A consumer that publishes a moved message to the exchange and with the key of its delivery gets it again.
func TestMovedMessageCanBeRetried(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "parked", nil)
	declare(t, ch, "tasks", nil)
	declare(t, ch, "old", rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parked"})
	for exchange, queues := range map[string][]string{"failures": {"parked"}, "orders": {"old", "tasks"}, "entry": {"tasks"}} {
		require.NoError(t, ch.ExchangeDeclare(exchange, "fanout", true, false, false, false, nil))
		for _, queue := range queues {
			require.NoError(t, ch.QueueBind(queue, "", exchange, false, nil))
		}
	}
	get := func(queue string) rabbit.Delivery { return awaitGet(t, ch, queue) }
	move := func() {
		require.Eventually(t, func() bool {
			result, err := b.Return(t.Context(), "parked", api.ReturnRequest{All: true, To: new("tasks")}, nil)
			return err == nil && result.Returned == 1
		}, time.Minute, 5*time.Millisecond)
	}
	retry := func(exchange, key string) {
		t.Helper()
		d := get("tasks")
		require.Equal(t, []string{exchange, key}, []string{d.Exchange, d.RoutingKey})
		require.NotContains(t, d.Headers, "leat-moved-to")
		require.NoError(t, d.Ack(false))
		publish(t, ch, d.Exchange, d.RoutingKey, texts("again")...)
		require.NoError(t, get("tasks").Ack(false))
	}

	for _, exchange := range []string{"", "failures"} {
		publish(t, ch, exchange, "parked", texts("published")...)
		move()
		retry("", "tasks")
	}

	publish(t, ch, "", "old", texts("forwarded")...)
	require.NoError(t, get("old").Reject(false))
	move()
	retry("", "tasks")

	publish(t, ch, "orders", "order.made", texts("its exchange leads there too")...)
	require.NoError(t, get("tasks").Ack(false))
	require.NoError(t, get("old").Reject(false))
	move()
	retry("orders", "order.made")

	publish(t, ch, "entry", "order.paid", texts("moved there and back")...)
	_, err := b.Return(t.Context(), "tasks", api.ReturnRequest{All: true, To: new("parked")}, nil)
	require.NoError(t, err)
	move()
	retry("entry", "order.paid")

	declare(t, ch, "past", nil)
	require.NoError(t, ch.QueueBind("past", "kept", "amq.direct", false, nil))
	publish(t, ch, "", "past", texts("republished")...)
	publish(t, ch, "amq.direct", "kept", texts("republished with its key")...)
	_, err = b.Republish(t.Context(), api.RepublishRequest{Source: "past", Target: "tasks"}, nil)
	require.NoError(t, err)
	first, second := get("tasks"), get("tasks")
	require.Equal(t, []string{"", "tasks", "amq.direct", "kept"}, []string{first.Exchange, first.RoutingKey, second.Exchange, second.RoutingKey})
	require.NoError(t, second.Ack(true))

	for to, address := range map[string][2]string{"tasks": {"", "tasks"}, "entry.exchange": {"entry", "source"}} {
		_, err := b.DeclareChannel(t.Context(), "source", api.ChannelSpec{})
		require.NoError(t, err)
		publish(t, ch, "", "source", texts("redriven")...)
		require.NoError(t, get("source").Reject(false))
		require.Eventually(t, func() bool {
			result, err := b.Recover(t.Context(), "source", api.RecoverRequest{All: true, To: &to}, nil)
			return err == nil && result.Recovered == 1
		}, time.Minute, 5*time.Millisecond)
		retry(address[0], address[1])
	}
}

// A moved message that fails again is dead-lettered under the key of its delivery.
func TestMovedMessageFailsUnderItsNewKey(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "parked", nil)
	declare(t, ch, "failed", nil)
	for channel, queue := range map[string]string{"tasks": "tasks", "tasks .@queue": "tasks ", "t%C3%A2ches%C2%A0.@queue-escaped": "tâches\u00a0"} {
		declare(t, ch, queue, rabbit.Table{"x-dead-letter-exchange": "amq.direct"})
		require.NoError(t, ch.QueueBind("failed", queue, "amq.direct", false, nil))
		publish(t, ch, "", "parked", texts("job")...)
		_, err := b.Return(t.Context(), "parked", api.ReturnRequest{All: true, To: &channel}, nil)
		require.NoError(t, err)
		require.NoError(t, awaitGet(t, ch, queue).Reject(false))
		d := awaitGet(t, ch, "failed")
		require.Equal(t, queue, d.RoutingKey)
		require.Equal(t, []any{queue}, d.Headers["x-death"].([]any)[0].(rabbit.Table)["routing-keys"])
	}
}

func awaitGet(t *testing.T, ch *rabbit.Channel, queue string) (d rabbit.Delivery) {
	t.Helper()
	require.Eventually(t, func() (found bool) {
		d, found, _ = ch.Get(queue, false)
		return found
	}, time.Minute, 5*time.Millisecond)
	return d
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	b := start(t)
	conn := b.dial(t)
	declare(t, open(t, conn), "q", nil)
	for name, c := range map[string]struct {
		code int
		do   func(ch *rabbit.Channel) error
	}{
		"no queue": {404, func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclarePassive("none", true, false, false, false, nil)
			return err
		}},
		"no exchange": {404, func(ch *rabbit.Channel) error { return ch.QueueBind("q", "", "none", false, nil) }},
		"other settings": {406, func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclare("q", false, false, false, false, nil)
			return err
		}},
		"other argument": {406, func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclare("q", true, false, false, false, rabbit.Table{"x-message-ttl": int32(1)})
			return err
		}},
		"bad argument": {406, func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclare("r", true, false, false, false, rabbit.Table{"x-message-ttl": "soon"})
			return err
		}},
		"reserved name": {403, func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclare("amq.mine", true, false, false, false, nil)
			return err
		}},
		"default exchange": {403, func(ch *rabbit.Channel) error { return ch.QueueBind("q", "k", "", false, nil) }},
		"not empty":        {406, func(ch *rabbit.Channel) error { _, err := ch.QueueDelete("q", false, true, false); return err }},
	} {
		if name == "not empty" {
			publish(t, open(t, conn), "", "q", texts("a")...)
		}
		refusal := new(rabbit.Error)
		require.ErrorAs(t, c.do(open(t, conn)), &refusal, name)
		require.Equal(t, c.code, refusal.Code, "%s: %v", name, refusal)
	}
	ch := open(t, conn)
	declare(t, ch, "q", nil) // the connection is still open
	closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
	require.NoError(t, ch.Ack(99, false))
	require.Equal(t, 406, (<-closed).Code)
}

func TestTemporaryQueues(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b := start(t)
	conn := b.dial(t)
	ch := open(t, conn)
	exclusive, err := ch.QueueDeclare("", false, false, true, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.ExchangeDeclare("short", "direct", false, true, false, false, nil))
	require.NoError(t, ch.QueueBind(exclusive.Name, "k", "short", false, nil))
	_, err = b.channel(t).QueueDeclarePassive(exclusive.Name, false, false, true, false, nil)
	require.ErrorContains(t, err, "RESOURCE_LOCKED")

	_, err = ch.QueueDeclare("auto", false, true, false, false, nil)
	require.NoError(t, err)
	_, err = ch.Consume("auto", "tag", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.Cancel("tag", false))
	require.NoError(t, conn.Close())
	channels, err := b.Channels(t.Context())
	require.NoError(t, err)
	require.Empty(t, channels)
}

// A consumer learns that its queue is gone.
func TestDeletedUnderItsConsumers(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	cancelled := ch.NotifyCancel(make(chan string, 1))
	deliveries, err := ch.Consume("q", "tag", false, false, false, false, nil)
	require.NoError(t, err)
	publish(t, ch, "", "q", texts("a")...)
	d := next(t, deliveries)
	require.NoError(t, b.DeleteChannel(t.Context(), "q", true))
	select {
	case tag := <-cancelled:
		require.Equal(t, "tag", tag)
	case <-time.After(timeout):
		require.Fail(t, "the client was not told")
	}
	require.NoError(t, d.Ack(false))
	declare(t, ch, "q", nil) // the late ack has not closed the channel
}

func TestQueueOfHeldKeysStays(t *testing.T) {
	t.Parallel()
	b := start(t)
	must := func(_ any, err error) { require.NoError(t, err) }
	must(b.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"}))
	must(b.DeclareChannel(t.Context(), "parked", api.ChannelSpec{Mode: "fifo"}))
	must(b.DeclarePoint(t.Context(), "s", "p", api.PointSpec{}))
	must(b.AlterPoint(t.Context(), "s", "p", api.PointPatch{ParkIn: new("parked")}))
	_, err := b.channel(t).QueueDelete("parked", false, false, false)
	require.ErrorContains(t, err, "in use")
	require.ErrorContains(t, b.channel(t).QueueBind("parked", "#", "amq.topic", false, nil), "belongs to point p")
}

func TestReturnsAndAlternateExchange(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	returned := ch.NotifyReturn(make(chan rabbit.Return, 2))
	require.NoError(t, ch.ExchangeDeclare("rest", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.ExchangeDeclare("e", "direct", true, false, false, false, rabbit.Table{"alternate-exchange": "rest"}))
	for _, exchange := range []string{"", "e"} {
		require.NoError(t, ch.Publish(exchange, "nobody", true, false, rabbit.Publishing{Body: []byte("x")}))
		r := <-returned
		require.Equal(t, [3]string{exchange, "nobody", "x"}, [3]string{r.Exchange, r.RoutingKey, string(r.Body)})
	}
	declare(t, ch, "q", nil)
	require.NoError(t, ch.QueueBind("q", "", "rest", false, nil))
	publish(t, ch, "e", "nobody", texts("y")...)
	require.Equal(t, "y", string(next(t, consume(t, ch, "q")).Body))
}

// The CC and BCC headers add routing keys. Consumers never see BCC.
func TestCarbonCopies(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	for _, queue := range []string{"a", "b", "c"} {
		declare(t, ch, queue, nil)
		require.NoError(t, ch.QueueBind(queue, queue, "amq.direct", false, nil))
	}
	publish(t, ch, "amq.direct", "a", rabbit.Publishing{Headers: rabbit.Table{"CC": []any{"a", "b"}, "BCC": []any{"c"}}})
	for _, queue := range []string{"a", "b", "c"} {
		d := next(t, consume(t, ch, queue))
		require.Equal(t, rabbit.Table{"CC": []any{"a", "b"}}, d.Headers)
		require.Equal(t, "a", d.RoutingKey)
	}
}

func TestDirectReplies(t *testing.T) {
	t.Parallel()
	b := start(t)
	server := b.channel(t)
	declare(t, server, "rpc", nil)
	requests := consume(t, server, "rpc")
	caller := b.channel(t)
	replies, err := caller.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, caller.Publish("", "rpc", false, false, rabbit.Publishing{ReplyTo: "amq.rabbitmq.reply-to", CorrelationId: "1"}))
	request := next(t, requests)
	require.NoError(t, server.Publish("", request.ReplyTo, false, false, rabbit.Publishing{CorrelationId: request.CorrelationId, Body: []byte("42")}))
	reply := next(t, replies)
	require.Equal(t, "42", string(reply.Body))
	require.Equal(t, "1", reply.CorrelationId)
}

func TestStream(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "s", rabbit.Table{"x-queue-type": "stream"})
	publish(t, ch, "", "s", texts("0", "1", "2", "3")...)
	require.NoError(t, ch.Qos(2, 0, false))
	for offset, first := range map[any]string{"first": "0", int64(2): "2"} {
		deliveries, err := ch.Consume("s", "", false, false, false, false, rabbit.Table{"x-stream-offset": offset})
		require.NoError(t, err)
		for want := first[0]; want <= '3'; want++ {
			d := next(t, deliveries)
			require.Equal(t, string(want), string(d.Body))
			require.EqualValues(t, want-'0', d.Headers["x-stream-offset"])
			require.NoError(t, d.Ack(false))
		}
	}
}

func TestTransactions(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", nil)
	require.NoError(t, ch.Tx())
	count := func() int {
		q, err := ch.QueueDeclarePassive("q", true, false, false, false, nil)
		require.NoError(t, err)
		return q.Messages
	}
	require.NoError(t, ch.Publish("", "q", false, false, rabbit.Publishing{}))
	require.NoError(t, ch.TxRollback())
	require.Zero(t, count())
	require.NoError(t, ch.Publish("", "q", false, false, rabbit.Publishing{}))
	require.NoError(t, ch.TxCommit())
	require.Equal(t, 1, count())
	d, ok, err := ch.Get("q", false)
	require.NoError(t, err)
	require.True(t, ok)
	require.NoError(t, d.Ack(false))
	require.NoError(t, ch.TxRollback())
	require.NoError(t, d.Ack(false)) // ack again, because the rollback undid the first ack
	require.NoError(t, ch.TxCommit())
}

// All consumers of a channel share a prefetch count that is global.
func TestSharedPrefetch(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "a", nil)
	declare(t, ch, "b", nil)
	publish(t, ch, "", "a", texts("1", "2", "3", "4")...)
	publish(t, ch, "", "b", texts("1", "2", "3", "4")...)
	require.NoError(t, ch.Qos(3, 0, true))
	a, c := consume(t, ch, "a"), consume(t, ch, "b")
	got := 0
	for range 8 {
		var d rabbit.Delivery
		select {
		case d = <-a:
		case d = <-c:
		case <-time.After(timeout):
			require.Fail(t, "no message came")
		}
		got++
		require.LessOrEqual(t, len(a)+len(c), 2)
		require.NoError(t, d.Ack(false))
	}
	require.Equal(t, 8, got)
}

func TestUsers(t *testing.T) {
	t.Parallel()
	b := start(t)
	_, err := b.CreateUser(t.Context(), api.UserSpec{Name: "admin", Role: "admin", Password: "a long password"})
	require.NoError(t, err)
	admin, err := client.New(strings.Replace(b.URL(), "//", "//admin:a%20long%20password@", 1), client.Options{})
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	token, err := admin.CreateToken(t.Context(), "admin", api.TokenSpec{})
	require.NoError(t, err)
	_, err = admin.CreateUser(t.Context(), api.UserSpec{
		Name: "shop", Password: "long enough to pass",
		Permissions: []api.Permission{{Channels: "orders.#", Rights: []string{"configure", "publish"}}},
	})
	require.NoError(t, err)

	_, err = rabbit.Dial("amqp://guest:guest@" + b.address)
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	byToken, err := rabbit.Dial("amqp://admin:" + token.Token + "@" + b.address)
	require.NoError(t, err)
	require.NoError(t, byToken.Close())
	conn, err := rabbit.Dial("amqp://shop:long%20enough%20to%20pass@" + b.address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	declare(t, open(t, conn), "orders", nil)
	_, err = open(t, conn).QueueDeclare("others", true, false, false, false, nil)
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	_, err = open(t, conn).Consume("orders", "", false, false, false, false, nil)
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	_, err = open(t, conn).QueueDeclare("orders.new", true, false, false, false, rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "others"})
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	_, err = open(t, conn).QueueDeclare("orders.new", true, false, false, false, rabbit.Table{"x-dead-letter-exchange": ""})
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	shop, err := client.New(strings.Replace(b.URL(), "//", "//shop:long%20enough%20to%20pass@", 1), client.Options{})
	require.NoError(t, err)
	t.Cleanup(shop.Close)
	_, err = shop.DeclareChannel(t.Context(), "orders.new", api.ChannelSpec{AMQP: &api.AMQPSpec{Arguments: []byte(`{"x-dead-letter-exchange":""}`)}})
	require.ErrorContains(t, err, "all channels")
	err = open(t, conn).ExchangeDeclare("orders", "fanout", true, false, false, false, rabbit.Table{"alternate-exchange": "others"})
	require.ErrorContains(t, err, "ACCESS_REFUSED")
	publish(t, open(t, conn), "", "orders", texts("a")...)
	waiting, err := admin.Messages(t.Context(), "orders", client.MessagesFilter{})
	require.NoError(t, err)
	require.Len(t, waiting.Messages, 1)

	permit := func(rights ...string) {
		_, err := admin.AlterUser(t.Context(), "shop", api.UserPatch{Permissions: &[]api.Permission{{Channels: "#", Rights: rights}}})
		require.NoError(t, err)
	}
	permit("consume")
	deliveries := consume(t, open(t, conn), "orders")
	next(t, deliveries)
	permit("publish")
	require.Eventually(t, func() bool {
		publish(t, open(t, conn), "", "orders", texts("b")...)
		select {
		case _, more := <-deliveries:
			return !more
		default:
			return false
		}
	}, timeout, 50*time.Millisecond, "a consumer outlives the right to its queue")

	gone := conn.NotifyClose(make(chan *rabbit.Error, 1))
	require.NoError(t, admin.DeleteUser(t.Context(), "shop"))
	select {
	case reason := <-gone:
		require.Equal(t, 320, reason.Code)
	case <-time.After(timeout):
		require.Fail(t, "a deleted user stays connected")
	}
}

// A channel with a global prefetch leases no more messages than that limit.
func TestSharedPrefetchLeavesTheRest(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	publish(t, ch, "", "q", texts(strings.Split(strings.Repeat("x", 50), "")...)...)
	slow := b.channel(t)
	require.NoError(t, slow.Qos(2, 0, true))
	deliveries := consume(t, slow, "q")
	next(t, deliveries)
	next(t, deliveries)
	channel, err := b.Channel(t.Context(), "q")
	require.NoError(t, err)
	require.EqualValues(t, 2, channel.Counts.InFlight)
	others := consume(t, ch, "q")
	for range 48 {
		d := next(t, others)
		require.False(t, d.Redelivered)
		require.NoError(t, d.Ack(false))
	}
}

// A cumulative confirm does not cover a rejected message.
func TestNoConfirmForRefusedMessages(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", nil)
	require.NoError(t, ch.Confirm(false))
	closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
	for range 50 {
		refused, err := ch.PublishWithDeferredConfirm("none", "", false, false, rabbit.Publishing{})
		if err != nil {
			break // the channel is closed
		}
		_, _ = ch.PublishWithDeferredConfirm("", "q", false, false, rabbit.Publishing{})
		t.Cleanup(func() { require.False(t, refused.Acked()) })
	}
	require.Equal(t, 404, (<-closed).Code)
}

// The acks of a transaction are undone if one of its publishes is rejected.
func TestRefusedTransaction(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	publish(t, b.channel(t), "", "q", texts("job")...)
	require.NoError(t, ch.Tx())
	d, _, err := ch.Get("q", false)
	require.NoError(t, err)
	require.NoError(t, d.Ack(false))
	closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
	require.NoError(t, ch.Publish("none", "", false, false, rabbit.Publishing{}))
	require.Error(t, ch.TxCommit()) // the channel may close before the commit
	require.Equal(t, 404, (<-closed).Code)
	require.Equal(t, "job", string(next(t, consume(t, b.channel(t), "q")).Body))
}

// The name of an exclusive queue is free after its deletion, and a channel can wait for direct replies again.
func TestExclusiveQueueAgain(t *testing.T) {
	t.Parallel()
	b := start(t)
	first, second := b.dial(t), b.dial(t)
	for _, conn := range []*rabbit.Connection{first, second} {
		ch := open(t, conn)
		_, err := ch.QueueDeclare("mine", false, false, true, false, nil)
		require.NoError(t, err)
		if conn == first {
			_, err = ch.QueueDelete("mine", false, false, false)
			require.NoError(t, err)
		}
	}
	_, err := open(t, first).QueueDeclarePassive("mine", false, false, true, false, nil)
	require.ErrorContains(t, err, "RESOURCE_LOCKED")
	require.NoError(t, first.Close())
	ch := open(t, second)
	_, err = ch.QueueDeclarePassive("mine", false, false, true, false, nil)
	require.NoError(t, err)
	for range 2 {
		_, err = ch.Consume("amq.rabbitmq.reply-to", "replies", true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.Cancel("replies", false))
	}
	channels, err := b.Channels(t.Context())
	require.NoError(t, err)
	require.Len(t, channels, 1)
}
