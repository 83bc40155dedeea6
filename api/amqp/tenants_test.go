package amqp_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// marker is a canary string placed in all data of the virtual hosts "payroll" and "classified". Requests name only the
// channels of "payroll" and never contain the marker, so finding it in a response to a restricted user proves a leak.
const marker = "classified"

const neighbours = `
users:
  owner: {permissions: [{channels: 'shop.#', rights: [configure, publish, consume, recover, read]}]}
  publisher: {permissions: [{channels: orders, rights: [publish]}]}
  visitor: {permissions: [{channels: payroll.inbox, rights: [configure, publish, consume, recover, read]}]}
  member: {}
  root: {}
  scraper: {role: monitor}
  classified: {}
vhosts:
  /: {permissions: {root: {configure: '.*', write: '.*', read: '.*'}}}
  store: {permissions: {member: {configure: '.*', write: '.*', read: '.*'}}}
  payroll: {permissions: {classified: {read: '.*'}}, policies: {classified: {pattern: salaries, definition: {max-length: 9}}}}
  classified: {policies: {p: {pattern: '', definition: {max-length: 9}}}}
channels: {payroll.inbox: {}, shop.inbox: {}, orders: {}}`

// furnish creates one resource of each kind in a virtual host, each containing text. It returns the ids of a message
// and a link.
func (u tenant) furnish(vhost, text string) []string {
	u.t.Helper()
	ch, prefix := u.in(vhost), strings.TrimPrefix(vhost+".", "/.")
	declare(u.t, ch, "salaries", rabbit.Table{"x-note": text})
	require.NoError(u.t, ch.ExchangeDeclare("raises", "topic", true, false, false, false, rabbit.Table{"x-note": text}))
	require.NoError(u.t, ch.QueueBind("salaries", text, "raises", false, nil))
	message := rabbit.Publishing{Body: []byte(`"` + text + `"`), ContentType: "application/json", Headers: rabbit.Table{"note": text}}
	publish(u.t, ch, "raises", text, message, message, message)
	require.NoError(u.t, scene{ch, u.t}.get("salaries").Reject(false))

	// Channels declared over HTTP record no virtual host, so clients of the virtual host / can address them.
	u.expect(201, "PUT /v1/channels/"+prefix+"taxes", "")
	u.expect(201, "PUT /v1/channels/"+prefix+"ledger", `{"kind":"stream"}`)
	u.expect(201, "PUT /v1/streams/"+prefix+"ledger/points/"+text, "")
	u.expect(201, "POST /v1/channels/"+prefix+"ledger/messages", fmt.Sprintf(`{"messages":[{"payload":%q,"routingKey":%[1]q}]}`, text))
	u.expect(201, "PUT /v1/schedules/"+prefix+"salaries", fmt.Sprintf(`{"cron":"0 0 29 2 *","payload":%q,"channel":"%staxes"}`, text, prefix))
	must(u.in("/").Consume(prefix+"taxes", text, false, false, false, false, nil))

	must(ch.QueueDeclarePassive("salaries", true, false, false, false, nil)) // waits until the rejection is stored
	waiting := must(u.Messages(u.t.Context(), prefix+"salaries", client.MessagesFilter{})).Messages
	link := must(u.Links(u.t.Context(), client.LinksFilter{Target: prefix + "salaries"})).Links[0]
	return []string{waiting[0].MessageID.String(), link.ID.String()}
}

