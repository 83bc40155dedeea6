package amqp_test

import (
	"fmt"
	"strings"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/migrations/dbtest"
)

// A user who may configure a channel, but neither read nor consume it, cannot route its messages anywhere new. The routes that
// exist can be declared again, and stopped.
func TestRoutesNeedTheRightToReadTheirSource(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	admin := administer(t, serve(t, database))
	admin.apply(`
users:
  shop: {permissions: [{channels: '#', rights: [configure, publish]}, {channels: mine, rights: [consume]}]}
  member: {}
vhosts:
  /: {permissions: {member: {configure: '.*', write: '.*', read: '.*'}}}
channels:
  mine: {}
  errors: {}
  orders: {policy: {deadLetterTo: errors}}
  hub: {kind: exchange, type: topic}
links:
  - {source: hub, target: mine, match: {pattern: old}}
  - {source: hub, target: errors, match: {pattern: '#'}, enabled: false}`, client.ConfigurationOptions{})
	shop := admin.as("shop")
	links := must(admin.Links(t.Context(), client.LinksFilter{Source: "hub"})).Links
	disabled, enabled := fmt.Sprint("PATCH /v1/links/", links[0].ID), fmt.Sprint("PATCH /v1/links/", links[1].ID)

	shop.expect(200, "PUT /v1/links", `{"source":"hub","target":"mine","match":{"pattern":"old"}}`)
	shop.expect(200, enabled, `{"enabled":true,"rewriteKey":null}`)
	shop.expect(200, "PUT /v1/channels/orders", `{"policy":{"deadLetterTo":"errors"}}`)
	shop.expect(200, "PATCH /v1/channels/orders", `{"policy":{"deadLetterTo":"errors","lease":"1m"}}`)
	require.NoError(t, shop.in("/").QueueBind("mine", "old", "hub", false, nil))

	routes := [][2]string{
		{"PUT /v1/links", `{"source":"orders","target":"mine"}`},
		{"PUT /v1/links", `{"source":"hub","target":"mine","match":{"pattern":"new"}}`},
		{disabled, `{"enabled":true}`},
		{enabled, `{"rewriteKey":"k"}`},
		{"PATCH /v1/channels/orders", `{"policy":{"deadLetterKey":"k"}}`},
		{"PATCH /v1/channels/orders", `{"policy":{"deadLetterTo":"mine"}}`},
		{"PUT /v1/channels/a", `{"policy":{"deadLetterTo":"mine"}}`},
		{"PUT /v1/channels/b", `{"amqp":{"fallback":"mine"}}`},
		{"PUT /v1/channels/c", `{"amqp":{"vhost":"/","arguments":{"x-dead-letter-exchange":""}}}`},
		{"POST /api/bindings/%2F/e/hub/q/mine", `{"routing_key":"other"}`},
		{"PUT /api/queues/%2F/d", `{"durable":true,"arguments":{"x-dead-letter-exchange":"hub"}}`},
		{"PUT /api/queues/%2F/e", `{"durable":true,"arguments":{"x-dead-letter-exchange":""}}`},
		{"PUT /api/exchanges/%2F/f", `{"type":"direct","arguments":{"alternate-exchange":"hub"}}`},
	}
	send := func(route [2]string) (int, string) {
		method, path, _ := strings.Cut(route[0], " ")
		got := shop.send(request{method: method, path: path, body: route[1]})
		return got.status, got.body
	}
	before := admin.expect(200, "GET /v1/config", "")
	for _, route := range routes {
		status, body := send(route)
		assert.Contains(t, []int{401, 403}, status, route)
		assert.Contains(t, body, "needs the right consume or read", route)
	}
	require.ErrorContains(t, shop.in("/").QueueBind("mine", "#", "hub", false, nil), "ACCESS_REFUSED")
	require.JSONEq(t, before, admin.expect(200, "GET /v1/config", ""))

	shop.expect(200, enabled, `{"enabled":false}`)
	require.NoError(t, admin.as("member").in("/").QueueBind("mine", "#", "hub", false, nil))
	require.NoError(t, shop.in("/").QueueUnbind("mine", "#", "hub", nil))

	admin.expect(200, "PATCH /v1/users/shop", `{"permissions":[{"channels":"#","rights":["configure","read"]}]}`)
	for _, route := range routes {
		status, body := send(route)
		assert.Less(t, status, 300, "%s: %s", route, body)
	}

	admin.expect(200, "PATCH /v1/users/shop", `{"permissions":[{"channels":"#","rights":["configure"]}]}`)
	declare(t, shop.in("/"), "d", rabbit.Table{"x-dead-letter-exchange": "hub"})
	declare(t, shop.in("/"), "e", rabbit.Table{"x-dead-letter-exchange": ""})
	shop.expect(200, "PATCH /v1/channels/orders", `{"policy":{"deadLetterTo":""}}`)
}
