package server

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// BenchmarkDedupIDs measures what the dedup IDs of a Publisher add to the CPU time of a publish to a queue. Each iteration is
// a turn without IDs and one with them, so that other load affects both alike. The client runs in the broker's process, and
// counts as its CPU time. Run it with -benchtime 40x.
func BenchmarkDedupIDs(b *testing.B) {
	pool, c := serveForDedupBenchmark(b)
	for _, shape := range dedupShapes {
		b.Run(fmt.Sprint("batch=", shape.batch), func(b *testing.B) {
			messages := slices.Repeat([]api.Message{{Payload: dedupPayload}}, shape.batch)
			turn := func(config client.PublisherConfig) time.Duration {
				publisher := client.NewPublisher(c, "q", config)
				defer func() { require.NoError(b, publisher.Close(b.Context())) }()
				return publishingCPU(b, pool, func() {
					for range shape.requests {
						_, err := publisher.PublishAll(b.Context(), messages)
						require.NoError(b, err)
					}
				})
			}
			compareTurns(b, shape,
				func() time.Duration { return turn(client.PublisherConfig{NoDedupIDs: true}) }, func() time.Duration { return turn(client.PublisherConfig{}) })
		})
	}
}

// BenchmarkLastingDedupIDs measures what a message costs if its dedup ID lasts, against one with a generated ID. Both have a
// cause, or go to a versioned stream. The bytes are those of leat.lasting_dedup with its indexes. Run it with -benchtime 40x.
func BenchmarkLastingDedupIDs(b *testing.B) {
	pool, c := serveForDedupBenchmark(b)
	ctx := b.Context()
	_, err := pool.Exec(ctx, `select leat_core.declare_channel('s', 'stream', 'stream', '{"versioned": true}', 'test'),
		leat_core.declare_channel('linked', 'queue', 'standard', '{}', 'test'), leat.declare_link('linked', 'q')`)
	require.NoError(b, err)
	original, err := c.Publish(ctx, "linked", api.Message{Payload: []byte("1")})
	require.NoError(b, err)
	copies, err := c.Poll(ctx, "q", api.PollRequest{Max: 1})
	require.NoError(b, err)

	for _, kind := range []struct {
		name, channel string
		causes        []domain.MessageID
	}{{"cause", "q", []domain.MessageID{original.MessageID}}, {"copy", "q", []domain.MessageID{copies[0].MessageID}}, {"key", "s", nil}} {
		for _, shape := range dedupShapes {
			b.Run(fmt.Sprint(kind.name, "/batch=", shape.batch), func(b *testing.B) {
				turn := func(prefix string) time.Duration {
					return publishingCPU(b, pool, func() {
						for range shape.requests {
							messages := make([]api.Message, shape.batch)
							for i := range messages {
								id := rand.Text()
								messages[i] = api.Message{Payload: dedupPayload, RoutingKey: id[:2], DedupID: prefix + id, CausedBy: kind.causes}
							}
							_, err := c.PublishBatch(ctx, kind.channel, client.Batch{Messages: messages})
							require.NoError(b, err)
						}
					})
				}
				compareTurns(b, shape, func() time.Duration { return turn("leat:") }, func() time.Duration { return turn("own--") })
				var bytes float64
				require.NoError(b, pool.QueryRow(ctx, `select pg_total_relation_size('leat.lasting_dedup') / count(*) from leat.lasting_dedup`).Scan(&bytes))
				b.ReportMetric(bytes, "bytes/ID")
			})
		}
	}
}

// dedupShape is a turn of the benchmarks: so many requests, with batch messages each.
type dedupShape struct{ batch, requests int }

var (
	dedupShapes  = []dedupShape{{1, 50}, {100, 10}}
	dedupPayload = []byte(strconv.Quote(strings.Repeat("x", 254)))
)

// serveForDedupBenchmark starts a broker with the queue q.
func serveForDedupBenchmark(b *testing.B) (*pgxpool.Pool, *client.Client) {
	b.Helper()
	pool := dbtest.New(b)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	var parts sync.WaitGroup
	b.Cleanup(parts.Wait)
	parts.Go(func() {
		assert.NoError(b, Run(b.Context(), Config{DatabaseURL: dbtest.URL(pool), Listener: listener, Logger: slog.New(slog.DiscardHandler)}))
	})
	c, err := client.New("http://"+listener.Addr().String(), client.Options{})
	require.NoError(b, err)
	b.Cleanup(c.Close)
	_, err = c.DeclareChannel(b.Context(), "q", api.ChannelSpec{})
	require.NoError(b, err)
	return pool, c
}

// publishingCPU returns the CPU time that this process and the database's sessions use during a call.
func publishingCPU(b *testing.B, pool *pgxpool.Pool, publish func()) time.Duration {
	b.Helper()
	before, _ := serverUse(b, pool)
	cpu := -ownCPU(b)
	publish()
	cpu += ownCPU(b)
	after, _ := serverUse(b, pool)
	for pid, used := range after {
		cpu += used - before[pid]
	}
	return cpu
}

// compareTurns alternates between two kinds of turns, and reports their CPU time.
func compareTurns(b *testing.B, shape dedupShape, plainTurn, costlyTurn func() time.Duration) {
	b.Helper()
	for range 5 { // warm up, so that the database sessions cache their query plans
		plainTurn()
		costlyTurn()
	}
	var without, with time.Duration
	for b.Loop() {
		without += plainTurn()
		with += costlyTurn()
	}
	count := float64(b.N * shape.requests * shape.batch)
	b.ReportMetric(float64(without.Microseconds())/count, "without-CPU-us/msg")
	b.ReportMetric(float64(with.Microseconds())/count, "with-CPU-us/msg")
	b.ReportMetric(with.Seconds()/without.Seconds(), "with/without")
}
