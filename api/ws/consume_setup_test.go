package ws_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
)

// farm is a broker with push consumers at the path /{queue}.
type farm struct {
	t       testing.TB
	pool    *pgxpool.Pool
	broker  *commands.Broker
	sockets *ws.Server
	url     string
	closed  atomic.Int32 // connections that have ended
	stop    func()       // shuts down as leat serve does
}

func newFarm(t testing.TB, pool *pgxpool.Pool, config ws.Config) *farm {
	t.Helper()
	logger := slog.New(slog.DiscardHandler)
	f := &farm{t: t, pool: pool, broker: commands.New(commands.Config{Pool: pool, Logger: logger})}
	config.Queues = f.broker
	if config.Logger == nil {
		config.Logger = logger
	}
	f.sockets = ws.New(config)
	server := httptest.NewServer(http.HandlerFunc(f.serve))
	f.url = server.URL
	running, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f.broker.Run(running) }()
	f.stop = sync.OnceFunc(func() {
		ctx, cancelStop := context.WithTimeout(context.Background(), timeout)
		defer cancelStop()
		require.NoError(t, f.sockets.Shutdown(ctx))
		cancel()
		require.NoError(t, <-done)
		server.Close()
	})
	t.Cleanup(f.stop)
	return f
}

func (f *farm) serve(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	request := commands.ConsumeRequest{
		Queue: strings.TrimPrefix(r.URL.Path, "/"), Consumer: query.Get("consumer"), Prefetch: 100, RoutingKeys: query["routingKeys"],
		Client: query.Get("address"),
	}
	if n, err := strconv.Atoi(query.Get("prefetch")); err == nil {
		request.Prefetch = n
	}
	request.Lease, _ = time.ParseDuration(query.Get("lease"))
	w.Header().Set("X-Request-Id", "the-id")
	if err := f.sockets.Consume(context.Background(), w, r, request, func(ws.Summary) { f.closed.Add(1) }); err != nil {
		http.Error(w, err.Error(), http.StatusTeapot)
	}
}

// log has the log of a server as text.
type log struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *log) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (f *farm) declare(name, mode string, policy commands.PolicyPatch) {
	f.t.Helper()
	_, _, err := f.broker.DeclareChannel(f.t.Context(), "", commands.ChannelSpec{Name: name, Mode: mode, Policy: policy})
	require.NoError(f.t, err)
}

func (f *farm) publish(queue string, payloads ...string) {
	f.t.Helper()
	messages := make([]commands.Message, len(payloads))
	for i, p := range payloads {
		messages[i] = commands.Message{Payload: []byte(p)}
	}
	_, err := f.broker.Publish(f.t.Context(), commands.PublishRequest{Channel: queue, Messages: messages})
	require.NoError(f.t, err)
}

// states returns the number of messages in queue "q" by state, as "ready:2 dead:1".
func (f *farm) states() (got string) {
	f.t.Helper()
	require.NoError(f.t, f.pool.QueryRow(context.Background(), `
		select coalesce(string_agg(state || ':' || n, ' ' order by state), '')
		from (select state, count(*) as n from leat.queue_messages where channel = 'q' group by state) s`).Scan(&got))
	return got
}

// waitStates waits until queue "q" has these states.
func (f *farm) waitStates(want string) {
	f.t.Helper()
	require.Eventually(f.t, func() bool { return f.states() == want }, timeout, 10*time.Millisecond, "want %s", want)
}

// waitForLock waits until a session of the database is blocked by a lock.
func (f *farm) waitForLock() {
	f.t.Helper()
	require.Eventually(f.t, func() (blocked bool) {
		err := f.pool.QueryRow(f.t.Context(), `
			select exists (select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock')`).Scan(&blocked)
		return err == nil && blocked
	}, timeout, 10*time.Millisecond)
}

func numbered(n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = strconv.Itoa(i)
	}
	return list
}

// puller is a push consumer.
type puller struct {
	*client
	id      int64
	pending []pulled // messages that came before the response to a settlement
}

// pulled can contain any frame of a consumer.
type pulled struct {
	Type           string
	ID             *int64
	Queue          string
	Mode           string
	Prefetch       int
	Lease          string
	Consumer       string
	Paused         string
	Deliveries     []api.Delivery
	Receipts       []string
	Settled        int
	AlreadySettled int
	Failed         []api.FailedReceipt
	LeaseUntil     *time.Time
	Problem        *api.Problem
	Close          api.CloseCode
}

// consume connects and reads the first frame.
func (f *farm) consume(path string) *puller {
	f.t.Helper()
	p := &puller{client: (&site{t: f.t, url: f.url}).dial(path)}
	p.expect(api.FrameConsuming)
	return p
}

func (p *puller) expect(kind string) (f pulled) {
	p.t.Helper()
	if kind == api.FrameDeliveries && len(p.pending) > 0 {
		f, p.pending = p.pending[0], p.pending[1:]
		return f
	}
	for {
		f = p.any()
		switch {
		case f.Type == api.FrameHeartbeat && kind != api.FrameHeartbeat:
		case f.Type == api.FrameDeliveries && kind == api.FrameSettled:
			p.pending = append(p.pending, f)
		default:
			require.Equal(p.t, kind, f.Type, "%+v", f)
			return f
		}
	}
}

// any reads the next frame.
func (p *puller) any() (f pulled) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, data, err := p.conn.Read(ctx)
	require.NoError(p.t, err)
	require.NoError(p.t, json.Unmarshal(data, &f), "%s", data)
	return f
}

// take reads n messages.
func (p *puller) take(n int) (list []api.Delivery) {
	p.t.Helper()
	for len(list) < n {
		list = append(list, p.expect(api.FrameDeliveries).Deliveries...)
	}
	require.Len(p.t, list, n)
	return list
}

// settle sends a settlement and reads its response.
func (p *puller) settle(kind, more string, deliveries ...api.Delivery) pulled {
	p.t.Helper()
	p.id++
	p.send(fmt.Sprintf(`{"type":%q,"id":%d,"receipts":%s%s}`, kind, p.id, receipts(deliveries), more))
	f := p.expect(api.FrameSettled)
	require.Equal(p.t, p.id, *f.ID)
	return f
}

// shortenLeases makes leases end after a duration, and returns when they do.
func (p *puller) shortenLeases(duration string, deliveries ...api.Delivery) time.Time {
	p.t.Helper()
	response := p.settle("extend", `,"lease":"`+duration+`"`, deliveries...)
	require.Equal(p.t, len(deliveries), response.Settled)
	return *response.LeaseUntil
}

func receipts(deliveries []api.Delivery) string {
	list := make([]string, len(deliveries))
	for i, d := range deliveries {
		list[i] = d.Receipt
	}
	data, _ := json.Marshal(list)
	return string(data)
}

func payloads(deliveries []api.Delivery) []string {
	list := make([]string, len(deliveries))
	for i, d := range deliveries {
		list[i] = string(d.Bytes())
	}
	return list
}
