package cli

import (
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	compareLeat    = flag.String("compare.leat", "", "the program to measure")
	compareRelease = flag.String("compare.release", "", "the program of the newest release")
	comparePeers   = flag.String("compare.peers", "", "the folder that .ci/peers prints")
	compareRows    = flag.String("compare.rows", "", "regular expression for the names of the rows")
	compareTurns   = flag.Int("compare.turns", 5, "turns of each contender in each workload")
	compareTurn    = flag.Duration("compare.turn", 700*time.Millisecond, "length of a turn")
	compareOut     = flag.String("compare.out", "", "folder for the table and the chart")
	comparePage    = flag.String("compare.page", "", "page of the manual that gets both")
)

// workload is a leat bench configuration. Its message count is sized for a one-second run.
type workload struct {
	name, title string
	benchConfig
}

var workloads = []workload{
	{"publish-1", "publish singly, 1 producer", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"publish-8", "publish singly, 8 producers", benchConfig{work: benchPublish, workers: 8, batch: 1}},
	{"publish-64", "publish singly, 64 producers", benchConfig{work: benchPublish, workers: 64, batch: 1}},
	{"batches", "publish by 100, 8 producers", benchConfig{work: benchPublish, workers: 8, batch: 100}},
	{"drain-1", "drain singly, 8 consumers", benchConfig{work: benchConsume, workers: 8, batch: 1, count: 10_000}},
	{"drain-100", "drain by 100, 8 consumers", benchConfig{work: benchConsume, workers: 8, batch: 100, count: 25_000}},
	{"mixed", "8 producers and 8 consumers", benchConfig{work: benchBoth, workers: 8, batch: 1, push: true, prefetch: 100}},
	{"steady", "200 messages/s", benchConfig{work: benchLatency, workers: 8, batch: 1, push: true, prefetch: 100, rate: 200}},
	{"lone", "a lone publish, poll and ack", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"lone-carried", "a lone publish and poll with ack", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"features-1", "publish singly with features", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"features-100", "publish by 100 with features", benchConfig{work: benchPublish, workers: 1, batch: 100}},
	{"append-8", "append with a version, 8 writers", benchConfig{work: benchPublish, workers: 8, batch: 1}},
	{"append-64", "append with a version, 64 writers", benchConfig{work: benchPublish, workers: 64, batch: 1}},
	{"load", "load a key of 20 events", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	// Run the stream workloads late: a broker keeps decoding the WAL for a minute after its last subscriber leaves,
	// which would skew later measurements.
	{"stream-1", "stream with 10 points, singly", benchConfig{work: benchStream, workers: 1, batch: 1, subscribers: 10, points: true}},
	{"stream-100", "stream with 10 points, by 100", benchConfig{work: benchStream, workers: 1, batch: 100, subscribers: 10, points: true}},
	{"audit-queue", "a queue at a past moment", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"audit-key", "search by key", benchConfig{work: benchPublish, workers: 1, batch: 1}},
	{"audit-flow", "a flow of 20", benchConfig{work: benchPublish, workers: 1, batch: 1}},
}

// comparisons returns the rows of the table, each with its target ratio, or 0 for none.
func comparisons() []comparison {
	rows := []comparison{
		{"publish-1", "amqp", "rabbitmq", throughput, 0.9},
		{"publish-8", "amqp", "rabbitmq", throughput, 1.1},
		{"publish-64", "amqp", "rabbitmq", throughput, 1.5},
		{"batches", "amqp", "rabbitmq", throughput, 2},
		{"drain-1", "amqp", "rabbitmq", throughput, 0},
		{"drain-100", "amqp", "rabbitmq", throughput, 0},
		{"mixed", "amqp", "rabbitmq", throughput, 1.1},
		{"steady", "amqp", "rabbitmq", latency, 1.3},
		{"steady", "amqp", "rabbitmq", cpu, 1.4},
		{"drain-1", "http", "postgresql", throughput, 0.8},
		{"stream-1", "http", "jetstream", throughput, 0},
		{"stream-100", "http", "jetstream", throughput, 0},
		{"stream-1", "http", "messagedb", throughput, 0},
		{"stream-100", "http", "messagedb", throughput, 0},
		{"append-8", "http", "messagedb", throughput, 0},
		{"append-64", "http", "messagedb", throughput, 0},
		{"load", "http", "messagedb", throughput, 0},
		{"audit-queue", "log-10x", "log-1x", latency, 2},
		{"audit-key", "log-10x", "log-1x", latency, 2},
		{"audit-flow", "log-10x", "log-1x", latency, 2},
		{"mixed", "http", "amqp", throughput, 1},
		{"batches", "fifo", "http", throughput, 0.75},
		{"drain-100", "fifo", "http", throughput, 0.75},
	}
	for _, mix := range []string{"http", "all-standard", "all-fifo"} {
		rows = append(rows, comparison{"features-1", mix, "bare", cpu, 1.4}, comparison{"features-100", mix, "bare", cpu, 2.5})
	}
	rows = append(rows, comparison{"lone", "http", "http-release", cpu, 1 / 0.9}, comparison{"lone-carried", "http", "http-release", cpu, 1 / 0.9})
	everyday := []string{"publish-1", "publish-8", "publish-64", "batches", "drain-1", "drain-100", "mixed"}
	for _, way := range []string{"http", "amqp"} {
		for _, name := range everyday {
			rows = append(rows, comparison{name, way, way + "-release", throughput, 0.9})
		}
		rows = append(rows, comparison{"steady", way, way + "-release", latency, 1 / 0.9}, comparison{"steady", way, way + "-release", cpu, 1 / 0.9})
	}
	return append(rows,
		comparison{"append-8", "http", "http-release", throughput, 0.9}, comparison{"load", "http", "http-release", throughput, 0.9},
		comparison{"batches", "fifo", "fifo-release", throughput, 0.9}, comparison{"drain-100", "fifo", "fifo-release", throughput, 0.9},
		comparison{"stream-1", "http", "http-release", throughput, 0.9}, comparison{"stream-100", "http", "http-release", throughput, 0.9})
}

// BenchmarkCompare implements make compare. The compared systems take short turns at each workload, so that noise
// affects them alike, and ratios are computed only between results of the same round of turns.
func BenchmarkCompare(b *testing.B) {
	if *compareLeat == "" {
		b.Skip("run make compare")
	}
	require.True(b, *compareTurns > 0 && *compareTurn >= time.Millisecond, "TURNS must be at least 1, and TURN at least 1ms")
	require.True(b, *comparePage == "" || *compareRows == "", "the page gets all rows or none")
	selected, err := regexp.Compile(*compareRows)
	require.NoError(b, err)
	rows := slices.DeleteFunc(comparisons(), func(c comparison) bool { return !selected.MatchString(c.name()) })
	require.NotEmpty(b, rows, "ROWS matches none of %v", comparisons())

	a := newArena(b)
	results := turns{}
	for _, w := range workloads {
		var names []string
		for _, row := range rows {
			if row.workload == w.name {
				names = append(names, row.of, row.to)
			}
		}
		slices.Sort(names)
		names = slices.Compact(names)
		for _, name := range names {
			a.turn(w, name, *compareTurn/3) // warm-up: opens connections and fills PostgreSQL's plan cache
		}
		for round := range *compareTurns {
			for i := range names {
				name := names[(round+i)%len(names)] // rotate the order in each round
				got := a.turn(w, name, *compareTurn)
				results[[2]string{w.name, name}] = append(results[[2]string{w.name, name}], got)
				fmt.Fprintf(os.Stderr, "%-13s %-13s %7.0f/s %7.2f ms %6.0f µs of CPU\n", w.name, name, got[throughput], got[latency], got[cpu])
			}
		}
	}
	writeComparison(b, rows, results)
}

// turn benchmarks one of the compared systems for the given time. If no message gets through, it doubles the time and
// tries again.
func (a *arena) turn(w workload, name string, length time.Duration) figures {
	for ; ; length *= 2 {
		if got := a.measure(w, name, length); got[throughput] > 0 {
			return got
		}
		require.Less(a.b, length, benchIdle, "%s, %s: no message gets through", w.name, name)
	}
}

// measure puts a load on a new queue or stream.
func (a *arena) measure(w workload, name string, length time.Duration) (got figures) {
	b, ctx := a.b, a.b.Context()
	config := w.benchConfig
	if config.rate > 0 {
		length *= 2 // run rate-limited loads longer, to get enough samples for a median
	}
	config.size, config.duration, config.count = 256, length, int(math.Ceil(float64(config.count)*length.Seconds()))
	l := newLoad(config, nil)
	on, remove := a.prepare(l, w.name, name)
	defer remove()
	if send := l.send; config.rate > 0 {
		l.send = stamped(send)
	}
	run, measured := l.flow, l.consume
	switch config.work {
	case benchConsume:
		require.NoError(b, l.fill(ctx)) // fill first, so that the resulting background work is not measured
		run = l.drain
	case benchPublish:
		measured = l.publish
	}
	a.settle()
	before := cpuTime(b, on.pid)
	require.NoError(b, run(ctx))
	require.NoError(b, l.failure(), "%s, %s", w.name, name)
	a.settle() // wait for the servers' deferred background work, so that it is measured too
	f := measured.figure(l.began, l.size)
	got[throughput], got[latency] = f.PerSecond, f.Latency.P50.Duration().Seconds()*1000
	got[cpu] = float64((cpuTime(b, on.pid) - before).Microseconds()) / float64(f.Messages)
	return got
}
