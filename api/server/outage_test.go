package server

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// outageSite is a broker whose way to its database the test can cut. Its tasks run only when the test says so.
type outageSite struct {
	*broker
	url          string
	admin        *pgxpool.Pool // not affected by an outage
	cut, mend    func()
	checkOutages func() error
}

func newOutageSite(t *testing.T) *outageSite {
	t.Helper()
	admin := dbtest.New(t)
	server := admin.Config().ConnConfig
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	proxy := dbtest.NewProxy(t, network, address)
	database := dbtest.SmallPool(fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable&connect_timeout=60",
		url.UserPassword(server.User, server.Password), proxy.Addr(), server.Database))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	config := Config{DatabaseURL: database, Listener: listener, Tail: TailNotify, Logger: slog.New(slog.DiscardHandler)}.withDefaults()
	telemetry, err := newTelemetry(t.Context(), config)
	require.NoError(t, err)
	config.logID, err = ensureLogID(t.Context(), admin)
	require.NoError(t, err)
	b := newBroker(connected(t, database), nil, config, nil, telemetry)
	require.NoError(t, b.prepareDatabase(t.Context(), config))
	type run = func(context.Context) (time.Duration, error)
	found := make(chan run, 1)
	b.tasks.Manual = func(name string, task run) {
		if name == "outages" {
			found <- task
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- b.run(t.Context(), config, nil) }()
	t.Cleanup(func() { assert.NoError(t, <-ended) })
	check := <-found
	nowhere := filepath.Join(t.TempDir(), "none")
	return &outageSite{
		broker: b, url: "http://" + listener.Addr().String(), admin: admin,
		cut:  func() { proxy.PointAt("unix", nowhere); proxy.Cut() },
		mend: func() { proxy.PointAt(network, address) },
		checkOutages: func() error {
			_, err := check(t.Context())
			return err
		},
	}
}

// outageReader counts what happens to a consumer or a subscriber.
type outageReader struct{ connected, dismissed, started, handled atomic.Int32 }

func (r *outageReader) lost(err error, _ time.Duration) {
	if problem, ok := err.(*api.Problem); ok && problem.Detail == errDatabaseLost.Message { //nolint:errorlint // the client does not wrap it
		r.dismissed.Add(1)
	}
}

func awaitFirst(t *testing.T, count *atomic.Int32, what string) {
	t.Helper()
	require.Eventually(t, func() bool { return count.Load() > 0 }, time.Minute, 5*time.Millisecond, what)
}

// A broker without its database closes the WebSockets that hold no lease. If it is the only broker, and the database returns,
// no client has lost anything.
func TestBrokerWithoutDatabaseLetsClientsGo(t *testing.T) {
	t.Parallel()
	s := newOutageSite(t)
	execute(t, s.admin, `
		select leat_core.declare_channel('busy', 'queue', 'standard', '{"maxDeliveries": 1}', 'test'),
			leat_core.declare_channel('idle', 'queue', 'standard', '{}', 'test'),
			leat_core.declare_channel('expiring', 'queue', 'standard', '{}', 'test'),
			leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test');
		select leat.publish('busy', '1') from generate_series(1, 5);
		select leat.publish('expiring', '1')`)
	leat, err := client.New(s.url, client.Options{})
	require.NoError(t, err)

	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	handlersMayEnd := make(chan struct{})
	consume := func(queue string, lease time.Duration) *outageReader {
		r := &outageReader{}
		config := client.ConsumeConfig{Lease: lease, OnLost: r.lost, OnConsuming: func(api.ConsumingFrame) { r.connected.Add(1) }, Logger: s.logger}
		readers.Go(func() {
			assert.NoError(t, leat.Consume(ctx, queue, config, func(ctx context.Context, _ api.Delivery) error {
				r.started.Add(1)
				select {
				case <-handlersMayEnd:
					r.handled.Add(1)
				case <-ctx.Done():
				}
				return ctx.Err()
			}))
		})
		awaitFirst(t, &r.connected, queue)
		return r
	}
	busy := consume("busy", 5*time.Minute)
	awaitFirst(t, &busy.started, "a handler runs, and four messages are prefetched")
	idle := consume("idle", 5*time.Minute)
	subscriber := &outageReader{}
	readers.Go(func() {
		config := client.SubscribeConfig{Point: "p", OnLost: subscriber.lost, OnSubscribed: func(api.SubscribedFrame) { subscriber.connected.Add(1) }}
		assert.NoError(t, leat.Subscribe(ctx, "s", config, func(context.Context, client.Message) error {
			subscriber.handled.Add(1)
			return nil
		}))
	})
	awaitFirst(t, &subscriber.connected, "the subscriber")
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url+"/v1/streams/s/subscribe", http.NoBody)
	require.NoError(t, err)
	ndjson, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer ndjson.Body.Close()
	expiring := consume("expiring", 2*time.Second)
	awaitFirst(t, &expiring.started, "a handler with a short lease")

	s.cut()
	dismiss := s.outage.dismiss
	s.outage.dismiss = func(error) int {
		assert.Fail(t, "a short outage closes nothing")
		return 0
	}
	require.Error(t, s.checkOutages())
	s.outage.dismiss = dismiss
	s.outage.failingSince = s.outage.failingSince.Add(-outageLimit)
	require.Error(t, s.checkOutages())
	awaitFirst(t, &idle.dismissed, "the idle consumer is let go")
	awaitFirst(t, &subscriber.dismissed, "the subscriber is let go")
	require.Eventually(t, func() bool {
		return s.checkOutages() != nil && expiring.dismissed.Load() > 0
	}, time.Minute, 50*time.Millisecond, "a consumer is let go when its leases have expired")

	s.mend()
	require.Eventually(t, func() bool { return s.checkOutages() == nil }, time.Minute, 5*time.Millisecond)
	require.Zero(t, s.outage.failingSince, "the next outage counts from its own start")
	require.Zero(t, busy.dismissed.Load())
	close(handlersMayEnd)
	execute(t, s.admin, `select leat.publish('idle', '1'), leat.publish('s', '"after"')`)
	awaitFirst(t, &idle.handled, "the idle consumer is back")
	awaitFirst(t, &subscriber.handled, "the subscriber is back")
	require.Eventually(t, func() (empty bool) {
		err := s.admin.QueryRow(ctx, `select not exists (select from leat.queue_messages where channel = 'busy')`).Scan(&empty)
		return err == nil && empty
	}, time.Minute, 5*time.Millisecond, "each message is acked at its only attempt")
	require.EqualValues(t, 5, busy.started.Load())
	require.EqualValues(t, 1, busy.connected.Load())
	lines := bufio.NewScanner(ndjson.Body)
	for lines.Scan() && lines.Text() == "" {
		continue // a heartbeat
	}
	require.Contains(t, lines.Text(), "after", "the NDJSON response has stayed open")
}

func TestBusyPoolIsNoOutage_Long(t *testing.T) {
	t.Parallel()
	s := newOutageSite(t)
	for range s.pool.Config().MaxConns {
		conn, err := s.pool.Acquire(t.Context())
		require.NoError(t, err)
		defer conn.Release()
	}
	require.NoError(t, s.checkOutages())
	s.outage.databaseURL += "&user=unknown"
	require.NoError(t, s.checkOutages(), "a server that refuses a new session has responded")
	s.cut()
	require.True(t, eventstore.Unreachable(s.checkOutages()))
	s.mend()
}
