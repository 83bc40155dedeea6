package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

func TestPollCarriesAcks(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode":"fifo"}`)
	for range 3 {
		s.publish("q", `{"payload":1,"routingKey":"k"}`)
	}
	const path = "/v1/queues/q/poll"
	poll := func(acks string) api.PollResult {
		return read[api.PollResult](s.must(200, "POST", path, `{"max":1,"ack":`+acks+`}`))
	}
	first := poll(`[]`)
	require.Nil(t, first.Acked)

	refused := s.must(422, "POST", path, `{"ack":["x"]}`).problem()
	require.Equal(t, domain.ReceiptMalformed, refused.Code)
	require.Equal(t, "ack", refused.Errors[0].Field)
	require.Nil(t, refused.Acked)

	second := poll(receipts(first.Deliveries...))
	require.Len(t, second.Deliveries, 1)
	require.Equal(t, 1, second.Acked.Settled)
	repeated := poll(receipts(first.Deliveries...))
	require.Empty(t, repeated.Deliveries, "the key is in flight")
	require.Equal(t, 1, repeated.Acked.AlreadySettled)
	third := poll(receipts(second.Deliveries...))

	polled := make(chan reply, 1)
	go func() { polled <- s.call("POST", path, `{"wait":"1m","ack":`+receipts(third.Deliveries...)+`}`) }()
	require.Eventually(t, func() bool { return s.call("DELETE", "/v1/channels/q", "").status < 300 }, time.Minute, 5*time.Millisecond,
		"an empty queue can be deleted")
	failed := (<-polled).problem()
	require.Equal(t, domain.ChannelNotFound, failed.Code)
	require.Equal(t, 1, failed.Acked.Settled)
}

// A program that computes its keys, and has none just now, must not get the messages of others.
func TestPollForAnEmptyListOfKeys(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.publish("q", `{"routingKey":"k","payload":1}`)
	require.Equal(t, "0", s.sql(`select count(*) from leat.poll('q', routing_keys => '{}')`))
	s.must(422, "POST", "/v1/queues/q/poll", `{"routingKeys":[]}`)
	require.Len(t, read[api.PollResult](s.must(200, "POST", "/v1/queues/q/poll", `{"routingKeys":null,"wait":"5s"}`)).Deliveries, 1)
}

func TestMessagesOfOneConsumer(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	for range 4 {
		s.publish("q", `{"payload":1,"routingKey":"k"}`)
	}
	s.must(200, "POST", "/v1/queues/q/poll", `{"max":2}`, header{"Leat-Client": "billing"})
	held := read[api.PollResult](s.must(200, "POST", "/v1/queues/q/poll", `{"max":1}`, header{"Leat-Client": "mailer"})).Deliveries[0]
	for _, query := range []string{"", "&state=inFlight", "&routingKey=k", "&limit=1"} {
		page := read[api.MessagePage](s.must(200, "GET", "/v1/queues/q/messages?consumer=mailer"+query, ""))
		require.Len(t, page.Messages, 1, query)
		require.Equal(t, held.MessageID, page.Messages[0].MessageID, query)
		require.Empty(t, page.NextCursor, query)
	}
	s.must(422, "GET", "/v1/queues/q/messages?consumer=mailer&state=ready", "")
}
