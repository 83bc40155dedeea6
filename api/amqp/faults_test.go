package amqp_test

import (
	"bytes"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api/amqp/internal/codec"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

// session returns the raw bytes that a client sends to open a connection and publish a message.
func session(t *testing.T, heartbeat uint16) []byte {
	t.Helper()
	b := []byte("AMQP\x00\x00\x09\x01")
	add := func(channel uint16, m codec.Method) {
		var err error
		b, err = codec.AppendMethod(b, channel, m)
		require.NoError(t, err)
	}
	add(0, &codec.ConnectionStartOK{Mechanism: "PLAIN", Response: "\x00guest\x00guest", Locale: "en_US"})
	add(0, &codec.ConnectionTuneOK{ChannelMax: 10, FrameMax: 8192, Heartbeat: heartbeat})
	add(0, &codec.ConnectionOpen{VirtualHost: "/"})
	add(1, &codec.ChannelOpen{})
	add(1, &codec.QueueDeclare{Queue: "q", Durable: true})
	add(1, &codec.BasicPublish{RoutingKey: "q"})
	return codec.AppendContent(b, 1, []byte{0, 0}, []byte("body"), 8192)
}

func raw(t *testing.T, b broker, data []byte) net.Conn {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", b.address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	_, err = conn.Write(data)
	require.NoError(t, err)
	return conn
}

// A client may disconnect at any byte, or corrupt it. Only complete messages are stored.
func TestCutAtEveryByte_Long(t *testing.T) {
	t.Parallel()
	b := start(t)
	whole := session(t, 0)
	for n := range whole {
		require.NoError(t, raw(t, b, whole[:n]).Close())
	}
	for n := 8; n < len(whole)-20; n++ {
		wrong := bytes.Clone(whole)
		wrong[n] ^= 0xFF
		_ = raw(t, b, wrong).(*net.TCPConn).CloseWrite()
	}
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	publish(t, ch, "", "q", texts("last")...)
	for deliveries := consume(t, ch, "q"); ; {
		d := next(t, deliveries)
		if string(d.Body) == "last" {
			break
		}
		require.Len(t, d.Body, len("body"))
	}
}

func TestMissedHeartbeats(t *testing.T) {
	t.Parallel()
	data := session(t, 1)
	conn := raw(t, start(t), data)
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(timeout)))
	resp, err := io.ReadAll(conn)
	require.NoError(t, err, "the broker keeps a dead connection")
	require.Contains(t, string(resp), string(codec.Heartbeat))
}

// A client that never reads does not block other clients.
func TestClientThatNeverReads_Long(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	large := make([]rabbit.Publishing, 40)
	for i := range large {
		large[i].Body = make([]byte, 1<<20)
	}
	publish(t, ch, "", "q", large...)
	consumer, err := codec.AppendMethod(session(t, 0), 1, &codec.BasicConsume{Queue: "q"})
	require.NoError(t, err)
	stuck := raw(t, b, consumer)
	require.Eventually(t, func() bool {
		c, err := b.Channel(t.Context(), "q")
		require.NoError(t, err)
		return c.Counts.InFlight > 0
	}, timeout, 20*time.Millisecond)
	declare(t, ch, "other", nil)
	publish(t, ch, "", "other", texts("a")...)
	require.Equal(t, "a", string(next(t, consume(t, ch, "other")).Body))
	require.NoError(t, stuck.Close())
	d := next(t, consume(t, ch, "q"))
	require.Len(t, d.Body, 1<<20)
}

// While the database is unavailable, publishes wait and clients get connection.blocked.
func TestBlocked(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, _ := dbtest.NewURL(t)
	config := pool.Config().ConnConfig
	network, address := pgconn.NetworkAddress(config.Host, config.Port)
	proxy := dbtest.NewProxy(t, network, address)
	b := serve(t, (&url.URL{
		Scheme: "postgres", User: url.UserPassword(config.User, config.Password), Host: proxy.Addr(), Path: "/" + config.Database, RawQuery: "sslmode=disable",
	}).String())
	conn := b.dial(t)
	ch := open(t, conn)
	declare(t, ch, "q", nil)
	blockings := conn.NotifyBlocked(make(chan rabbit.Blocking, 10))
	require.NoError(t, ch.Confirm(false))
	proxy.PointAt("unix", filepath.Join(t.TempDir(), "none"))
	proxy.Cut()
	publish := func() *rabbit.DeferredConfirmation {
		confirm, err := ch.PublishWithDeferredConfirm("", "q", false, false, rabbit.Publishing{Body: []byte("x")})
		require.NoError(t, err)
		return confirm
	}
	confirm := publish()
	var blocked rabbit.Blocking
	for !blocked.Active {
		select {
		case blocked = <-blockings:
		case <-confirm.Done():
			require.False(t, confirm.Acked(), "it is not known whether the first one was stored")
			confirm = publish()
		case <-time.After(timeout):
			require.Fail(t, "the client was not told")
		}
	}
	require.NotEmpty(t, blocked.Reason)
	proxy.PointAt(network, address)
	require.True(t, confirm.Wait())
	require.False(t, (<-blockings).Active)
	require.Equal(t, "x", string(next(t, consume(t, ch, "q")).Body))
}

func TestCloseNamesItsCause(t *testing.T) {
	t.Parallel()
	b := start(t)
	for cause, want := range map[codec.Method]codec.ID{
		&codec.QueueDeclare{Queue: "missing", Passive: true}: {Class: 50, Method: 10},
		&codec.BasicPublish{Exchange: "missing"}:             {Class: 60, Method: 40},
	} {
		data, err := codec.AppendMethod(session(t, 0), 1, cause)
		require.NoError(t, err)
		if _, content := cause.(*codec.BasicPublish); content {
			data = codec.AppendContent(data, 1, []byte{0, 0}, nil, 8192)
		}
		conn := raw(t, b, data)
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(timeout)))
		var closed *codec.ChannelClose
		reader := codec.Reader{Source: conn, FrameMax: 8192}
		for closed == nil {
			frame, err := reader.Next()
			require.NoError(t, err)
			m, _ := codec.Read(frame.Payload, nil)
			closed, _ = m.(*codec.ChannelClose)
		}
		require.Equal(t, want, codec.ID{Class: closed.ClassID, Method: closed.MethodID})
	}
}
