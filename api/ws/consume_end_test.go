package ws_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
)

// After any end of a connection, other consumers get its messages at once, and the
// attempt does not count.
func TestDisconnectReleases(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*puller){
		"closed": func(p *puller) { assert.NoError(p.t, p.conn.Close(websocket.StatusNormalClosure, "")) },
		"cut":    func(p *puller) { assert.NoError(p.t, p.conn.CloseNow()) },
		"silent": func(*puller) {}, // this client reads nothing, so it sends no pongs
	} {
		for _, mode := range []string{spec.Standard, spec.FIFO} {
			t.Run(name+" "+mode, func(t *testing.T) {
				t.Parallel()
				f := newFarm(t, dbtest.Borrow(t), ws.Config{Ping: 200 * time.Millisecond, Pong: 5 * time.Second, Stuck: 5 * time.Second})
				f.declare("q", mode, commands.PolicyPatch{Lease: new(time.Hour)})
				f.publish("q", numbered(50)...)
				p := f.consume("/q?prefetch=50")
				got := p.take(50)
				p.settle("ack", "", got[:10]...)
				leave(p)
				other := f.consume("/q")
				again := other.take(40)
				require.Equal(t, payloads(got[10:]), payloads(again))
				for _, d := range again {
					require.Equal(t, 1, d.Attempt)
				}
			})
		}
	}
}

// consumerEnv contains a URL. With it, the test binary is a consumer of this URL.
const consumerEnv = "LEAT_TEST_CONSUME"

// consumeForEver connects as a consumer, prints how many messages its first batch has, and never settles them.
func consumeForEver(url string) {
	conn, _, err := websocket.Dial(context.Background(), url, nil) //nolint:bodyclose // the library closes it
	for i := 0; err == nil && i < 2; i++ {
		var data []byte
		if _, data, err = conn.Read(context.Background()); err == nil && i == 1 {
			var f pulled
			err = json.Unmarshal(data, &f)
			fmt.Fprintln(os.Stdout, len(f.Deliveries))
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	_, _, _ = conn.Read(context.Background())
}

// A consumer is killed with kill -9.
func TestKilledConsumer_System(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.New(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", numbered(20)...)
	process := exec.CommandContext(t.Context(), os.Args[0])
	process.Env = append(os.Environ(), consumerEnv+"="+f.url+"/q?prefetch=20")
	out, err := process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "20\n", line)
	require.Equal(t, "in_flight:20", f.states())
	require.NoError(t, process.Process.Kill())
	_ = process.Wait() // the process was killed
	for _, d := range f.consume("/q").take(20) {
		require.Equal(t, 1, d.Attempt)
	}
}

// Acks from before the end of the connection are valid.
func TestAcksBeforeTheEnd(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", numbered(100)...)
	p := f.consume("/q")
	for _, d := range p.take(100)[:60] {
		p.send(fmt.Sprintf(`{"type":"ack","receipts":[%q]}`, d.Receipt))
	}
	_ = p.conn.Close(websocket.StatusNormalClosure, "") // some responses may still be on their way
	f.waitStates("ready:40")
}

// When a broker stops, its consumers get the reason. Their messages are ready for the
// consumers of the other broker, without a wait for the end of the leases.
func TestConsumersOfTwoBrokers(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	a, b := newFarm(t, pool, ws.Config{}), newFarm(t, pool, ws.Config{})
	a.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	a.publish("q", numbered(100)...)
	var clients []*puller
	for range 5 {
		p := a.consume("/q?prefetch=20")
		p.take(20)
		clients = append(clients, p)
	}
	other := b.consume("/q")
	a.stop()
	for _, p := range clients {
		p.closed(api.CloseGoingAway, domain.ShuttingDown)
	}
	for _, d := range other.take(100) {
		require.Equal(t, 1, d.Attempt)
	}
}

// While the queue read models await a rebuild, the consumer gets an error frame but stays connected. Deliveries resume
// afterwards.
func TestConsumerOutlastsLostViews(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{})
	p := f.consume("/q")
	_, err := f.pool.Exec(t.Context(), `select leat_core.lose_views()`)
	require.NoError(t, err)
	trouble := p.expect(api.FrameError)
	require.Equal(t, domain.ViewsRebuilding, trouble.Problem.Code)
	require.Zero(t, trouble.Close)
	f.publish("q", "x")
	p.send(`{"type":"ack","id":9,"receipts":["1:1"]}`)
	refused := p.expect(api.FrameError)
	require.Equal(t, domain.ViewsRebuilding, refused.Problem.Code)
	require.Equal(t, int64(9), *refused.ID)
	_, err = f.pool.Exec(t.Context(), `select leat_core.rebuild_views()`)
	require.NoError(t, err)
	require.Equal(t, 1, p.settle("ack", "", p.take(1)...).Settled)
}

// While the database is unavailable, the consumer stays connected and gets a message
// about it. Then it continues.
func TestConsumerOutlastsDatabase_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	pool, err := dbtest.Connect(t.Context(), server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	rebuilding, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	logger := slog.New(slog.DiscardHandler)
	go func() {
		done <- (&eventstore.Tasks{Logger: logger}).Every(rebuilding, time.Second, "views", projections.New(pool, logger).Keep)
	}()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})
	f := newFarm(t, pool, ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{})
	p := f.consume("/q")
	server.Kill()
	trouble := p.expect(api.FrameError)
	require.Equal(t, domain.DatabaseUnavailable, trouble.Problem.Code)
	require.Zero(t, trouble.Close)
	p.send(`{"type":"ack","id":9,"receipts":["1:1"]}`)
	refused := p.expect(api.FrameError)
	require.Equal(t, domain.DatabaseUnavailable, refused.Problem.Code)
	require.Equal(t, int64(9), *refused.ID)
	require.NoError(t, server.Restart(t.Context()))
	require.Eventually(t, func() bool {
		_, err := f.broker.Publish(t.Context(), commands.PublishRequest{Channel: "q", Messages: []commands.Message{{Payload: []byte("x")}}})
		return err == nil
	}, timeout, 50*time.Millisecond)
	for {
		if next := p.any(); next.Type == api.FrameDeliveries {
			require.Len(t, next.Deliveries, 1)
			break
		}
		// Until the delivery arrives, the consumer may get further error frames.
	}
}

