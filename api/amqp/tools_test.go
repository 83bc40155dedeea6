package amqp_test

import (
	"bytes"
	"encoding/json"
	"io"
	"mime/multipart"
	"net/http"
	"net/netip"
	"net/url"
	"os/exec"
	"strings"
	"testing"
	"time"

	rabbithole "github.com/michaelklishin/rabbit-hole/v3"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/migrations/dbtest"
)

func (u tenant) hole() *rabbithole.Client {
	u.t.Helper()
	hole, err := rabbithole.NewClient(u.URL(), "any", u.token)
	require.NoError(u.t, err)
	return hole
}

// must returns the value, or panics on an error, which fails the test.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// changed checks the response to a change that rabbit-hole has requested.
func (u tenant) changed(response *http.Response, err error) {
	u.t.Helper()
	require.NoError(u.t, err)
	require.NoError(u.t, response.Body.Close())
	require.Less(u.t, response.StatusCode, http.StatusMultipleChoices)
}

// shop returns an administrator and a member of the virtual host shop, whose queue orders has two ready messages and an unacked one.
func shop(t *testing.T) (admin, clerk tenant) {
	t.Helper()
	admin = administer(t, start(t))
	admin.apply(`{users: {clerk: {}}, channels: {secret: {}}}`, client.ConfigurationOptions{})
	hole := admin.hole()
	admin.changed(hole.PutVhost("shop", rabbithole.VhostSettings{}))
	admin.changed(hole.UpdatePermissionsIn("shop", "clerk", rabbithole.Permissions{Configure: ".*", Write: ".*", Read: ".*"}))
	admin.changed(hole.PutPolicy("shop", "bounded", rabbithole.Policy{Pattern: "^orders$", ApplyTo: "queues", Definition: rabbithole.PolicyDefinition{"max-length": 9}}))
	clerk = admin.as("clerk")
	ch := clerk.in("shop")
	scene{ch, t}.queue("orders", rabbit.Table{"x-message-ttl": 3_600_000}, "sales")
	declare(t, ch, "orders/late", nil)
	publish(t, ch, "sales", "", texts("1", "2", "3")...)
	require.NoError(t, ch.Qos(1, 0, false))
	next(t, must(ch.Consume("orders", "till", false, true, false, false, rabbit.Table{"x-priority": 1})))
	return admin, clerk
}

func TestRabbitHoleReads_Long(t *testing.T) {
	t.Parallel()
	_, clerk := shop(t)
	hole := clerk.hole()
	overview := must(hole.Overview())
	require.Equal(t, []int{3, 2, 1}, []int{overview.QueueTotals.Messages, overview.ObjectTotals.Queues, overview.ObjectTotals.Consumers})
	port := netip.MustParseAddrPort(clerk.address).Port()
	require.Equal(t, map[string]rabbithole.Port{"amqp": rabbithole.Port(port)}, must(hole.ProtocolPorts()))
	require.Equal(t, "clerk", must(hole.Whoami()).Name)
	require.Equal(t, "leat", must(hole.GetClusterName()).Name)
	require.Len(t, must(hole.ListVhosts()), 1)
	require.Equal(t, 3, must(hole.GetVhost("shop")).Messages)

	require.Len(t, must(hole.ListQueues()), 2)
	require.Equal(t, 2, must(hole.PagedListQueuesWithParametersIn("shop", url.Values{"page": {"1"}, "page_size": {"1"}})).PageCount)
	queue := must(hole.GetQueue("shop", "orders"))
	require.Equal(t, []any{2, 1, 1, "bounded", "classic"}, []any{queue.MessagesReady, queue.MessagesUnacknowledged, queue.Consumers, queue.Policy, queue.Type})
	require.Equal(t, map[string]any{"x-message-ttl": 3_600_000.0}, queue.Arguments)
	require.Equal(t, "till", (*queue.ConsumerDetails)[0].ConsumerTag)
	_, err := hole.GetQueue("/", "secret")
	require.ErrorContains(t, err, "Error 404 (Object Not Found)")

	require.Len(t, must(hole.ListExchangesIn("shop")), 7)
	require.Equal(t, "fanout", must(hole.GetExchange("shop", "sales")).Type)
	require.Len(t, must(hole.ListBindings()), 3)
	require.Len(t, must(hole.ListQueueBindings("shop", "orders")), 2)
	require.Equal(t, "orders", must(hole.ListExchangeBindingsWithSource("shop", "sales"))[0].Destination)
	require.Equal(t, "^orders$", must(hole.GetPolicy("shop", "bounded")).Pattern)

	consumer, connection := must(hole.ListConsumersIn("shop"))[0], must(hole.ListConnections())[0]
	require.Equal(t, []any{"orders", 1, true, map[string]any{"x-priority": 1.0}}, []any{consumer.Queue.Name, consumer.PrefetchCount, consumer.Exclusive, consumer.Arguments})
	require.Equal(t, connection.PeerPort, consumer.ChannelDetails.PeerPort)
	require.Equal(t, []any{"running", "clerk", rabbithole.Port(port)}, []any{connection.State, connection.User, connection.Port})

	require.Equal(t, "ok", must(hole.HealthCheckAlarms()).Status)
	require.Equal(t, "ok", must(hole.HealthCheckVirtualHosts()).Status)
	require.Equal(t, "ok", must(hole.HealthCheckNodeIsQuorumCritical()).Status)
	require.Equal(t, uint(port), must(hole.HealthCheckPortListener(uint(port))).Port)
	require.Equal(t, "failed", must(hole.HealthCheckProtocolListener(rabbithole.MQTT)).Status)
	_, err = hole.ListDefinitions()
	require.ErrorContains(t, err, "403")
}

