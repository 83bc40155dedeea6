package amqp_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"testing"

	rabbithole "github.com/michaelklishin/rabbit-hole/v3"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/amqp/internal/management"
	"leat/api/client"
)

// script sends requests such as `201 PUT queues/v/q {}` to the management API.
func (u tenant) script(lines string) {
	u.t.Helper()
	for line := range strings.SplitSeq(strings.TrimSpace(lines), "\n") {
		parts := append(strings.SplitN(strings.TrimSpace(line), " ", 4), "")
		u.expect(must(strconv.Atoi(parts[0])), parts[1]+" /api/"+parts[2], parts[3])
	}
}

// Topology changes through the management API return the same status codes as in RabbitMQ 4.2.
func TestManagementChangesTopology(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	admin.apply(`{users: {clerk: {}}, vhosts: {w: {}, v: {permissions: {clerk: {configure: ^m, write: ^m, read: ^m}}}}}`, client.ConfigurationOptions{})
	admin.script(`
		201 PUT queues/v/q
		204 PUT queues/v/q {"durable":false}
		400 PUT queues/v/q {"durable":true}
		201 PUT queues/v/used {"durable":"true","auto_delete":"false","arguments":[]}
		201 PUT queues/v/stream {"durable":true,"arguments":{"x-queue-type":"stream"}}
		400 PUT queues/v/bad {"durable":"x"}
		400 PUT queues/v/bad {
		400 PUT queues/v/bad {"arguments":{"x-message-ttl":"a"}}
		401 PUT queues/v/amq.x
		201 PUT exchanges/v/e {"type":"topic"}
		204 PUT exchanges/v/e {"type":"topic"}
		400 PUT exchanges/v/e {"type":"fanout"}
		400 PUT exchanges/v/bad {"type":"x"}
		204 PUT exchanges/v/amq.topic {"type":"topic","durable":true}
		401 PUT exchanges/v/amq.default {"durable":true}
		201 PUT exchanges/v/next
		201 POST bindings/v/e/e/q/q {"routing_key":"a.#"}
		201 POST bindings/v/e/e/q/q {"routing_key":"a.#"}
		201 POST bindings/v/e/e/e/next {"routing_key":"k"}
		400 POST bindings/v/e/amq.match/q/q {"arguments":{"x-match":"no"}}
		404 POST bindings/v/e/none/q/q
		404 POST bindings/v/e/e/q/none
		401 POST bindings/v/e/amq.default/q/q
		200 GET bindings/v/e/e/q/q/a.%2523
		200 GET bindings/v/e/e/q/q/a.%23
		404 DELETE bindings/v/e/e/q/q/other
		401 DELETE bindings/v/e/amq.default/q/q/q
		204 DELETE bindings/v/e/e/e/next/k
		404 GET bindings/v/e/e/e/next/k`)
	ch := admin.in("v")
	must(ch.QueueDeclare("q", false, false, false, false, nil))
	must(ch.QueueDeclare("locked", false, false, true, false, nil))
	publish(t, ch, "e", "a.b", texts("1")...)
	deliveries := consume(t, ch, "used")
	admin.as("clerk").script(`
		201 PUT queues/v/mine
		401 PUT queues/v/other
		401 PUT queues/v/q
		401 PUT queues/v/q%0A
		401 PUT queues/w/mine
		401 PUT queues/v/more {"arguments":{"x-dead-letter-exchange":"e"}}
		401 PUT queues/v/more {"arguments":{"x-dead-letter-exchange":""}}
		401 POST bindings/v/e/e/q/mine
		401 DELETE bindings/v/e/e/q/q/a.%23
		401 DELETE queues/v/q/contents
		401 DELETE queues/v/q
		401 DELETE exchanges/v/e
		204 DELETE queues/v/mine`)
	admin.script(`
		400 DELETE queues/v/q?if-empty=true
		400 DELETE queues/v/used?if-unused=true
		400 DELETE queues/v/locked
		400 DELETE queues/v/stream/contents
		400 DELETE exchanges/v/e?if-unused=true
		401 DELETE exchanges/v/amq.topic
		404 DELETE queues/v/none
		404 DELETE queues/v/none/contents
		404 DELETE exchanges/v/none
		204 DELETE queues/v/q/contents
		204 DELETE queues/v/q?if-empty=true
		204 DELETE exchanges/v/e?if-unused=true
		204 DELETE queues/v/used
		404 GET queues/v/used`)
	_, more := <-deliveries
	require.False(t, more, "the consumer is cancelled")
	admin.expect(400, "PUT /api/queues/v/"+strings.Repeat("q", 256), "")
	admin.expect(400, "POST /api/bindings/v/e/amq.fanout/q/stream", `{"routing_key":"`+strings.Repeat("k", 256)+`"}`)
	admin.expect(400, "PUT /api/queues/a%00b/q", "")
	require.Contains(t, admin.expect(200, "GET /v1/events?channel=v.stream", ""), `"actor":"admin"`)
}

