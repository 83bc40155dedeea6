package commands_test

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// The benchmarks run on a server of their own that syncs to disk. Each reports
// messages per second, and WAL bytes, commits and microseconds of server CPU per message.

const benchPayload = 256

// bench is a broker with a server that reports its costs.
type bench struct {
	broker
	server *pgserver.Server
	start  costs
}

// costs are the resources that a server has used.
type costs struct {
	at  time.Time
	cpu time.Duration
	wal int64
	xid int64 // grows with each transaction that writes
}

func newBench(b *testing.B) *bench {
	b.Helper()
	server := dbtest.Cluster(b, map[string]string{"shared_buffers": "256MB"})
	cfg, err := pgxpool.ParseConfig(server.URL())
	require.NoError(b, err)
	cfg.MaxConns = 20
	pool, err := pgxpool.NewWithConfig(ctx, cfg)
	require.NoError(b, err)
	b.Cleanup(pool.Close)
	_, err = pool.Exec(ctx, `select leat.make_partitions()`)
	require.NoError(b, err)
	return &bench{broker: serve(b, pool, commands.Config{}), server: server}
}

// begin starts the measurement.
func (x *bench) begin(b *testing.B) {
	b.Helper()
	x.start = x.costs(b)
	b.ResetTimer()
}

// report ends the measurement of the given number of messages.
func (x *bench) report(b *testing.B, messages int) {
	b.Helper()
	b.StopTimer()
	end, n := x.costs(b), float64(messages)
	b.ReportMetric(n/end.at.Sub(x.start.at).Seconds(), "msgs/s")
	b.ReportMetric(float64(end.wal-x.start.wal)/n, "WAL-B/msg")
	b.ReportMetric(float64(end.xid-x.start.xid)/n, "commits/msg")
	if end.cpu > 0 {
		b.ReportMetric(float64((end.cpu-x.start.cpu).Microseconds())/n, "server-us/msg")
	}
	b.ReportMetric(0, "ns/op")
}

func (x *bench) costs(b *testing.B) costs {
	b.Helper()
	c := costs{at: time.Now(), cpu: serverCPU(x.server.PID())}
	require.NoError(b, x.pool.QueryRow(ctx, `select pg_current_wal_insert_lsn() - '0/0', pg_snapshot_xmax(pg_current_snapshot())::text::bigint`).Scan(&c.wal, &c.xid))
	return c
}

// serverCPU adds up the time of a process and its children, 0 if it is not
// known. Ended children count through their parent.
func serverCPU(pid int) time.Duration {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0
	}
	ticks := 0
	for _, e := range entries {
		stat, err := os.ReadFile("/proc/" + e.Name() + "/stat")
		if err != nil {
			continue
		}
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		switch strconv.Itoa(pid) {
		case e.Name():
			ticks += number(fields[13]) + number(fields[14])
			fallthrough
		case fields[1]:
			ticks += number(fields[11]) + number(fields[12])
		}
	}
	return time.Duration(ticks) * 10 * time.Millisecond
}

func number(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		return 0
	}
	return n
}

func benchMessages(n, keys int) []commands.Message {
	messages := make([]commands.Message, n)
	for i := range messages {
		messages[i] = commands.Message{
			RoutingKey: fmt.Sprint("key-", i%keys),
			Payload:    bytes.Repeat([]byte("x"), benchPayload),
		}
	}
	return messages
}

// each calls f n times in all, from several goroutines.
func each(workers, n int, f func(worker int)) {
	var wg sync.WaitGroup
	for w := range workers {
		share := n / workers
		if w < n%workers {
			share++
		}
		wg.Go(func() {
			for range share {
				f(w)
			}
		})
	}
	wg.Wait()
}

func BenchmarkPublish(b *testing.B) {
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		for _, c := range []struct{ producers, batch int }{{1, 1}, {8, 1}, {64, 1}, {1, 100}, {2, 100}, {8, 100}, {1, 1000}} {
			b.Run(fmt.Sprintf("%s/producers=%d/batch=%d", mode, c.producers, c.batch), func(b *testing.B) {
				x := newBench(b)
				x.declare("q", mode, commands.PolicyPatch{})
				messages := benchMessages(c.batch, 1)
				x.begin(b)
				each(c.producers, b.N, func(int) { x.broker.publish("q", messages...) })
				x.report(b, b.N*c.batch)
			})
		}
	}
}

func BenchmarkPoll(b *testing.B) {
	for _, batch := range []int{1, 10, 100} {
		b.Run(fmt.Sprint("batch=", batch), func(b *testing.B) {
			x := newBench(b)
			x.declare("q", spec.Standard, commands.PolicyPatch{})
			x.fill(b.N * batch)
			x.begin(b)
			for range b.N {
				require.NotEmpty(b, x.broker.poll(commands.PollRequest{Queue: "q", Max: batch}))
			}
			x.report(b, b.N*batch)
		})
	}
}