func TestRabbitHoleMovesDefinitions_Long(t *testing.T) {
	t.Parallel()
	admin, _ := shop(t)
	require.Equal(t, ".*", must(admin.hole().GetPermissionsIn("shop", "clerk")).Read)
	exported, fresh := must(admin.hole().ListVhostDefinitions("shop")), administer(t, start(t))
	require.Len(t, *exported.Queues, 2)
	fresh.changed(fresh.hole().UploadVhostDefinitions(exported, "shop"))
	require.Equal(t, exported, must(fresh.hole().ListVhostDefinitions("shop")))
	fresh.changed(fresh.hole().UploadDefinitions(must(admin.hole().ListDefinitions())))
	require.Len(t, must(fresh.hole().ListQueues()), 3)
}

// The management API serves the requests and fields that KEDA's RabbitMQ scaler uses.
func TestKEDAReadsItsMetrics_Long(t *testing.T) {
	t.Parallel()
	admin, clerk := shop(t)
	type rate struct{ Rate float64 }
	type queue struct {
		Name     string
		Messages int
		Ready    int `json:"messages_ready"`
		Unacked  int `json:"messages_unacknowledged"`
		Rates    struct {
			Publish rate `json:"publish_details"`
			Deliver rate `json:"deliver_get_details"`
		} `json:"message_stats"`
	}
	read := func(u tenant, path string, into any) {
		require.NoError(t, json.Unmarshal([]byte(u.expect(http.StatusOK, "GET /api/queues/"+path, "")), into))
	}
	var one queue
	require.EventuallyWithT(t, func(t *assert.CollectT) { // poll, because rates come from statistics that are updated asynchronously
		read(clerk, "shop/orders", &one)
		assert.Positive(t, min(one.Rates.Publish.Rate, one.Rates.Deliver.Rate))
	}, 3*timeout, 100*time.Millisecond)
	require.Equal(t, []int{3, 2, 1}, []int{one.Messages, one.Ready, one.Unacked})
	require.InDelta(t, 3, one.Rates.Publish.Rate/one.Rates.Deliver.Rate, 0.01)
	read(clerk, "shop/"+url.QueryEscape("orders/late"), &one)
	require.Equal(t, queue{Name: "orders/late"}, one)
	read(admin, "%2F/secret", &one)

	for pattern, want := range map[string]int{"^orders.*$": 2, "late$": 1, "^none": 0} {
		var page struct {
			Items []queue
			Pages int `json:"page_count"`
		}
		read(clerk, "shop?page=1&use_regex=true&pagination=false&name="+url.QueryEscape(pattern)+"&page_size=100", &page)
		require.Len(t, page.Items, want, pattern)
		require.LessOrEqual(t, page.Pages, 1)
	}
	require.Equal(t, 2, must(clerk.in("shop").QueueDeclarePassive("orders", false, false, false, false, rabbit.Table{})).Messages)
}

// Terraform's provider makes these calls of rabbit-hole to create, read and update a virtual host.
func TestTerraformManagesAVHost(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	hole := admin.hole()
	admin.changed(hole.PutVhost("shop", rabbithole.VhostSettings{}))
	require.Empty(t, must(hole.GetVhostLimits("shop")))
	admin.changed(hole.DeleteVhostLimits("shop", rabbithole.VhostLimits{"max-connections", "max-queues"}))

	require.JSONEq(t, `[]`, admin.expect(200, "GET /api/vhost-limits", ""))
	require.Contains(t, admin.expect(400, "PUT /api/vhost-limits/shop/max-queues", `{"value":9}`), "cannot limit")
	admin.script("404 GET vhost-limits/none\n404 DELETE vhost-limits/none/max-queues")
}

