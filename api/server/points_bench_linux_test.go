package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// BenchmarkPoints measures what a message costs at 40 messages/s, if 10 subscriptions with a point each read it: with
// automatic commits, and with a durable commit for each message. The clients run in the broker's process, and count as its
// CPU time. Run it with -benchtime 400x.
func BenchmarkPoints(b *testing.B) {
	b.Run("automatic", func(b *testing.B) { benchmarkPoints(b, 0) })
	b.Run("each", func(b *testing.B) { benchmarkPoints(b, 1) })
}

func benchmarkPoints(b *testing.B, commitEvery int) {
	b.Helper()
	const points, rate = 10, 40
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
	_, err = c.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(b, err)
	for n := range points {
		parts.Go(func() {
			config := client.SubscribeConfig{Point: fmt.Sprint("p", n), From: "earliest", CommitEvery: commitEvery}
			_ = c.Subscribe(ctx, "s", config, func(context.Context, client.Message) error { return nil })
		})
	}
	tick := time.NewTicker(time.Second / rate)
	defer tick.Stop()
	publish := func() {
		<-tick.C
		_, err := c.Publish(ctx, "s", api.Message{Payload: []byte(`{"order":4711}`)})
		require.NoError(b, err)
	}
	commits := func() (n float64) {
		require.NoError(b, pool.QueryRow(ctx, `select count(*) from leat.events where kind = 'point.committed'`).Scan(&n))
		return n
	}
	for range 5 * rate { // warm up, so that new database sessions cache their query plans
		publish()
	}

	committed, broker := commits(), ownCPU(b)
	before, wal := serverUse(b, pool)
	for b.Loop() {
		publish()
	}
	cpu := ownCPU(b) - broker
	after, walAfter := serverUse(b, pool)
	for pid, used := range after {
		cpu += used - before[pid]
	}
	b.ReportMetric((commits()-committed)/float64(b.N), "commits/msg")
	b.ReportMetric(1000*cpu.Seconds()/float64(b.N), "CPU-ms/msg")
	b.ReportMetric(float64(walAfter-wal)/float64(b.N), "WAL-B/msg")
}
