package replication_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// BenchmarkCatchUp reads a stream from the table, with payloads of 256 bytes. The goal is
// 100,000 messages a second.
func BenchmarkCatchUp(b *testing.B) {
	for name, sql := range map[string]string{"published": write, "copied": copyIn} {
		b.Run(name, func(b *testing.B) {
			pool := dbtest.New(b)
			hub := startHub(b, replication.HubConfig{Pool: pool})
			s := newStream(b, pool, "s")
			for range 20 {
				_, err := pool.Exec(ctx, sql, s.channel, 10_000, keys, 256-len("message 123456"))
				require.NoError(b, err)
			}
			_, err := pool.Exec(ctx, `vacuum analyze leat.events`)
			require.NoError(b, err)
			hub.Live()
			b.ReportAllocs()
			var count int
			began := cpu(b)
			for b.Loop() {
				sub := s.subscribe(hub, domain.SubscribeRequest{Start: from(0)})
				for count = 0; count < 200_000; {
					batch, err := next(ctx, sub)
					require.NoError(b, err)
					count += len(batch.Messages)
				}
				sub.Close()
			}
			b.ReportMetric(float64(b.N*count)/b.Elapsed().Seconds(), "messages/s")
			b.ReportMetric((cpu(b)-began).Seconds()*1e6/float64(b.N*count), "µs-CPU/message")
		})
	}
}

// BenchmarkFanOut sends messages from the WAL tail to 10 subscribers. The messages are not in the log table, so the
// tail waits for the slowest subscriber, lest the ring buffer evict unread ones.
func BenchmarkFanOut(b *testing.B) {
	const subscribers, window = 10, 4000
	pool := dbtest.New(b)
	hub := startHub(b, replication.HubConfig{Pool: pool, LostAfter: time.Hour})
	s := newStream(b, pool, "s")
	hub.Live()
	var (
		got     [subscribers]atomic.Int64
		readers sync.WaitGroup
	)
	for i := range got {
		sub := s.subscribe(hub, domain.SubscribeRequest{})
		readers.Go(func() {
			for {
				batch, err := sub.Next(ctx, 0)
				if err != nil {
					return
				}
				got[i].Add(int64(len(batch.Messages)))
			}
		})
	}
	await := func(n domain.Offset) {
		for i := range got {
			for got[i].Load() < int64(n) {
				runtime.Gosched()
			}
		}
	}
	b.ReportAllocs()
	sent, began := domain.Offset(0), cpu(b)
	payload := make([]byte, 256)
	for b.Loop() {
		for range 100 {
			hub.Wants(s.channel, sent+1)
			hub.Message(s.channel, &domain.StreamMessage{Offset: sent, MessageID: 1, OriginMessageID: 1, Payload: payload, ContentType: "x"})
			sent++
		}
		hub.Flush()
		await(sent - window)
	}
	await(sent)
	b.ReportMetric(subscribers*float64(sent)/b.Elapsed().Seconds(), "deliveries/s")
	b.ReportMetric((cpu(b)-began).Seconds()*1e6/float64(sent), "µs-CPU/message")
	hub.Stop()
	readers.Wait()
}

// BenchmarkIdle measures the cost of idle subscribers of a stream, while messages arrive
// one by one.
func BenchmarkIdle(b *testing.B) {
	pool := dbtest.New(b)
	hub := startHub(b, replication.HubConfig{Pool: pool, LostAfter: time.Hour})
	s := newStream(b, pool, "s")
	hub.Live()
	before := memory()
	const subscribers = 2000
	var (
		total   atomic.Int64
		readers sync.WaitGroup
	)
	for range subscribers {
		sub := s.subscribe(hub, domain.SubscribeRequest{})
		readers.Go(func() {
			for {
				batch, err := sub.Next(ctx, 15*time.Second)
				if err != nil {
					return
				}
				total.Add(int64(len(batch.Messages)))
			}
		})
	}
	runtime.Gosched()
	used := memory() - before
	sent := domain.Offset(0)
	for b.Loop() {
		hub.Message(s.channel, &domain.StreamMessage{Offset: sent, MessageID: 1, OriginMessageID: 1})
		sent++
		hub.Flush()
		for total.Load() < subscribers*int64(sent) {
			runtime.Gosched()
		}
	}
	b.ReportMetric(float64(used)/subscribers, "bytes/subscriber")
	hub.Stop()
	readers.Wait()
}

// memory returns the used memory, including stacks.
func memory() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapInuse + stats.StackInuse)
}

// cpu returns the CPU time of this process, without the database server.
func cpu(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
