package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestG4OnlyAPollWithMaxGetsABatchOfAKey(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode":"fifo"}`)
	s.publish("q", strings.Repeat(`{"payload":1,"routingKey":"a"},`, 4)+`{"payload":2,"routingKey":"b"}`)
	poll := func(body string) []api.Delivery {
		return read[api.PollResult](s.must(200, "POST", "/v1/queues/q/poll", body)).Deliveries
	}
	got := poll(``)
	require.Len(t, got, 2)
	got = poll(`{"max":null,"ack":` + receipts(got...) + `}`)
	require.Len(t, got, 1)
	require.Len(t, poll(`{"max":10,"ack":`+receipts(got...)+`}`), 2)
}
