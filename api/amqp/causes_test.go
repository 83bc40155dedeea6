package amqp_test

import (
	"fmt"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

func TestCauses(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "in", nil)
	declare(t, ch, "plain", nil)
	declare(t, ch, "out", nil)
	declare(t, ch, "s", rabbit.Table{"x-queue-type": "stream"})
	publish(t, ch, "", "in", texts("a")...)
	publish(t, ch, "", "plain", texts("b")...)
	out := consume(t, ch, "out")

	// Only consumers that opt in get message ids, and have their transactions record causes.
	worker := b.channel(t)
	require.NoError(t, worker.Tx())
	transact := func(d rabbit.Delivery) rabbit.Table {
		require.NoError(t, worker.Publish("", "out", false, false, rabbit.Publishing{}))
		require.NoError(t, d.Ack(false))
		require.NoError(t, worker.TxCommit())
		return next(t, out).Headers
	}
	plain := next(t, consume(t, worker, "plain"))
	require.Empty(t, plain.Headers)
	require.Empty(t, transact(plain))
	in, err := worker.Consume("in", "", false, false, false, false, rabbit.Table{"leat-causes": true})
	require.NoError(t, err)
	input := next(t, in)
	id := input.Headers["leat-message-id"]
	log := input.Headers["leat-log"]
	require.Regexp(t, "^[0-9a-f]{16}$", log)
	want := rabbit.Table{"leat-caused-by": fmt.Sprint(id), "leat-log": log}
	require.Equal(t, want, transact(input))

	require.NoError(t, ch.Qos(10, 0, false))
	stream, err := ch.Consume("s", "", false, false, false, false, rabbit.Table{"x-stream-offset": "first"})
	require.NoError(t, err)
	for _, value := range []any{id, fmt.Sprint(id, ", ", id), []any{id, fmt.Sprint(id)}} {
		message := rabbit.Publishing{Headers: rabbit.Table{"leat-caused-by": value}}
		publish(t, ch, "", "out", message)
		require.Equal(t, want, next(t, out).Headers)
		publish(t, ch, "", "s", message)
		require.Equal(t, want["leat-caused-by"], next(t, stream).Headers["leat-caused-by"])
	}

	// A forwarder copies the headers of a delivery. Only the causes of this log are looked up.
	publish(t, ch, "", "out", rabbit.Publishing{Headers: want})
	require.Equal(t, want, next(t, out).Headers)
	for _, cause := range []string{fmt.Sprint(id), "1125899906842624"} {
		publish(t, ch, "", "out", rabbit.Publishing{Headers: rabbit.Table{"leat-caused-by": cause, "leat-log": "0123456789abcdef", "small": int8(1)}})
		require.Equal(t, rabbit.Table{"leat-foreign-causes": cause + "@0123456789abcdef", "small": int8(1)}, next(t, out).Headers)
	}

	own := rabbit.Table{"leat-log": "0123456789abcdef"}
	publish(t, ch, "", "out", rabbit.Publishing{Headers: own})
	require.Equal(t, own, next(t, out).Headers, "without IDs, the header is the publisher's")
	publish(t, ch, "", "out", rabbit.Publishing{Headers: input.Headers})
	require.NotContains(t, next(t, out).Headers, "leat-log")

	for _, value := range []any{"order-17", 1.5, int64(1) << 50} {
		ch := b.channel(t)
		closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
		require.NoError(t, ch.Publish("", "out", false, false, rabbit.Publishing{Headers: rabbit.Table{"leat-caused-by": value}}))
		require.Equal(t, rabbit.PreconditionFailed, (<-closed).Code, value)
	}
}

// Retry handlers republish a delivery with all its headers, including leat-caused-by. Here that header names a message
// in a channel on which the worker has no rights.
func TestLimitedWorkerRepublishes(t *testing.T) {
	t.Parallel()
	u := administer(t, start(t))
	u.apply(`{channels: {orders: {}, invoices: {}, errors: {}},
users: {worker: {permissions: [{channels: invoices, rights: [consume]}, {channels: errors, rights: [publish]}]}}}`, client.ConfigurationOptions{})
	send := func(channel, headers string, causes ...domain.MessageID) domain.MessageID {
		result, err := u.Publish(t.Context(), channel, api.Message{Payload: []byte(`1`), Headers: []byte(headers), CausedBy: causes})
		require.NoError(t, err)
		return result.MessageID
	}
	own := send("invoices", `{"leat-caused-by": "the order"}`)
	foreign := send("orders", `{}`)
	send("invoices", `{}`, foreign)
	send("invoices", `{}`, 1, own, foreign) // 1 is a log position, but not the id of a message

	worker, admin := u.as("worker").in("/"), u.in("/")
	invoices, errors := consume(t, worker, "invoices"), consume(t, admin, "errors")
	for _, want := range [][2]any{{nil, nil}, {fmt.Sprint(foreign), nil}, {fmt.Sprint("1,", own, ",", foreign), fmt.Sprint(own)}} {
		d := next(t, invoices)
		require.Equal(t, want[0], d.Headers["leat-caused-by"])
		publish(t, worker, "", "errors", rabbit.Publishing{Headers: d.Headers})
		require.Equal(t, want[1], next(t, errors).Headers["leat-caused-by"])
	}

	publish(t, worker, "", "errors", rabbit.Publishing{Headers: rabbit.Table{"leat-caused-by": fmt.Sprint(own, ",", int64(1)<<50)}})
	require.Equal(t, fmt.Sprint(own), next(t, errors).Headers["leat-caused-by"], "a missing message does not hide older causes")
}

// A consumer is recalled by the name of its connection. It gets the mark as a header, which it cannot pass on.
func TestRecall(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "bills", nil)
	bills := consume(t, ch, "bills")
	publish(t, ch, "", "bills", rabbit.Publishing{Body: []byte("a"), Headers: rabbit.Table{"own": int32(1)}})
	require.NoError(t, next(t, bills).Ack(false))
	var done api.Republish
	require.Eventually(t, func() bool { // an ack has no confirmation
		var err error
		done, err = b.Republish(t.Context(), api.RepublishRequest{Source: "bills", Target: "bills", AckedBy: new("shop"), Again: true}, nil)
		return err == nil && done.Messages == 1
	}, time.Minute, 10*time.Millisecond)
	again := next(t, bills)
	require.Equal(t, rabbit.Table{"own": int32(1), api.RecallHeader: done.ID.String()}, again.Headers)
	publish(t, ch, "", "bills", rabbit.Publishing{Headers: again.Headers})
	require.Equal(t, rabbit.Table{"own": int32(1)}, next(t, bills).Headers)
}