// rabbitmqadmin 2 rejects a whole response if one of these fields is absent.
func TestRabbitmqadminFindsItsFields_Long(t *testing.T) {
	t.Parallel()
	admin, clerk := shop(t)
	for path, fields := range map[string]string{
		"overview": `cluster_name node erlang_version erlang_full_version rabbitmq_version product_name product_version statistics_db_event_queue
			churn_rates.connection_created churn_rates.connection_closed churn_rates.channel_created churn_rates.channel_closed
			churn_rates.queue_declared churn_rates.queue_created churn_rates.queue_deleted
			queue_totals.messages queue_totals.messages_details.rate queue_totals.messages_ready_details.rate
			queue_totals.messages_unacknowledged_details.rate object_totals.consumers message_stats`,
		"consumers": "consumer_tag active ack_required prefetch_count exclusive arguments consumer_timeout queue.vhost channel_details.peer_port",
		"users":     "name tags password_hash",
	} {
		var response any
		require.NoError(t, json.Unmarshal([]byte(admin.expect(200, "GET /api/"+path, "")), &response))
		if list, ok := response.([]any); ok {
			response = list[0]
		}
		for field := range strings.FieldsSeq(fields) {
			value := response
			for name := range strings.SplitSeq(field, ".") {
				parent, _ := value.(map[string]any)
				value = parent[name]
			}
			require.NotNil(t, value, "%s has no %s", path, field)
		}
	}

	ch := clerk.in("shop")
	declare(t, ch, "turns", rabbit.Table{"x-single-active-consumer": true, "x-consumer-timeout": 600_000})
	for _, tag := range []string{"first", "second"} {
		must(ch.Consume("turns", tag, false, false, false, false, nil))
	}
	const want = `[{"active":true,"consumer_tag":"first","consumer_timeout":600000},{"active":false,"consumer_tag":"second","consumer_timeout":600000},
		{"active":true,"consumer_tag":"till","consumer_timeout":0}]`
	assert.JSONEq(t, want, admin.expect(200, "GET /api/consumers?columns=active,consumer_tag,consumer_timeout", ""))
}

func TestDefinitionsAreUploadedAsAForm(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	upload := func(field string) int {
		var body bytes.Buffer
		form := multipart.NewWriter(&body)
		require.NoError(t, form.WriteField("redirect", "/"))
		must(io.WriteString(must(form.CreateFormFile(field, "definitions.json")), `{"queues": [{"name": "uploaded", "vhost": "/", "durable": true}]}`))
		require.NoError(t, form.Close())
		request := must(http.NewRequestWithContext(t.Context(), http.MethodPost, admin.URL()+"/api/definitions", &body))
		request.Header.Set("Content-Type", form.FormDataContentType())
		request.SetBasicAuth("any", admin.token)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		return response.StatusCode
	}
	require.Equal(t, http.StatusBadRequest, upload("other"))
	require.Equal(t, http.StatusNoContent, upload("file"))
	admin.script("200 GET queues/%2F/uploaded")
}

// The checks send their password only after a challenge, and only for RabbitMQ's realm.
func TestNagiosChecks_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("check_rabbitmq_overview"); err != nil {
		dbtest.Missing(t, "Nagios's checks, because nagios-plugins-rabbitmq is not installed")
	}
	_, clerk := shop(t)
	address := must(url.Parse(clerk.URL()))
	for check, want := range map[string]string{
		"overview": "messages=3", "aliveness --vhost shop": "vhost: shop",
		"queue --vhost shop --queue orders": "messages_ready=2", "connections": "connections=1",
	} {
		args := append(strings.Fields("check_rabbitmq_"+check), "-H", address.Hostname(), "--port", address.Port(), "-u", "clerk", "-p", clerk.token)
		output, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
		assert.NoError(t, err, "%s: %s", check, output)
		assert.Contains(t, string(output), want, check)
	}
}

// rabbitmqadmin 2 cannot decode definitions that lack one of these lists.
func TestDefinitionsHaveEmptyLists(t *testing.T) {
	t.Parallel()
	anonymous := tenant{broker: start(t), t: t}
	for path, lists := range map[string]string{
		"definitions":     "users vhosts permissions parameters policies queues exchanges bindings",
		"definitions/%2F": "parameters policies queues exchanges bindings",
	} {
		exported := anonymous.expect(200, "GET /api/"+path, "")
		for name := range strings.FieldsSeq(lists) {
			assert.Contains(t, exported, `"`+name+`":[`, path)
		}
		anonymous.expect(204, "POST /api/"+path, exported)
	}
}
