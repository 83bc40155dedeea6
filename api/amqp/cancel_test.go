package amqp_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/client"
)

// AMQP cannot revoke a delivery. The channel stays open, and a late requeue does not bring the message back.
func TestCancelInFlight(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	require.NoError(t, ch.Qos(1, 0, false))
	declare(t, ch, "jobs", nil)
	deliveries := consume(t, ch, "jobs")
	receiveAndCancel := func(body string) (tag uint64) {
		publish(t, ch, "", "jobs", texts(body)...)
		d := next(t, deliveries)
		require.Equal(t, body, string(d.Body))
		page, err := b.Messages(t.Context(), "jobs", client.MessagesFilter{})
		require.NoError(t, err)
		require.Len(t, page.Messages, 1)
		require.NoError(t, b.CancelInFlight(t.Context(), "jobs", page.Messages[0].MessageID))
		return d.DeliveryTag
	}
	require.NoError(t, ch.Nack(receiveAndCancel("1"), false, true))
	require.NoError(t, ch.Ack(receiveAndCancel("2"), false))
	receiveAndCancel("3")
}