func TestManagementKeepsNamesApart(t *testing.T) {
	t.Parallel()
	tenant{broker: start(t), t: t}.script(`
		201 PUT queues/%2F/a%2Fb
		201 PUT queues/%2F/%2F
		404 DELETE queues/%2F/a%01b
		404 DELETE queues/%2F/%01
		404 DELETE queues/%01/a%2Fb
		201 PUT queues/%2F/a%01b
		200 GET queues/%2F/a%01b
		400 PUT queues/%2F/%0A
		204 PUT queues/%2F/a%2Fb%0D%0A
		204 DELETE queues/%2F/a%2Fb%0A
		404 GET queues/%2F/a%2Fb
		200 GET queues/%2F/%2F`)
}

// The management API rejects cross-site requests that make changes (CSRF). Authentication would not stop them: a
// browser resends cached credentials automatically, and a broker without users requires none.
func TestManagementRefusesChangesFromOtherSites(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	for _, line := range management.Routes() {
		if method, route, _ := strings.Cut(line, " "); method != http.MethodGet {
			call := must(http.NewRequestWithContext(t.Context(), method, u.URL()+parameter.ReplaceAllString(route, "x"), strings.NewReader("{}")))
			call.Header.Set("Sec-Fetch-Site", "cross-site")
			got, err := http.DefaultClient.Do(call)
			require.NoError(t, err)
			body := must(io.ReadAll(got.Body))
			require.NoError(t, got.Body.Close())
			require.Contains(t, string(body), api.CrossOrigin, line)
		}
	}
}

// A binding can be looked up and deleted by the key in the Location header returned at its creation, as tools do.
func TestBindingsAreFoundByTheirKeys(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	hole := u.hole()
	u.changed(hole.DeclareQueue("/", "a b/c", rabbithole.QueueSettings{Durable: true}))
	var bindings []rabbithole.BindingInfo
	for _, b := range []rabbithole.BindingInfo{
		{Source: "amq.topic"},
		{Source: "amq.topic", RoutingKey: "~"},
		{Source: "amq.topic", RoutingKey: "a b/~%41+é.#"},
		{Source: "amq.fanout", RoutingKey: "k", Arguments: map[string]any{"ignored": 1}},
		{Source: "amq.headers"},
		{Source: "amq.headers", Arguments: map[string]any{"n": 1, "list": []any{1.5, "<"}, "table": map[string]any{"bb": nil, "c": true}}},
		{Source: "amq.headers", Arguments: map[string]any{"n": 2, "x-match": "any-with-x", "x-y": "z"}},
	} {
		b.Destination, b.DestinationType = "a b/c", "queue"
		created, err := hole.DeclareBinding("/", b)
		u.changed(created, err)
		b.PropertiesKey = must(url.PathUnescape(path.Base(created.Header.Get("Location"))))
		bindings = append(bindings, b)
	}
	for i, b := range bindings {
		var keys []string
		for _, listed := range must(hole.ListQueueBindings("/", "a b/c")) {
			keys = append(keys, listed.Source+" "+listed.PropertiesKey)
		}
		require.Len(t, keys, 1+len(bindings)-i)
		require.Contains(t, keys, b.Source+" "+b.PropertiesKey)
		u.changed(hole.DeleteBinding("/", b))
	}
	require.Len(t, must(hole.ListQueueBindings("/", "a b/c")), 1)
}

