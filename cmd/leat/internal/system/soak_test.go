//go:build linux

package system

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

var (
	soakTime = flag.Duration("soak.time", 0, "how long TestSoak runs; 0 is a few seconds, without comparing any figures")
	soakRate = flag.Int("soak.rate", 200, "messages per second that TestSoak publishes")
)

const (
	soakPeriods = 6
	soakBatch   = 5      // messages per request
	soakKeys    = 10_000 // number of routing keys, drawn from a Zipf distribution
	stalledKey  = "stalled"
)

var soakChannels = []string{"jobs", "orders", "events"}

// soak is a broker under steady load, with a log that rolls over every few seconds and is trimmed by retention.
type soak struct {
	*testing.T
	period   time.Duration // length of one measurement period; a run has soakPeriods
	postgres *pgserver.Server
	pool     *pgxpool.Pool
	broker   *process
	client   *client.Client

	published, stalled atomic.Int64

	mu        sync.Mutex
	handled   int64           // messages that consumers are done with
	latencies []time.Duration // this period's latencies, from the scheduled publish time to the first delivery
}

// TestSoak checks that a broker neither slows down nor uses ever more resources over time. "make soak" runs six
// measurement periods, and compares the last with the second. The first is not representative, because retention has
// nothing to drop yet.
func TestSoak(t *testing.T) {
	t.Parallel()
	s := newSoak(t, max(*soakTime/soakPeriods, 500*time.Millisecond))
	publishing, stopPublishing := context.WithCancel(t.Context())
	consuming, stopConsuming := context.WithCancel(t.Context())
	var publishers, consumers sync.WaitGroup
	defer consumers.Wait()
	defer publishers.Wait()
	defer stopConsuming()
	defer stopPublishing()
	for _, channel := range soakChannels {
		consumers.Go(func() { assert.NoError(t, s.consume(consuming, channel)) })
		publishers.Go(func() { s.publish(publishing, channel) })
	}
	publishers.Go(func() { s.stall(publishing) })

	var periods []soakFigures
	fmt.Fprintln(t.Output(), soakHeader)
	for range soakPeriods {
		publishers.Go(func() { s.holdSnapshot(publishing, s.period/5) })
		periods = append(periods, s.measure())
		fmt.Fprintln(t.Output(), periods[len(periods)-1])
	}
	stopPublishing()
	publishers.Wait()

	require.Eventually(t, func() bool { return s.done() >= s.published.Load() }, timeout, 20*time.Millisecond, "messages are missing")
	require.Equal(t, s.stalled.Load(), s.number(`select count(*) from leat.queue_messages where routing_key = '`+stalledKey+`'`))
	s.broker.Leat("verify")
	s.broker.Leat("log", "seal")
	s.broker.Leat("verify", "--chain")
	if *soakTime > 0 {
		periods[soakPeriods-1].requireLike(t, periods[1])
	}
}

func newSoak(t *testing.T, period time.Duration) *soak {
	t.Helper()
	s := &soak{T: t, period: period, postgres: dbtest.Cluster(t, map[string]string{"max_wal_size": "128MB", "min_wal_size": "128MB"})}
	var err error
	s.pool, err = pgxpool.New(t.Context(), s.postgres.URL())
	require.NoError(t, err)
	t.Cleanup(s.pool.Close)

	// Size log partitions to fill in about 10 s. The broker creates three in advance, and checks for more at the same
	// interval.
	size := 20 * *soakRate
	dbtest.Partitions(t, s.pool, size)
	clitest.InDatabase(t, s.postgres.URL(), fmt.Sprintf(
		`create or replace function leat_core.partition_size() returns bigint language sql as 'select %d::bigint'`, size))

	keep := max(period/3, time.Minute).String()
	s.broker = serveProcess(t, "--database-url", s.postgres.URL(), "--seal", "5s", "--log-retention", keep)
	s.broker.Sendf("PUT /v1/channels/jobs", `{"policy": {"retry": {"baseDelay": "100ms"}, "deadLetterRetention": %q}}`, keep)
	s.broker.Sendf("PUT /v1/channels/orders", `{"mode": "fifo"}`)
	s.broker.Sendf("PUT /v1/channels/events", `{"kind": "stream", "policy": {"retention": {"age": %q}}}`, keep)
	s.broker.Sendf("POST /v1/queues/orders/circuits/"+stalledKey+"/open", "")
	s.client, err = client.New(s.broker.URL, client.Options{})
	require.NoError(t, err)
	t.Cleanup(s.client.Close)
	return s
}

