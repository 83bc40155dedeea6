package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// BenchmarkDedupIDs measures what the dedup IDs of a Publisher add to the CPU time of a publish to a queue. Each iteration is
// a turn without IDs and one with them, so that other load affects both alike. The client runs in the broker's process, and
// counts as its CPU time. Run it with -benchtime 40x.
func BenchmarkDedupIDs(b *testing.B) {
	pool := dbtest.New(b)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	ctx, stop := context.WithCancel(b.Context())
	var parts sync.WaitGroup
	defer parts.Wait()
	defer stop()
	parts.Go(func() {
		assert.NoError(b, Run(ctx, Config{DatabaseURL: dbtest.URL(pool), Listener: listener, Logger: slog.New(slog.DiscardHandler)}))
	})
	c, err := client.New("http://"+listener.Addr().String(), client.Options{})
	require.NoError(b, err)
	defer c.Close()
	_, err = c.DeclareChannel(ctx, "q", api.ChannelSpec{})
	require.NoError(b, err)

	message := api.Message{Payload: []byte(strconv.Quote(strings.Repeat("x", 254)))}
	for _, shape := range []struct{ batch, requests int }{{1, 50}, {100, 10}} {
		b.Run(fmt.Sprint("batch=", shape.batch), func(b *testing.B) {
			messages := slices.Repeat([]api.Message{message}, shape.batch)
			turn := func(config client.PublisherConfig) time.Duration {
				publisher := client.NewPublisher(c, "q", config)
				before, _ := serverUse(b, pool)
				cpu := -ownCPU(b)
				for range shape.requests {
					_, err := publisher.PublishAll(ctx, messages)
					require.NoError(b, err)
				}
				cpu += ownCPU(b)
				after, _ := serverUse(b, pool)
				for pid, used := range after {
					cpu += used - before[pid]
				}
				require.NoError(b, publisher.Close(ctx))
				return cpu
			}
			for range 5 { // warm up, so that the database sessions cache their query plans
				turn(client.PublisherConfig{NoDedupIDs: true})
				turn(client.PublisherConfig{})
			}
			var without, with time.Duration
			for b.Loop() {
				without += turn(client.PublisherConfig{NoDedupIDs: true})
				with += turn(client.PublisherConfig{})
			}
			count := float64(b.N * shape.requests * shape.batch)
			b.ReportMetric(float64(without.Microseconds())/count, "without-CPU-us/msg")
			b.ReportMetric(float64(with.Microseconds())/count, "with-CPU-us/msg")
			b.ReportMetric(with.Seconds()/without.Seconds(), "with/without")
		})
	}
}
