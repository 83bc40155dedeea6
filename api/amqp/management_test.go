package amqp_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/api/client"
)

// RabbitMQ's tools can list and close connections.
func TestManagement(t *testing.T) {
	t.Parallel()
	b := start(t)
	conn := b.dial(t)
	open(t, conn)
	call := func(method, path string) (status int, body []byte) {
		request, err := http.NewRequest(method, b.URL()+"/api/connections"+path, nil)
		require.NoError(t, err)
		request.SetBasicAuth("guest", "guest")
		resp, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err = io.ReadAll(resp.Body)
		require.NoError(t, err)
		return resp.StatusCode, body
	}
	for _, path := range []string{"", "/"} {
		var list []struct {
			Name             string
			VHost            string
			Channels         int
			ClientProperties map[string]any `json:"client_properties"`
		}
		_, body := call("GET", path)
		require.NoError(t, json.Unmarshal(body, &list))
		require.Len(t, list, 1)
		require.Equal(t, conn.LocalAddr().String()+" -> "+b.address, list[0].Name)
		require.Equal(t, "/", list[0].VHost)
		require.Equal(t, 1, list[0].Channels)
		require.Equal(t, "shop", list[0].ClientProperties["connection_name"])
	}
	closed := conn.NotifyClose(make(chan *rabbit.Error, 1))
	name := "/" + url.PathEscape(conn.LocalAddr().String()+" -> "+b.address)
	status, _ := call("DELETE", name)
	require.Equal(t, http.StatusNoContent, status)
	require.Equal(t, rabbit.ConnectionForced, (<-closed).Code)
	require.Eventually(t, func() bool {
		status, _ := call("DELETE", name)
		return status == http.StatusNotFound
	}, timeout, 10*time.Millisecond)

	_, err := b.CreateUser(t.Context(), api.UserSpec{Name: "admin", Role: "admin", Password: "a long password"})
	require.NoError(t, err)
	status, _ = call("GET", "")
	require.Equal(t, http.StatusUnauthorized, status)
}

// Operators can see which connections consume a queue.
func TestConnectedConsumers(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	require.NoError(t, ch.Qos(3, 0, false))
	deliveries := consume(t, ch, "q")
	publish(t, ch, "", "q", texts("a")...)
	next(t, deliveries)
	list, err := b.Consumers(t.Context(), client.ActivityFilter{Channel: "q"})
	require.NoError(t, err)
	require.Len(t, list.Consumers, 1)
	shop := list.Consumers[0]
	require.Equal(t, "shop", shop.Consumer)
	require.Equal(t, new(int64(1)), shop.InFlight)
	require.Len(t, shop.Connections, 1)
	require.Equal(t, 3, shop.Connections[0].Prefetch)
	require.Contains(t, shop.Connections[0].Client, "127.0.0.1:")

	require.NoError(t, ch.Close())
	list, err = b.Consumers(t.Context(), client.ActivityFilter{Channel: "q"})
	require.NoError(t, err)
	for _, gone := range list.Consumers {
		require.Empty(t, gone.Connections)
	}
}

// A client that ignores connection.close is not served any more, and so cannot bring its deleted virtual host back.
func TestClosedConnectionIsNotServed(t *testing.T) {
	t.Parallel()
	u := tenant{broker: start(t), t: t}
	data := []byte("AMQP\x00\x00\x09\x01")
	for _, m := range []codec.Method{
		&codec.ConnectionStartOK{Mechanism: "PLAIN", Response: "\x00guest\x00guest"}, &codec.ConnectionTuneOK{}, &codec.ConnectionOpen{VirtualHost: "shop"},
	} {
		data = must(codec.AppendMethod(data, 0, m))
	}
	declaration := must(codec.AppendMethod(nil, 1, &codec.QueueDeclare{Queue: "orders", Durable: true}))
	conn := raw(t, u.broker, append(must(codec.AppendMethod(data, 1, &codec.ChannelOpen{})), declaration...))
	require.NoError(t, conn.SetDeadline(time.Now().Add(timeout)))
	reader := codec.Reader{Source: conn, FrameMax: 128 << 10}
	await := func(want codec.Method) {
		for codec.IDOf(must(codec.Read(must(reader.Next()).Payload, nil))) != codec.IDOf(want) {
		}
	}
	await(&codec.QueueDeclareOK{})
	u.expect(204, "DELETE /api/vhosts/shop", "")
	await(&codec.ConnectionClose{})
	must(conn.Write(must(codec.AppendMethod(declaration, 0, &codec.ConnectionCloseOK{}))))
	_, err := reader.Next()
	require.Error(t, err, "the declaration has no response")
	require.JSONEq(t, `[]`, u.expect(200, "GET /api/queues", ""))
}