// soakPayload is about 200 bytes of JSON.
type soakPayload struct {
	Due  time.Time
	Fate fate
	Text string
}

func soakMessage(key string, due time.Time, f fate) api.Message {
	payload, _ := json.Marshal(soakPayload{due, f, fmt.Sprintf("%0140d", rand.Int64())}) // cannot fail
	return api.Message{RoutingKey: key, Payload: payload}
}

// publish keeps to a timetable, so that a slow broker shows as latency and does not reduce the load.
func (s *soak) publish(ctx context.Context, channel string) {
	keys := rand.NewZipf(rand.New(rand.NewPCG(1, 1)), 1.1, 1, soakKeys-1)
	every := time.Second * time.Duration(soakBatch*len(soakChannels)) / time.Duration(*soakRate)
	for due, n := time.Now().Add(rand.N(every)), 0; ; due = due.Add(every) {
		if pauseFor(ctx, time.Until(due)); ctx.Err() != nil {
			return
		}
		messages := make([]api.Message, soakBatch)
		for i := range messages {
			f := acked
			if n++; channel == "jobs" && n%1000 == 0 {
				f = died
			} else if channel == "jobs" && n%50 == 0 {
				f = retried
			}
			messages[i] = soakMessage(strconv.FormatUint(keys.Uint64(), 10), due, f)
		}
		if _, err := s.client.PublishBatch(s.Context(), channel, client.Batch{Messages: messages}); !assert.NoError(s, err) {
			return
		}
		s.published.Add(soakBatch)
	}
}

// stall publishes one message per second to a routing key that is never consumed, so that retention has to keep a part
// of every log partition.
func (s *soak) stall(ctx context.Context) {
	for ; ctx.Err() == nil; pauseFor(ctx, time.Second) {
		batch := client.Batch{Messages: []api.Message{soakMessage(stalledKey, time.Now(), acked)}}
		if _, err := s.client.PublishBatch(s.Context(), "orders", batch); !assert.NoError(s, err) {
			return
		}
		s.stalled.Add(1)
	}
}

// holdSnapshot simulates another application's long transaction, which keeps vacuum from removing dead rows.
func (s *soak) holdSnapshot(ctx context.Context, d time.Duration) {
	assert.NoError(s, pgx.BeginTxFunc(s.Context(), s.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		_, err := tx.Exec(s.Context(), `select pg_current_xact_id()`)
		pauseFor(ctx, d)
		return err
	}))
}

func (s *soak) consume(ctx context.Context, channel string) error {
	if channel == "events" {
		return s.client.Subscribe(ctx, channel, client.SubscribeConfig{Point: "readers", Partitions: 4, From: "earliest"},
			func(_ context.Context, m client.Message) error { return s.handle(m.Bytes(), true) })
	}
	return s.client.Consume(ctx, channel, client.ConsumeConfig{Concurrency: 8, Prefetch: 100},
		func(_ context.Context, d api.Delivery) error { return s.handle(d.Bytes(), d.Attempt == 1) })
}

func (s *soak) handle(payload []byte, first bool) error {
	var p soakPayload
	if err := json.Unmarshal(payload, &p); !assert.NoError(s, err) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if first {
		s.latencies = append(s.latencies, time.Since(p.Due))
	}
	if first && p.Fate == retried {
		return errors.New("chosen")
	}
	if s.handled++; p.Fate == died {
		return client.DeadLetter(errors.New("chosen"))
	}
	return nil
}

func (s *soak) done() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handled
}

func (s *soak) number(sql string) (n int64) {
	s.Helper()
	require.NoError(s, s.pool.QueryRow(s.Context(), sql).Scan(&n))
	return n
}
