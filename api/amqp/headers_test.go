package amqp_test

import (
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/migrations/dbtest"
)

// A headers exchange matches values by RabbitMQ's rules (testdata/rabbitmq/header_values.txt), whether routing runs in
// the broker or in the database.
func TestHeadersExchangeComparesWholeValues(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	ch := b.channel(t)
	require.NoError(t, ch.ExchangeDeclare("events", "headers", true, false, false, false, nil))
	declare(t, ch, "mine", nil)
	for _, wanted := range []rabbit.Table{{"a": []any{"eu"}}, {"a": rabbit.Table{"k": 1}}, {"a": []byte("acme"), "b": nil}} {
		require.NoError(t, ch.QueueBind("mine", "", "events", false, wanted))
	}
	for headers, copies := range map[string]int{
		`{"a": ["eu"]}`: 1, `{"a": ["eu", "us"]}`: 0, `{"a": {"k": 1}}`: 1, `{"a": {"k": 1, "l": 2}}`: 0, `{"b": 1}`: 0,
		`{"a": "acme", "b": 1}`: 1, `{"a": "YWNtZQ==", "b": 1, "amqp-values": {"a": "acme"}}`: 1, `{"a": "x", "b": 1, "amqp-values": ["a"]}`: 0,
		`{"a": "corrected", "b": 1, "amqp-values": {"a": "acme"}}`: 0, `{"b": 1, "amqp-values": {"a": "acme"}}`: 0,
		`{"a": "i\ufffd", "b": 1, "amqp-values": {"a": "acme"}}`: 1,
	} {
		_, err := b.Publish(t.Context(), "events.exchange", api.Message{Payload: []byte(`1`), Headers: []byte(headers)})
		require.NoError(t, err)
		_, err = pool.Exec(t.Context(), `select leat.publish('events.exchange', '1', headers => $1::jsonb)`, headers)
		require.NoError(t, err)
		routed, err := ch.QueuePurge("mine", false)
		require.NoError(t, err)
		require.Equal(t, 2*copies, routed, headers)
	}
}

// Importing RabbitMQ definitions makes an existing headers exchange compare whole header values, even if the broker has
// already cached the exchange's routes.
func TestImportedHeadersExchangeComparesWholeValues(t *testing.T) {
	t.Parallel()
	u := administer(t, start(t))
	u.expect(201, "PUT /v1/channels/events", `{"kind": "exchange", "type": "headers"}`)
	u.expect(201, "PUT /v1/channels/mine", `{}`)
	_, err := u.DeclareLink(t.Context(), api.LinkSpec{Source: "events", Target: "mine", Match: api.Match{Headers: []byte(`{"a": ["eu"]}`)}})
	require.NoError(t, err)
	ch := u.in("/")
	routed := func() []string {
		for _, list := range []string{`["eu"]`, `["eu","us"]`} {
			_, err := u.Publish(t.Context(), "events", api.Message{Payload: []byte(list), Headers: []byte(`{"a": ` + list + `}`)})
			require.NoError(t, err)
		}
		return bodiesOf(t, ch, "mine")
	}
	require.Len(t, routed(), 2)
	u.expect(204, "POST /api/definitions", `{"exchanges": [{"vhost": "/", "name": "events", "type": "headers", "durable": true}]}`)
	require.Equal(t, []string{`["eu"]`}, routed())
}
