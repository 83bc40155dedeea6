package amqp_test

import (
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// A cumulative confirm does not cover a message that a full queue has rejected.
func TestConfirmsBesideRefusals(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "free", nil)
	declare(t, ch, "full", rabbit.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"})
	publish(t, ch, "", "full", texts("first")...)

	const n = 300
	ch = b.channel(t)
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan rabbit.Confirmation, n))
	for i := range n {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", []string{"free", "full"}[i%2], false, false, rabbit.Publishing{Body: []byte("x")}))
	}
	for i := range n {
		require.Equal(t, rabbit.Confirmation{DeliveryTag: uint64(i + 1), Ack: i%2 == 0}, <-confirms)
	}
}
