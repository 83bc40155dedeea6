package amqp_test

import (
	"encoding/json"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

func TestPoliciesHaveAllValuesOfArguments_Long(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	ch := u.in("/")
	declare(t, ch, "dead", nil)
	declare(t, ch, "old", rabbit.Table{"x-max-length": 1})
	publish(t, ch, "", "old", texts("kept")...)
	const zero = `{"pattern": "old|new", "definition": {"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"}}`
	require.Contains(t, u.expect(409, "PUT /api/policies/%2F/p", zero), "force")
	u.expect(204, "PUT /api/policies/%2F/p?force=true", zero)
	declare(t, ch, "new", nil)
	publish(t, ch, "", "new", texts("passed")...)
	require.Equal(t, []string{"kept", "passed"}, bodiesOf(t, ch, "dead"))

	exported, err := u.Configuration(t.Context())
	require.NoError(t, err)
	require.Nil(t, exported.Channels["new"].AMQP.PolicyArguments)
	fresh := tenant{broker: start(t), t: t}
	fresh.apply(string(must(json.Marshal(exported))), client.ConfigurationOptions{})
	publish(t, fresh.in("/"), "", "new", texts("copy")...)
	require.Equal(t, []string{"copy"}, bodiesOf(t, fresh.in("/"), "dead"))

	u.expect(204, "DELETE /api/policies/%2F/p", "")
	publish(t, ch, "", "old", texts("stays")...)
	require.Equal(t, []string{"stays"}, bodiesOf(t, ch, "old"))
}

func TestPolicyWithoutANewLimitEvictsNothing_Long(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	ch := u.in("/")
	declare(t, ch, "q", rabbit.Table{"x-max-length": 1})
	publish(t, ch, "", "q", texts("returned")...)
	taken := must(u.Poll(t.Context(), "q", api.PollRequest{}))
	publish(t, ch, "", "q", texts("new")...)
	must(u.Release(t.Context(), "q", taken[0].Receipt)) // puts the queue over its limit

	u.expect(204, "PUT /api/policies/%2F/p", `{"pattern": "q", "definition": {"dead-letter-exchange": ""}}`)
	u.expect(204, "DELETE /api/policies/%2F/p", "")
	require.Equal(t, []string{"returned", "new"}, bodiesOf(t, ch, "q"))
}

func TestHeadersBindingsDifferByKey(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	ch, match := serve(t, database).channel(t), rabbit.Table{"paid": true}
	declare(t, ch, "q", nil)
	routed := func() int {
		publish(t, ch, "amq.headers", "", rabbit.Publishing{Headers: match})
		return len(bodiesOf(t, ch, "q"))
	}
	for _, key := range []string{"", "a"} {
		require.NoError(t, ch.QueueBind("q", key, "amq.headers", false, match))
	}
	require.Equal(t, 1, routed())
	require.NoError(t, ch.QueueUnbind("q", "a", "amq.headers", match))
	require.Equal(t, 1, routed())

	// Simulate a headers exchange created by release 1.1.0, which stored bindings that differ only in their routing key
	// as a single link.
	_, err := pool.Exec(t.Context(), `update leat.channels set amqp = amqp - 'keyed' where kind = 'exchange'`)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("q", "a", "amq.headers", false, match))
	require.NoError(t, ch.QueueUnbind("q", "a", "amq.headers", match))
	require.Zero(t, routed())
}

func TestQuorumQueuesHavePriorities(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", rabbit.Table{"x-queue-type": "quorum"})
	publish(t, ch, "", "q", rabbit.Publishing{Body: []byte("normal")}, rabbit.Publishing{Body: []byte("high"), Priority: 5},
		rabbit.Publishing{Body: []byte("as high"), Priority: 200})
	require.Equal(t, []string{"high", "as high", "normal"}, bodiesOf(t, ch, "q"))
}