// No user can reach another tenant's data. Each kind of restricted user tries every route of the HTTP and management
// APIs, every WebSocket, and every AMQP method. The requests are generated from the OpenAPI document, the route table
// and the codec, so new routes and methods are covered automatically.
func TestTenantsStayApart_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	admin := administer(t, serve(t, database))
	admin.apply(neighbours, client.ConfigurationOptions{})
	foreign := admin.furnish("payroll", marker)
	admin.furnish(marker, marker)
	ids := map[string][]string{}
	for _, vhost := range []string{"shop", "store", "/"} {
		ids[vhost] = append(admin.furnish(vhost, "own"), foreign...)
	}
	var last int
	require.NoError(t, pool.QueryRow(t.Context(), "select max(id) from leat.channels").Scan(&last))
	foreignEvents := func() (n int) {
		require.NoError(t, pool.QueryRow(t.Context(), `select count(*) from leat.events e join leat.channels c on c.id = e.channel_id
			where c.id <= $1 and c.name ~ '^(payroll|classified)\.' and c.name <> 'payroll.inbox'`, last).Scan(&n))
		return n
	}
	before, doc := foreignEvents(), admin.document()

	revealing := map[string]bool{}
	for _, r := range doc.requests("shop", ids["shop"], false) {
		if r.method == "GET" && !revealing[r.route] {
			revealing[r.route] = strings.Contains(admin.send(r).body, marker)
		}
	}
	for _, route := range []string{
		"/metrics", "/v1/channels", "/v1/events", "/v1/links/{id}", "/v1/messages/{id}", "/v1/queues/{name}/dead-letters", "/v1/streams/{name}/points",
		"/ds/{name}", "/api/consumers", "/api/policies/{vhost}", "/api/queues/{vhost}/{name}", "/api/bindings/{vhost}/e/{source}/q/{queue}",
	} {
		require.True(t, revealing[route], "the requests for %s would not find a leak", route)
	}
	metrics := admin.as("member").send(request{method: "GET", path: "/metrics"}).body
	require.Contains(t, metrics, `leat_queue_messages_ready{queue="store.salaries"} 2`)
	require.Contains(t, metrics, `stream="store.ledger"`)

	for _, who := range [][2]string{{"", "shop"}, {"scraper", "shop"}, {"publisher", "shop"}, {"visitor", "shop"}, {"owner", "shop"}, {"member", "store"}, {"root", "/"}} {
		name, home, u := who[0], who[1], tenant{broker: admin.broker, t: t}
		if name != "" {
			u = admin.as(name)
		}
		u.tryMethods(name)
		u.trySockets(doc, name)
		for _, r := range doc.requests(home, ids[home], name == "owner") { // only the owner tries all bodies; other users are denied regardless
			if name == "scraper" && r.route == "/metrics" {
				continue // a scraper is meant to see all metrics
			}
			got := u.send(r)
			if at := strings.Index(got.body, marker); at >= 0 {
				t.Errorf("%s sees something foreign: %v: %.200s", name, r, got.body[max(at-100, 0):])
			}
			assert.Less(t, got.status, 500, "%s: %v: %s", name, r, got.body)
			if absent := r.absent(); got.status < 400 && r.method == "GET" && absent.path != r.path {
				assert.Equal(t, u.send(absent), got, "%s learns that something exists: %v", name, r)
			}
		}
		require.Equal(t, before, foreignEvents(), "%s has changed something foreign", name)
	}
}

// methods returns a new instance of each channel-level AMQP method.
func methods() (all []codec.Method) {
	for class := uint16(20); class <= 90; class++ {
		for method := range uint16(256) {
			if m, err := codec.Read(binary.BigEndian.AppendUint32(nil, uint32(class)<<16|uint32(method)), nil); !errors.Is(err, codec.ErrUnknown) {
				all = append(all, m)
			}
		}
	}
	return all
}

// tryMethods puts another tenant's names into each string field of each method. The broker must deny access, or reply
// as for a nonexistent name.
func (u tenant) tryMethods(user string) {
	u.t.Helper()
	targets := [][2]string{{"payroll", "salaries"}, {"payroll", "raises"}, {"/", "payroll.salaries"}, {"/", "payroll.raises"}, {"/", "payroll.taxes"}}
	all := methods()
	require.Greater(u.t, len(all), 40)
	for _, m := range all {
		fields := reflect.ValueOf(m).Elem()
		for about, field := range fields.Fields() {
			if !field.CanSet() || field.Kind() != reflect.String || strings.HasSuffix(fields.Type().Name(), "OK") {
				continue
			}
			for _, target := range targets {
				for _, passive := range []bool{true, false} {
					if flag := fields.FieldByName("Passive"); flag.IsValid() {
						flag.SetBool(passive)
					} else if passive {
						continue
					}
					call := func(name string) (string, bool) {
						fillOwn(m)
						field.SetString(name)
						return u.call(target[0], m)
					}
					what, absent := fmt.Sprintf("%s: %T with %s = %v", user, m, about.Name, target), absentName.Replace(target[1])
					replies, refused := call(target[1])
					assert.NotContains(u.t, replies, marker, what)
					if !refused {
						want, _ := call(absent)
						assert.Equal(u.t, strings.ReplaceAll(want, absent, target[1]), replies, what)
					}
				}
			}
		}
	}
}