// Consumers of two brokers connect and leave all the time. No message is lost, and acked messages are not redelivered.
func TestConsumersComeAndGo(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	farms := []*farm{newFarm(t, pool, ws.Config{}), newFarm(t, pool, ws.Config{})}
	farms[0].declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour)})
	const total = 400
	messages := make([]commands.Message, total)
	for i := range messages {
		messages[i] = commands.Message{RoutingKey: strconv.Itoa(i % 20), Payload: []byte(strconv.Itoa(i))}
	}
	_, err := farms[0].broker.Publish(t.Context(), commands.PublishRequest{Channel: "q", Messages: messages})
	require.NoError(t, err)
	var wg sync.WaitGroup
	for worker := range 6 {
		wg.Go(func() {
			for round := 0; farms[0].states() != ""; round++ {
				comeAndGo(t, farms[(worker+round)%2].url+"/q?prefetch=7", round%3 == 0)
			}
		})
	}
	wg.Wait()
	var (
		acked int
		order bool
	)
	require.NoError(t, pool.QueryRow(t.Context(), `
		select count(*), bool_and(a.before is null or a.id > a.before) from (
			select i.id, lag(i.id) over (partition by p.routing_key order by e.position, i.n) as before
			from leat.events e
			cross join lateral unnest(e.message_ids) with ordinality i (id, n)
			join leat.events p on p.position = i.id
			where e.kind = 'message.acked') a`).Scan(&acked, &order))
	require.Equal(t, total, acked, "each once")
	require.True(t, order, "G4: each key in its order")
	var differences int
	require.NoError(t, pool.QueryRow(t.Context(), `select count(*) from leat_core.verify_views()`).Scan(&differences))
	require.Zero(t, differences)
}

// comeAndGo connects a consumer that acks messages until none has arrived for a second. If early is true, it may
// disconnect sooner and leave some messages unsettled.
func comeAndGo(t *testing.T, url string, early bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, _, err := websocket.Dial(ctx, url, nil) //nolint:bodyclose // the library closes it
	if !assert.NoError(t, err) {
		return
	}
	defer func() { _ = conn.CloseNow() }()
	for n := 0; n < 5; {
		idle, stop := context.WithTimeout(ctx, time.Second)
		_, data, err := conn.Read(idle)
		stop()
		if err != nil {
			return // no message came
		}
		var f pulled
		assert.NoError(t, json.Unmarshal(data, &f))
		switch {
		case f.Type == api.FrameDeliveries && early && n > 1:
			return
		case f.Type == api.FrameDeliveries:
			assert.NoError(t, conn.Write(ctx, websocket.MessageText, []byte(`{"type":"ack","receipts":`+receipts(f.Deliveries)+`}`)))
		case f.Type == api.FrameSettled:
			n++
		}
	}
}