// BenchmarkPollDepth polls few messages and gives them back. The cost must not depend on
// the number of waiting messages, or of their routing keys.
func BenchmarkPollDepth(b *testing.B) {
	for _, c := range []struct {
		mode           string
		messages, keys int
	}{
		{spec.Standard, 1000, 100},
		{spec.Standard, 100_000, 100},
		{spec.FIFO, 1000, 1000},
		{spec.FIFO, 100_000, 100_000},
	} {
		b.Run(fmt.Sprintf("%s/messages=%d/keys=%d", c.mode, c.messages, c.keys), func(b *testing.B) {
			x := newBench(b)
			x.declare("q", c.mode, commands.PolicyPatch{})
			messages := benchMessages(c.messages, c.keys)
			for batch := range slices.Chunk(messages, 1000) {
				x.broker.publish("q", batch...)
			}
			_, err := x.pool.Exec(ctx, `vacuum analyze`)
			require.NoError(b, err)
			x.begin(b)
			for range b.N {
				taken := x.broker.poll(commands.PollRequest{Queue: "q", Max: 10})
				require.Len(b, taken, 10)
				_, err := x.Release(ctx, settle("q", taken...))
				require.NoError(b, err)
			}
			x.report(b, b.N*10)
		})
	}
}

func BenchmarkAck(b *testing.B) {
	for _, batch := range []int{1, 10, 100} {
		b.Run(fmt.Sprint("batch=", batch), func(b *testing.B) {
			x := newBench(b)
			x.declare("q", spec.Standard, commands.PolicyPatch{})
			x.fill(b.N * batch)
			claimed := make([][]commands.Delivery, b.N)
			for i := range claimed {
				claimed[i] = x.broker.poll(commands.PollRequest{Queue: "q", Max: batch, Lease: time.Hour})
			}
			x.begin(b)
			for _, deliveries := range claimed {
				require.Equal(b, batch, x.broker.ack("q", deliveries...).Settled)
			}
			x.report(b, b.N*batch)
		})
	}
}

// BenchmarkManyQueues polls and acks single messages, in separate calls. Consumers of different queues should share
// commits as those of one queue do.
func BenchmarkManyQueues(b *testing.B) {
	for _, c := range []struct{ queues, workers int }{{1, 8}, {1000, 8}, {1, 64}, {1000, 64}} {
		b.Run(fmt.Sprintf("queues=%d/workers=%d", c.queues, c.workers), func(b *testing.B) {
			x := newBench(b)
			queues := numbered(min(c.queues, b.N))
			for _, queue := range queues {
				x.declare(queue, spec.Standard, commands.PolicyPatch{})
				for batch := range slices.Chunk(benchMessages(b.N/len(queues)+1, 1), 1000) {
					x.broker.publish(queue, batch...)
				}
			}
			var next atomic.Int64
			x.begin(b)
			each(c.workers, b.N, func(int) {
				queue := queues[next.Add(1)%int64(len(queues))]
				x.broker.ack(queue, x.broker.poll(commands.PollRequest{Queue: queue, Max: 1})...)
			})
			x.report(b, b.N)
		})
	}
}

// fill publishes n messages.
func (x *bench) fill(n int) {
	for n > 0 {
		m := min(n, 1000)
		x.broker.publish("q", benchMessages(m, 1)...)
		n -= m
	}
}

// BenchmarkCycle publishes, polls and acks batches with several workers.
func BenchmarkCycle(b *testing.B) {
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		for _, c := range []struct{ workers, batch int }{{1, 1}, {8, 1}, {1, 100}, {2, 100}, {8, 100}} {
			b.Run(fmt.Sprintf("%s/workers=%d/batch=%d", mode, c.workers, c.batch), func(b *testing.B) {
				x := newBench(b)
				x.declare("q", mode, commands.PolicyPatch{})
				x.begin(b)
				each(c.workers, b.N, func(worker int) { x.cycle("q", worker, c.batch) })
				x.report(b, b.N*c.batch)
			})
		}
	}
}

// cycle publishes a batch under the key of a worker, and polls and acks as many messages.
func (x *bench) cycle(queue string, worker, batch int) {
	messages := benchMessages(batch, 1)
	for i := range messages {
		messages[i].RoutingKey = fmt.Sprint("key-", worker)
	}
	x.publish(queue, messages...)
	for got := 0; got < batch; {
		deliveries := x.poll(commands.PollRequest{Queue: queue, Max: batch - got, Wait: time.Second})
		x.ack(queue, deliveries...)
		got += len(deliveries)
	}
}
