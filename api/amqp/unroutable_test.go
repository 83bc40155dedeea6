package amqp_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

func twoBrokers(t *testing.T) (a, b tenant) {
	t.Helper()
	_, database := dbtest.BorrowURL(t)
	return tenant{broker: serve(t, database), t: t}, tenant{broker: serve(t, database), t: t}
}

// awaitDropping waits until the doctor reports these findings of LeatUnroutable, and no others.
func (u tenant) awaitDropping(details ...string) {
	u.t.Helper()
	var found []string
	for began := time.Now(); time.Since(began) < time.Minute; <-time.After(100 * time.Millisecond) {
		examination, err := u.Examine(u.t.Context())
		require.NoError(u.t, err)
		found = nil
		for _, check := range examination.Checks {
			if check.Alert == "LeatUnroutable" {
				found = append(found, strings.Replace(check.Detail, " in the last 10 minutes", "", 1))
			}
		}
		if slices.Equal(found, details) {
			return
		}
	}
	require.Equal(u.t, details, found)
}

func TestUnroutableMessagesAreReported_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	a, b := twoBrokers(t)
	ch := a.in("/")
	declare(t, ch, "tasks", nil)
	for _, exchange := range []string{"shop", "filter"} {
		require.NoError(t, ch.ExchangeDeclare(exchange, "direct", true, false, false, false, nil))
		require.NoError(t, ch.QueueBind("tasks", "wanted", exchange, false, nil))
	}
	publish(t, ch, "filter", "other", texts("1")...)
	publish(t, ch, "filter", "wanted", texts("1")...)
	publish(t, ch, "shop", "renamed", texts("1", "2", "3", "4", "5")...)
	publish(t, ch, "shop", "wanted", texts("1")...)
	publish(t, ch, "", "taks", texts("1", "2")...)
	publish(t, b.in("/"), "", "tasks", texts("1")...)
	tx := b.in("/")
	require.NoError(t, tx.Tx())
	require.NoError(t, tx.Publish("", "taks", false, false, texts("1")[0]))
	require.NoError(t, tx.TxCommit())
	for _, vhost := range []string{"one", "two"} {
		publish(t, a.in(vhost), "", "", texts("1")...)
	}
	const unknown = "exchange (unknown) got 2 messages, and 2 reached no queue"
	b.awaitDropping(
		"exchange shop.exchange got 6 messages, and 5 reached no queue",
		`exchange amq.default got 4 messages, and 3 reached no queue; the last was for the missing queue "taks" in the virtual host "/"`,
		unknown)
	metrics := b.expect(200, "GET /metrics", "")
	for _, sample := range []string{
		`unroutable_messages{exchange="filter.exchange"} 1`, `dropped_messages{exchange="filter.exchange"} 0`,
		`unroutable_messages{exchange="shop.exchange"} 5`, `dropped_messages{exchange="shop.exchange"} 5`,
		`unroutable_messages{exchange="amq.default"} 3`, `unroutable_messages{exchange="(unknown)"} 2`,
	} {
		require.Contains(t, metrics, "leat_exchange_"+sample+"\n")
	}

	a.apply(`vhosts: {/: {expectations: {e: {pattern: '^(shop|amq\.default)$', expectedAlerts: [LeatUnroutable]}}}}`, client.ConfigurationOptions{})
	b.awaitDropping(unknown)
	metrics = a.expect(200, "GET /metrics", "")
	require.Contains(t, metrics, `leat_exchange_alert_expected{alert="LeatUnroutable",exchange="amq.default"} 1`)
	require.Contains(t, metrics, `leat_exchange_alert_expected{alert="LeatUnroutable",exchange="shop.exchange"} 1`)

	// The findings end with their causes, without further messages.
	a.apply(`vhosts: {/: {}}`, client.ConfigurationOptions{})
	require.NoError(t, ch.ExchangeBind("filter", "renamed", "shop", false, nil))
	require.NoError(t, ch.QueueBind("tasks", "renamed", "filter", false, nil))
	declare(t, ch, "taks", nil)
	b.awaitDropping(unknown)
}

func TestUnknownVHostIsRefused(t *testing.T) {
	t.Parallel()
	a, b := twoBrokers(t)
	refused := func(u tenant, vhost string) {
		t.Helper()
		_, err := u.connect(vhost)
		require.Error(t, err, vhost)
	}
	a.expect(204, "PUT /api/vhosts/%2F", "{}")
	declare(t, b.in("undeclared"), "q", nil)
	declare(t, b.in("/"), "foreign.q", nil)
	a.apply(`channels: {implicit.q: {}}`, client.ConfigurationOptions{})

	a.expect(204, "PUT /api/vhosts/shop", "{}")
	for _, vhost := range []string{"shpo", "foreign", "implici", "\xff\x00"} {
		refused(b, vhost)
	}
	require.Contains(t, b.expect(404, "PUT /api/queues/shpo/q", "{}"), "PUT /api/vhosts/")
	b.expect(404, "PUT /api/exchanges/shpo/amq.topic", `{"type":"topic","durable":true}`)
	b.expect(404, "POST /api/bindings/shpo/e/amq.topic/e/amq.direct", "{}")
	refused(b, "shpo")
	a.apply(`vhosts: {filed: {}}`, client.ConfigurationOptions{})
	a.expect(204, "POST /api/definitions", `{"vhosts":[{"name":"imported"}]}`)
	for _, vhost := range []string{"imported", "filed", "shop", "undeclared", "implicit", "/"} {
		b.in(vhost)
	}
	a.expect(204, "DELETE /api/vhosts/shop", "")
	refused(b, "shop")

	// A user without access cannot tell which virtual hosts exist.
	admin := administer(t, a.broker)
	_, err := admin.CreateUser(t.Context(), api.UserSpec{Name: "clerk"})
	require.NoError(t, err)
	clerk := admin.as("clerk")
	clerk.expect(401, "PUT /api/queues/filed/q", "{}")
	clerk.expect(401, "PUT /api/queues/shpo/q", "{}")
	clerk.broker = b.broker
	require.Eventually(t, func() bool { // until the other broker has heard of the first user, it admits everybody
		_, err := b.connect("/")
		return err != nil
	}, timeout, 10*time.Millisecond)
	refused(clerk, "filed")
	admin.expect(204, "PUT /api/permissions/fresh/clerk", `{"configure":"","write":"","read":".*"}`)
	clerk.in("fresh")
}
