package integration_test

import (
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) {
	// Exempt some goroutines of Watermill's test suite from the leak check. In tests with many subscribers or restarts,
	// they may stay blocked on a message that the test never reads.
	suites := []goleak.Option{
		goleak.IgnoreAnyFunction("github.com/ThreeDotsLabs/watermill/internal/subscriber.(*multiplier).Subscribe.func2"),
		goleak.IgnoreAnyFunction("github.com/ThreeDotsLabs/watermill/internal/subscriber.(*multiplier).Subscribe.func3"),
		goleak.IgnoreAnyFunction("github.com/ThreeDotsLabs/watermill/pubsub/tests.TestReconnect.func2"),
	}
	os.Exit(dbtest.MainIgnoring(m, suites, server.Functions()...))
}

// timeout is the timeout of every wait.
const timeout = time.Minute

// setup runs a broker with the HTTP API, and returns a client.
func setup(t testing.TB) *client.Client {
	t.Helper()
	return newBroker(t, dbtest.Borrow(t)).client(t)
}

// broker is a broker that can start again.
type broker struct {
	t             testing.TB
	database, url string

	mu       sync.Mutex
	listener *cuttingListener
	stop     func()
}

func newBroker(t testing.TB, pool *pgxpool.Pool) *broker {
	t.Helper()
	servertest.Periodic(t) // run background tasks, which the delayed redelivery of nacked messages needs
	b := &broker{t: t, database: dbtest.URL(pool)}
	b.url = b.start(servertest.Listen(t))
	return b
}

func (b *broker) start(listener net.Listener) (url string) {
	b.listener = &cuttingListener{Listener: listener}
	running := servertest.Start(b.t, server.Config{Listener: b.listener, DatabaseURL: b.database})
	b.stop = running.Stop
	return running.URL
}

// restart breaks all connections, and serves again at the same address.
func (b *broker) restart() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.listener.cut()
	b.stop()
	listener, err := net.Listen("tcp", b.listener.Addr().String())
	if err == nil {
		b.start(listener)
	}
	return err
}

func (b *broker) client(t testing.TB) *client.Client {
	t.Helper()
	c, err := client.New(b.url, client.Options{Client: "tester"})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// cuttingListener can close the connections that it has accepted.
type cuttingListener struct {
	net.Listener
	accepted sync.Map
}

func (l *cuttingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.accepted.Store(conn, true)
	}
	return conn, err
}

func (l *cuttingListener) cut() {
	for conn := range l.accepted.Range {
		_ = conn.(net.Conn).Close()
	}
}
