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
	imported, _, err := definitions.Convert(file, "")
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

// The link to an alternate exchange counts as managed by the imported configuration, whether an argument or a policy
// names that exchange.
func TestAlternateLinksAreManaged(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	imported, _, err := definitions.Convert([]byte(`{"queues": [{"name": "unrouted"}],
		"exchanges": [{"name": "a", "type": "topic", "arguments": {"alternate-exchange": "strays"}}, {"name": "b", "type": "topic"}, {"name": "strays", "type": "fanout"}],
		"policies": [{"name": "p", "pattern": "^b$", "definition": {"alternate-exchange": "strays"}}],
		"bindings": [{"source": "strays", "destination": "unrouted", "destination_type": "queue"}]}`), "")
	require.NoError(t, err)
	file, err := json.Marshal(imported)
	require.NoError(t, err)
	u.apply(string(file), client.ConfigurationOptions{})
	plan, err := u.PlanConfiguration(t.Context(), file, client.ConfigurationOptions{})
	require.NoError(t, err)
	require.Empty(t, plan.UnmanagedLinks)

	var list struct{ Links []struct{ ID json.Number } }
	require.NoError(t, json.Unmarshal([]byte(u.expect(200, "GET /v1/links?target=strays.exchange", "")), &list))
	require.Len(t, list.Links, 2)
	for _, link := range list.Links {
		u.expect(204, "DELETE /v1/links/"+link.ID.String(), "")
	}
	plan, err = u.PlanConfiguration(t.Context(), file, client.ConfigurationOptions{})
	require.NoError(t, err)
	require.Len(t, plan.Changes, 2)
	u.apply(string(file), client.ConfigurationOptions{Prune: true})
	ch := u.in("/")
	publish(t, ch, "a", "unknown", texts("1")...)
	publish(t, ch, "b", "unknown", texts("2")...)
	require.Equal(t, []string{"1", "2"}, bodiesOf(t, ch, "unrouted"))
}
