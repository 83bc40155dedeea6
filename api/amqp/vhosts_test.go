package amqp_test

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// tenant is a test client of a broker. It authenticates with a token, which may be empty while the broker has no users.
type tenant struct {
	broker
	t     *testing.T
	token string
}

func (u tenant) connect(vhost string) (*rabbit.Connection, error) {
	conn, err := rabbit.DialConfig("amqp://any:"+u.token+"@"+u.address, rabbit.Config{Vhost: vhost})
	if err == nil {
		u.t.Cleanup(func() { _ = conn.Close() })
	}
	return conn, err
}

func (u tenant) in(vhost string) *rabbit.Channel {
	u.t.Helper()
	conn, err := u.connect(vhost)
	require.NoError(u.t, err)
	return open(u.t, conn)
}

// expect sends a request such as "GET /api/queues", and returns the body of the response.
func (u tenant) expect(status int, line, body string) string {
	u.t.Helper()
	method, path, _ := strings.Cut(line, " ")
	request, err := http.NewRequest(method, u.URL()+path, strings.NewReader(body))
	require.NoError(u.t, err)
	request.Header.Set("Content-Type", "application/json")
	if u.token != "" && strings.HasPrefix(path, "/v1/") {
		request.Header.Set("Authorization", "Bearer "+u.token)
	} else if u.token != "" {
		request.SetBasicAuth("any", u.token)
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(u.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(u.t, err)
	require.Equal(u.t, status, response.StatusCode, "%s: %s", line, text)
	return string(text)
}

// apply applies a configuration, and checks that nothing is left to change.
func (u tenant) apply(file string, options client.ConfigurationOptions) {
	u.t.Helper()
	_, err := u.ApplyConfiguration(u.t.Context(), []byte(file), options)
	require.NoError(u.t, err)
	plan, err := u.PlanConfiguration(u.t.Context(), []byte(file), options)
	require.NoError(u.t, err)
	require.Empty(u.t, plan.Changes)
}

func (u tenant) as(user string) tenant {
	u.t.Helper()
	token, err := u.CreateToken(u.t.Context(), user, api.TokenSpec{})
	require.NoError(u.t, err)
	u.token = token.Token
	return u
}

func administer(t *testing.T, b broker) tenant {
	t.Helper()
	_, err := b.CreateUser(t.Context(), api.UserSpec{Name: "admin", Role: "admin", Password: "a-long-password"})
	require.NoError(t, err)
	b.Client, err = client.New(strings.Replace(b.URL(), "//", "//admin:a-long-password@", 1), client.Options{})
	require.NoError(t, err)
	t.Cleanup(b.Close)
	return tenant{broker: b, t: t}.as("admin")
}

func bodiesOf(t *testing.T, ch *rabbit.Channel, queue string) (bodies []string) {
	t.Helper()
	for {
		d, ok, err := ch.Get(queue, true)
		require.NoError(t, err)
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(d.Body))
	}
}

func TestVHostsAreNamespaces(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	root, shop := u.in("/"), u.in("shop")
	declare(t, shop, "orders", rabbit.Table{"x-dead-letter-exchange": "dlx"})
	publish(t, root, "", "shop.orders", texts("unrouted")...)
	declare(t, root, "shop.orders", nil)
	publish(t, root, "", "shop.orders", texts("root")...)
	publish(t, shop, "", "orders", texts("shop")...)
	require.Equal(t, []string{"root"}, bodiesOf(t, root, "shop.orders"))

	// First declare channels whose Leat names collide with the dead-letter exchange's. They must not be mistaken for
	// it.
	require.NoError(t, root.ExchangeDeclare("shop.dlx", "fanout", true, false, false, false, nil))
	declare(t, shop, "dlx.exchange", nil)
	require.NoError(t, shop.ExchangeDeclare("dlx", "fanout", true, false, false, false, nil))
	for _, key := range []string{"old", "new", ""} {
		require.NoError(t, shop.QueueBind("dlx.exchange", key, "dlx", false, nil))
	}
	require.NoError(t, shop.QueueUnbind("dlx.exchange", "old", "dlx", nil))
	publish(t, shop, "dlx", "", texts("once")...)
	require.Equal(t, []string{"once"}, bodiesOf(t, shop, "dlx.exchange"))
	require.NoError(t, next(t, consume(t, shop, "orders")).Reject(false))
	dead := next(t, consume(t, shop, "dlx.exchange"))
	require.Equal(t, []any{"shop", "dlx", "orders"}, []any{string(dead.Body), dead.Exchange, dead.Headers["x-first-death-queue"]})

	// A publisher's cached target must not reach a queue of another virtual host that later takes the same channel
	// name.
	declare(t, shop, "brief", nil)
	publish(t, shop, "", "brief", texts("a")...)
	_, err := shop.QueueDelete("brief", false, false, false)
	require.NoError(t, err)
	declare(t, root, "shop.brief", nil)
	publish(t, shop, "", "brief", texts("b")...)
	require.Empty(t, bodiesOf(t, root, "shop.brief"))

	u.apply(`channels: {shop.old: {}}`, client.ConfigurationOptions{})
	publish(t, root, "", "shop.old", texts("shared")...)
	require.Equal(t, []string{"shared"}, bodiesOf(t, shop, "old"))
	u.apply(`channels: {shop.old: {amqp: {vhost: shop}}}`, client.ConfigurationOptions{})
	_, err = root.QueueDeclarePassive("shop.old", true, false, false, false, nil)
	require.ErrorContains(t, err, "NOT_FOUND")
	_, err = u.ApplyConfiguration(t.Context(), []byte(`channels: {shop.old: {amqp: {vhost: /}}}`), client.ConfigurationOptions{})
	require.ErrorContains(t, err, "belongs to virtual host")
}

func TestVHostPermissions(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	admin.apply(`
channels: {billing.invoices: {}, other: {}}
users: {mailer: {}}
vhosts:
  billing: {}
  /: {permissions: {mailer: {configure: '^mail\.', write: '^mail\.', read: '^(?!other$)'}}}`, client.ConfigurationOptions{})
	mailer := admin.as("mailer")
	_, err := mailer.connect("billing")
	require.Error(t, err)
	ch := mailer.in("/")
	declare(t, ch, "mail.out", rabbit.Table{"x-dead-letter-exchange": "mail.dlx"})
	require.NoError(t, ch.ExchangeDeclare("mail.in", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("mail.out", "", "mail.in", false, nil))
	require.NoError(t, ch.QueueBind("mail.out", "", "amq.fanout", false, nil))
	publish(t, ch, "mail.in", "", texts("a")...)
	require.Equal(t, []string{"a"}, bodiesOf(t, ch, "mail.out"))
	_, err = ch.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil)
	require.NoError(t, err)

	refused := func(_ any, err error) { t.Helper(); require.ErrorContains(t, err, "ACCESS_REFUSED") }
	refused(mailer.in("/").QueueDeclare("new", true, false, false, false, nil))
	refused(mailer.in("/").QueueDeclare("mail.new", true, false, false, false, rabbit.Table{"x-dead-letter-exchange": "dlx"}))
	refused(mailer.in("/").QueueDelete("other", false, false, false))
	refused(mailer.in("/").QueuePurge("other", false))
	refused(mailer.in("/").Consume("billing.invoices", "", false, false, false, false, nil))
	refused(nil, mailer.in("/").QueueBind("other", "", "mail.in", false, nil))
	send := func(ch *rabbit.Channel, exchange string) error {
		closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
		require.NoError(t, ch.Confirm(false))
		confirm, err := ch.PublishWithDeferredConfirm(exchange, "mail.out", false, false, rabbit.Publishing{})
		require.NoError(t, err)
		require.False(t, confirm.Wait())
		return <-closed
	}
	refused(nil, send(mailer.in("/"), ""))
	require.Eventually(t, func() bool {
		denied := admin.expect(200, "GET /v1/events?kind=access.denied&actor=mailer", "")
		return strings.Contains(denied, "AMQP ConnectionOpen") && strings.Contains(denied, "AMQP QueueDelete") && strings.Contains(denied, `"channel": "other"`)
	}, time.Minute, 20*time.Millisecond, "the log has the refusals")

	require.NotContains(t, mailer.expect(200, "GET /api/queues", "")+mailer.expect(200, "GET /api/vhosts", ""), "billing")
	mailer.expect(404, "GET /api/queues/billing/invoices", "")
	mailer.expect(404, "GET /api/queues/%2F/billing.invoices", "")
	mailer.expect(403, "GET /api/definitions", "")
	mailer.expect(403, "PUT /api/permissions/billing/mailer", `{"configure":"","write":"","read":".*"}`)
	mailer.expect(403, "POST /v1/config/plan", `{"vhosts":{"billing":{}}}`)

	admin.expect(204, "PUT /api/permissions/%2F/mailer", `{"configure":"","write":"","read":".*"}`)
	refused(nil, send(ch, "mail.in"))
	require.NoError(t, admin.DeleteUser(t.Context(), "mailer"))
	require.JSONEq(t, `[]`, admin.expect(200, "GET /api/permissions", ""))
	require.Contains(t, admin.expect(200, "GET /v1/config/history?kind=vhost", ""), "permissions.mailer")
}

func TestVHostPolicies(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	ch := u.in("/")
	declare(t, ch, "work.old", rabbit.Table{"x-max-length": 5})
	declare(t, ch, "rest", nil)
	require.NoError(t, ch.ExchangeDeclare("work", "direct", true, false, false, false, nil))
	require.NoError(t, ch.ExchangeDeclare("spare", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("rest", "", "spare", false, nil))
	publish(t, ch, "", "work.old", texts("1", "2")...)
	before, err := u.Configuration(t.Context())
	require.NoError(t, err)

	const file = `vhosts: {/: {policies: {short: {pattern: ^work, definition: {max-length: 1, dead-letter-exchange: spare, alternate-exchange: spare}}}}}`
	_, err = u.ApplyConfiguration(t.Context(), []byte(`vhosts: {/: {policies: {short: {pattern: ^work, definition: {max-length: 1}}}}}`), client.ConfigurationOptions{})
	require.ErrorContains(t, err, "--force")
	u.apply(file, client.ConfigurationOptions{Force: true})
	declare(t, ch, "work.old", rabbit.Table{"x-max-length": 5, "x-unknown": 1})
	declare(t, ch, "work.new", nil)
	publish(t, ch, "", "work.new", texts("3", "4")...)
	publish(t, ch, "work", "unbound", texts("5")...)
	rest := consume(t, ch, "rest")
	require.ElementsMatch(t, []string{"1", "3", "5"}, []string{string(next(t, rest).Body), string(next(t, rest).Body), string(next(t, rest).Body)})

	_, err = ch.QueueDeclare("work.mine", false, false, true, false, nil)
	require.NoError(t, err)
	exported, err := u.Configuration(t.Context())
	require.NoError(t, err)
	require.NotContains(t, exported.Channels, "work.mine")
	require.Equal(t, before.Channels["work.old"], exported.Channels["work.old"], "an export keeps policies apart")
	text, err := json.Marshal(exported)
	require.NoError(t, err)
	plan, err := u.PlanConfiguration(t.Context(), text, client.ConfigurationOptions{})
	require.NoError(t, err)
	require.Empty(t, plan.Changes)

	u.apply(`vhosts: {}`, client.ConfigurationOptions{Prune: true})
	after, err := u.Configuration(t.Context())
	require.NoError(t, err)
	delete(after.Channels, "work.new")
	require.Equal(t, before, after)
}

// A policy set at one broker applies to a queue declared at another, even if that broker has not seen the policy yet.
func TestVHostChangesReachOtherBrokers(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	u, ch := tenant{broker: serve(t, database), t: t}, serve(t, database).channel(t)
	u.expect(204, "PUT /api/vhosts/%2F", `{"default_queue_type":"quorum"}`)
	u.expect(204, "PUT /api/policies/%2F/short", `{"pattern":"","apply-to":"quorum_queues","definition":{"max-length":1}}`)
	for _, arguments := range []rabbit.Table{nil, nil, {"x-queue-type": "quorum"}} {
		declare(t, ch, "q", arguments)
	}
	publish(t, ch, "", "q", texts("1", "2")...)
	require.Equal(t, []string{"2"}, bodiesOf(t, ch, "q"))
}

func TestManagementReadsAndDefinitions(t *testing.T) {
	t.Parallel()
	u := administer(t, start(t))
	file, err := os.ReadFile("../../commands/rabbitmq/testdata/definitions.json")
	require.NoError(t, err)
	require.Contains(t, u.expect(400, "POST /api/definitions", string(file)), "cannot convert exchange spread, binding spread")
	require.JSONEq(t, "[]", u.expect(200, "GET /api/queues", ""))
	require.Contains(t, u.expect(200, "POST /api/definitions", strings.Replace(string(file), "x-consistent-hash", "direct", 1)), "passwords are left out")
	ch := u.in("/")
	publish(t, ch, "orders", "order.new", texts("1", "2", "3")...)
	d, _, err := ch.Get("orders", false)
	require.NoError(t, err)
	require.Equal(t, "1", string(d.Body))
	consume(t, ch, "orders failed")
	for path, want := range map[string]string{
		"queues/%2f/orders?columns=messages,messages_unacknowledged,type": `{"messages":3,"messages_unacknowledged":1,"type":"quorum"}`,
		"queues/eu/?columns=name": `[{"name":"celery@host.celery.pidbox"}]`,
		"queues/%2F?page=1&use_regex=true&pagination=false&name=%5Eord&page_size=1&columns=name": `{"items":[{"name":"orders"}],
			"item_count":1,"filtered_count":2,"total_count":5,"page":1,"page_count":2,"page_size":1}`,
		"exchanges/%2F/later?columns=type":                         `{"type":"x-delayed-message"}`,
		"bindings/%2F/e/dlx/q/orders%20failed?columns=routing_key": `[{"routing_key":"a"},{"routing_key":"b"}]`,
		"consumers/%2F?columns=queue":                              `[{"queue":{"name":"orders failed","vhost":"/"}}]`,
		"vhosts?columns=name,messages":                             `[{"name":"/","messages":6},{"name":"eu","messages":0}]`,
		"health/checks/alarms":                                     `{"status":"ok"}`,
	} {
		require.JSONEq(t, want, u.expect(200, "GET /api/"+path, ""), path)
	}
	require.Contains(t, u.expect(200, "GET /api/overview", ""), `"messages_ready":5`)
	require.NoError(t, d.Ack(false))
	require.Eventually(t, func() bool {
		return strings.Contains(u.expect(200, "GET /api/queues/%2F/orders?columns=message_stats", ""), `"ack":1,`)
	}, timeout, 50*time.Millisecond)
	require.Regexp(t, `"deliver_get":1,.*"publish":3,`, u.expect(200, "GET /api/queues/%2F/orders?columns=message_stats", ""))
	require.Regexp(t, `"ack":1,.*"publish":6,`, u.expect(200, "GET /api/overview", ""))
	u.expect(503, "GET /api/health/checks/protocol-listener/mqtt", "")
	u.expect(400, "GET /api/queues?page=0", "")
	u.expect(400, "POST /api/definitions", "{")
	require.Contains(t, u.expect(409, "PUT /api/policies/eu/p", `{"pattern":"(","definition":{}}`), "regular expression")

	exported, fresh := u.expect(200, "GET /api/definitions", ""), administer(t, start(t))
	u.expect(204, "POST /api/definitions", exported)
	fresh.expect(200, "POST /api/definitions", exported)
	require.JSONEq(t, exported, fresh.expect(200, "GET /api/definitions", ""))
}
