package amqp_test

import (
	"encoding/json"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	definitions "leat/commands/rabbitmq"
)

func TestImportedQueueEqualsDeclared(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	cases := map[string]rabbit.Table{
		"plain":    nil,
		"quorum":   {"x-queue-type": "quorum"},
		"limited":  {"x-max-length": 10, "x-message-ttl": 60_000, "x-max-priority": 20, "x-delivery-limit": 3},
		"single":   {"x-single-active-consumer": true, "x-overflow": "reject-publish", "x-expires": 3_600_000},
		"dlx":      {"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": "failed"},
		"late dlx": {"x-dead-letter-exchange": "late"},
		"dlq":      {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "plain"},
		"stream":   {"x-queue-type": "stream", "x-max-age": "7D", "x-max-length-bytes": 1 << 30},
	}
	queues := []rabbit.Table{{"name": "classic", "arguments": rabbit.Table{"x-queue-type": "classic"}}}
	for name, arguments := range cases {
		queues = append(queues, rabbit.Table{"name": name, "durable": true, "arguments": arguments})
	}
	file, err := json.Marshal(rabbit.Table{"queues": queues, "exchanges": []rabbit.Table{{"name": "dlx", "type": "fanout"}}})
	require.NoError(t, err)
	imported, _, err := definitions.Convert(file)
	require.NoError(t, err)
	file, err = json.Marshal(imported)
	require.NoError(t, err)
	_, err = b.ApplyConfiguration(t.Context(), file, client.ConfigurationOptions{})
	require.NoError(t, err)
	plan, err := b.PlanConfiguration(t.Context(), file, client.ConfigurationOptions{})
	require.NoError(t, err)
	require.Empty(t, plan.Changes)

	declare(t, ch, "classic", nil)
	for name, arguments := range cases {
		declare(t, ch, name, arguments)
		declare(t, ch, "declared "+name, arguments)
	}
	require.NoError(t, ch.ExchangeDeclare("late", "fanout", true, false, false, false, nil))
	exported, err := b.Configuration(t.Context())
	require.NoError(t, err)
	for name := range cases {
		require.Equal(t, exported.Channels["declared "+name], exported.Channels[name], name)
	}
	require.Equal(t, new("late.exchange"), exported.Channels["late dlx"].Policy.DeadLetterTo)
	require.JSONEq(t, `{"x-queue-type": "quorum"}`, string(exported.Channels["quorum"].AMQP.Arguments))
	_, err = ch.QueueDeclare("quorum", true, false, false, false, nil)
	require.ErrorContains(t, err, "inequivalent arg 'x-queue-type'")
}