func TestManagementOfUsersAndVHosts(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	admin.script(`
		201 PUT users/app {"password":"long enough","tags":"management"}
		400 PUT users/bad {"password":"long enough"}
		400 PUT users/bad {"password_hash":"c2FsdA==","tags":""}
		204 PUT vhosts/v
		204 PUT permissions/v/app {"configure":".*","write":".*","read":".*"}
		404 GET users/bad/permissions
		404 DELETE users/bad`)
	require.Contains(t, admin.expect(400, "PUT /api/users/guest", `{"password":"guest","tags":[]}`), "8 to 1000 bytes")
	require.Contains(t, admin.expect(400, "PUT /api/users/bad", `{"password_hash":"c2FsdA==","tags":""}`), "leat user create")
	require.JSONEq(t, `[{"vhost":"v"}]`, admin.expect(200, "GET /api/users/app/permissions?columns=vhost", ""))
	conn := must(rabbit.Dial("amqp://app:long%20enough@" + admin.address + "/v"))
	closed, ch := conn.NotifyClose(make(chan *rabbit.Error, 1)), open(t, conn)
	admin.script(`204 PUT users/app {"password":"long enough","tags":["management"]}`)
	require.NotContains(t, admin.expect(200, "GET /v1/events?kind=user.altered", ""), "app", "a new hash would close the connection")
	scene{ch, t}.queue("orders", nil, "sales")
	publish(t, ch, "sales", "", texts("1")...)

	var many []string
	for i := range 100 {
		many = append(many, fmt.Sprintf("v.e%d: {kind: exchange, type: fanout, amqp: {vhost: v}}", i))
	}
	admin.apply(`channels: {kept: {}, v.native: {}, `+strings.Join(many, ",")+`}`, client.ConfigurationOptions{})
	admin.script(`
		409 DELETE vhosts/v
		200 GET queues/v/orders
		204 DELETE queues/v/native
		204 DELETE vhosts/v
		404 DELETE vhosts/v
		204 DELETE vhosts/%2F
		204 PUT users/app {"tags":"monitoring, administrator"}`)
	require.Equal(t, rabbit.ConnectionForced, (<-closed).Code)
	left := must(admin.Configuration(t.Context()))
	require.Len(t, left.Channels, 1)
	require.Contains(t, left.Channels, "kept")
	require.Empty(t, left.VHosts)
	require.Equal(t, rabbithole.UserTags{"administrator"}, must(admin.hole().GetUser("app")).Tags)
	require.Contains(t, admin.expect(200, "GET /v1/users/app", ""), `"password":false`)
	admin.script("204 DELETE users/app\n404 GET users/app")
}

// The management API serves the requests and fields that NServiceBus's BrokerVerifier uses.
func TestNServiceBusVerifiesTheBroker_Long(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	var overview struct {
		Version string `json:"rabbitmq_version"`
		Off     *bool  `json:"disable_stats"`
	}
	require.NoError(t, json.Unmarshal([]byte(u.expect(200, "GET /api/overview", "")), &overview))
	require.Regexp(t, `^4\.\d+\.\d+$`, overview.Version)
	require.Equal(t, new(false), overview.Off)
	require.Contains(t, u.expect(200, "GET /api/feature-flags?columns=name,state", ""), `{"name":"stream_queue","state":"enabled"}`)

	ch := u.in("/")
	declare(t, ch, "sales.in", rabbit.Table{"x-queue-type": "quorum"})
	declare(t, ch, "endless", rabbit.Table{"x-queue-type": "quorum", "x-delivery-limit": -1})
	declare(t, ch, "once", rabbit.Table{"x-queue-type": "quorum", "x-delivery-limit": 0})
	declare(t, ch, "classic", nil)
	require.JSONEq(t, `[{},{"delivery_limit":"unlimited"},{"delivery_limit":0},{"delivery_limit":20}]`, u.expect(200, "GET /api/queues?columns=delivery_limit", ""))
	u.expect(204, "PUT /api/policies/%2F/nsb.sales.in.delivery-limit",
		`{"pattern":"^sales\\.in$","apply-to":"quorum_queues","definition":{"delivery-limit":100000},"priority":0}`)
	require.JSONEq(t, `{"type":"quorum","delivery_limit":100000,"policy":"nsb.sales.in.delivery-limit","effective_policy_definition":{"delivery-limit":100000}}`,
		u.expect(200, "GET /api/queues/%2F/sales.in?columns=type,delivery_limit,policy,effective_policy_definition", ""))
	publish(t, ch, "", "sales.in", texts("order")...)
	for range 25 {
		require.NoError(t, scene{ch, t}.get("sales.in").Reject(true))
	}
}
