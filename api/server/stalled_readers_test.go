package server_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/coder/websocket"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

// largeMessage is far more than the buffers of a connection hold. Four responses with it fill a read budget.
const largeMessage = 12 << 20

// largeReader asks for a large message, and returns once the broker has begun to send it. finish reads the rest.
type largeReader func(ctx context.Context, b largeBroker) (finish func() error, err error)

// largeBroker has a large message in the stream s, and one in the queue q.
type largeBroker struct{ url, amqp string }

func startLargeBroker(t *testing.T, pool *pgxpool.Pool, database string) largeBroker {
	t.Helper()
	listener := servertest.Listen(t)
	b := largeBroker{servertest.Start(t, server.Config{DatabaseURL: database, AMQPListener: listener}).URL, listener.Addr().String()}
	for name, kind := range map[string]string{"s": "stream", "q": "queue"} {
		finish, err := overHTTP(http.MethodPut, "/v1/channels/"+name, "", `{"kind":"`+kind+`"}`)(t.Context(), b)
		require.NoError(t, err)
		require.NoError(t, finish())
		_, err = pool.Exec(t.Context(), `select leat.publish($1, '"' || repeat('x', $2) || '"')`, name, largeMessage)
		require.NoError(t, err)
	}
	return b
}

func overHTTP(method, path, accept, body string) largeReader {
	return func(ctx context.Context, b largeBroker) (func() error, error) {
		request, err := http.NewRequestWithContext(ctx, method, b.url+path, strings.NewReader(body))
		if err != nil {
			return nil, err
		}
		request.Close = true // a used connection would have larger buffers
		request.Header.Set("Accept", accept)
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request) //nolint:bodyclose // finish closes it
		if err != nil {
			return nil, err
		}
		if method == http.MethodPut {
			return response.Body.Close, nil
		}
		return func() error {
			defer response.Body.Close()
			return skip(response.Body, largeMessage-largeBeginning)
		}, skip(response.Body, largeBeginning)
	}
}

// largeBeginning is more than what precedes the payload in any response.
const largeBeginning = 16 << 10

func skip(from io.Reader, bytes int64) error {
	_, err := io.CopyN(io.Discard, from, bytes)
	return err
}

func overWebSocket(ctx context.Context, b largeBroker) (func() error, error) {
	conn, _, err := websocket.Dial(ctx, b.url+"/v1/streams/s/subscribe?from=earliest", nil) //nolint:bodyclose // the library closes it
	if err != nil {
		return nil, err
	}
	frames := websocket.NetConn(ctx, conn, websocket.MessageText)
	return func() error {
		defer func() { _ = conn.CloseNow() }()
		return skip(frames, largeMessage-largeBeginning)
	}, skip(frames, largeBeginning)
}

// stallingConn stops reading after the beginning of the message, until it is resumed.
type stallingConn struct {
	net.Conn
	bytes   int
	stall   func()
	resumed chan struct{}
}

func (c *stallingConn) Read(p []byte) (int, error) {
	if c.bytes > largeBeginning {
		c.stall()
		<-c.resumed
	}
	n, err := c.Conn.Read(p)
	c.bytes += n
	return n, err
}

func overAMQP(ctx context.Context, b largeBroker) (func() error, error) {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", b.amqp)
	if err != nil {
		return nil, err
	}
	stalled := make(chan struct{})
	stalling := &stallingConn{Conn: socket, stall: sync.OnceFunc(func() { close(stalled) }), resumed: make(chan struct{})}
	conn, err := amqp.Open(stalling, amqp.Config{SASL: []amqp.Authentication{&amqp.PlainAuth{Username: "guest", Password: "guest"}}, Vhost: "/"})
	if err != nil {
		return nil, err
	}
	channel, err := conn.Channel()
	if err == nil {
		err = channel.Qos(10, 0, false)
	}
	if err != nil {
		return nil, err
	}
	deliveries, err := channel.Consume("s", "", false, false, false, false, amqp.Table{"x-stream-offset": "first"})
	if err != nil {
		return nil, err
	}
	<-stalled
	return func() error {
		defer conn.Close()
		close(stalling.resumed)
		if _, delivered := <-deliveries; !delivered {
			return io.ErrUnexpectedEOF
		}
		return nil
	}, nil
}

// Each way to read payloads counts against a read budget: the broker serves more stalled clients than that holds only by
// disconnecting some of them.
func TestStalledReadersMakeRoom_Long(t *testing.T) {
	t.Parallel()
	const ndjson = "application/x-ndjson"
	get := func(path, accept string) largeReader { return overHTTP(http.MethodGet, path, accept, "") }
	for name, open := range map[string]largeReader{
		"page of events":   get("/v1/events?channel=s", "*/*"),
		"all events":       get("/v1/events?channel=s", ndjson),
		"list of messages": get("/v1/queues/q/messages", "*/*"),
		"search":           overHTTP(http.MethodPost, "/v1/find", ndjson, `{"channels":"q","all":true,"full":true}`),
		"export":           overHTTP(http.MethodPost, "/v1/find", "text/csv", `{"channels":"q","all":true}`),
		"page of a stream": get("/v1/streams/s/messages", "*/*"),
		"subscription":     get("/v1/streams/s/subscribe?from=earliest", ndjson),
		"Durable Streams":  get("/ds/s", "*/*"),
		"WebSocket":        overWebSocket,
		"AMQP":             overAMQP,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool, database := dbtest.BorrowURL(t)
			b := startLargeBroker(t, pool, database)
			var clients []func() error
			for range 6 {
				finish, err := open(t.Context(), b)
				require.NoError(t, err)
				clients = append(clients, finish)
			}
			require.NoError(t, clients[5](), "the last one has taken the place of another")
			disconnected := 0
			for _, finish := range clients[:5] {
				if finish() != nil {
					disconnected++
				}
			}
			assert.Positive(t, disconnected)
		})
	}
}