// fillOwn fills a method with names that exist in every virtual host of the test.
func fillOwn(m codec.Method) {
	own := map[string]string{"Queue": "salaries", "Exchange": "raises", "Source": "raises", "Destination": "raises", "Type": "topic", "ConsumerTag": "tag"}
	if _, publishes := m.(*codec.BasicPublish); publishes {
		own["Exchange"] = ""
	}
	for about, field := range reflect.ValueOf(m).Elem().Fields() {
		if field.CanSet() && field.Kind() == reflect.String {
			field.SetString(own[about.Name])
		}
	}
}

// call sends an AMQP method on a new connection, and returns the broker's replies as text. It leaves out basic.deliver,
// which the user's own queue may send.
func (u tenant) call(vhost string, m codec.Method) (replies string, refused bool) {
	u.t.Helper()
	data := []byte("AMQP\x00\x00\x09\x01")
	for _, m := range []codec.Method{
		&codec.ConnectionStartOK{Mechanism: "PLAIN", Response: codec.Long("\x00any\x00" + u.token)}, &codec.ConnectionTuneOK{}, &codec.ConnectionOpen{VirtualHost: vhost},
	} {
		data = must(codec.AppendMethod(data, 0, m))
	}
	data = must(codec.AppendMethod(must(codec.AppendMethod(data, 1, &codec.ChannelOpen{})), 1, m))
	if _, publishes := m.(*codec.BasicPublish); publishes {
		data = codec.AppendContent(data, 1, []byte{0, 0}, []byte("1"), 8192)
	}
	conn := raw(u.t, u.broker, must(codec.AppendMethod(data, 0, &codec.ConnectionClose{})))
	defer conn.Close()
	require.NoError(u.t, errors.Join(conn.(*net.TCPConn).CloseWrite(), conn.SetDeadline(time.Now().Add(timeout))))
	data = must(io.ReadAll(conn))
	require.NotContains(u.t, string(data), marker)
	for reader := (codec.Reader{Source: bytes.NewReader(data), FrameMax: 128 << 10}); ; {
		frame, err := reader.Next()
		if err != nil {
			return replies, refused
		} else if frame.Type != codec.FrameMethod {
			continue
		}
		switch reply := must(codec.Read(frame.Payload, nil)).(type) {
		case *codec.ConnectionStart, *codec.ConnectionTune, *codec.BasicDeliver:
		case *codec.ConnectionClose:
			require.NotEqualValues(u.t, rabbit.InternalError, reply.ReplyCode, "%T", m)
			replies, refused = replies+reply.ReplyText, true
		case *codec.ChannelClose:
			replies, refused = replies+reply.ReplyText, reply.ReplyCode == rabbit.AccessRefused
		default:
			replies += fmt.Sprintf("%T%+[1]v", reply)
		}
	}
}

func TestNamesStayInTheirVHost(t *testing.T) {
	t.Parallel()
	admin := administer(t, start(t))
	admin.apply(neighbours, client.ConfigurationOptions{})
	root, payroll := admin.as("root").in("/"), admin.in("payroll")
	declare(t, root, "payroll.bonuses", nil)
	declare(t, root, "early", rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "payroll.later"})
	admin.expect(204, "PUT /api/policies/%2F/p", `{"pattern":"bonuses","definition":{"dead-letter-exchange":"payroll.dlx"}}`)
	declare(t, payroll, "bonuses", nil)
	admin.expect(201, "PUT /v1/channels/payroll.later", "")
	admin.expect(201, "POST /v1/channels/payroll.bonuses/messages", `{"messages":[{"payload":9000}]}`)
	publish(t, root, "", "payroll.bonuses", texts("own")...)
	require.Equal(t, []string{"own"}, bodiesOf(t, root, "payroll.bonuses"))
	require.Equal(t, []string{"9000"}, bodiesOf(t, payroll, "bonuses"))
	channels := must(admin.Configuration(t.Context())).Channels
	require.Nil(t, channels["early"].Policy.DeadLetterTo)
	require.NoError(t, payroll.ExchangeDeclare("dlx", "fanout", true, false, false, false, nil))
	admin.expect(200, "GET /v1/channels/payroll.dlx.exchange", "")

	for pattern, enters := range map[string]bool{
		"#": true, "#.x": true, "*.*": true, "payroll.x": true, "payroll.#": true, "payroll": false, "*": false, "orders.#": false,
	} {
		must(admin.AlterUser(t.Context(), "publisher", api.UserPatch{Permissions: &[]api.Permission{{Channels: pattern, Rights: []string{"read"}}}}))
		_, err := admin.as("publisher").connect("payroll")
		require.Equal(t, enters, err == nil, pattern)
	}
}
