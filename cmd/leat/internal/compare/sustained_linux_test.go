package compare

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/cmd/leat/internal/bench"
	"leat/eventstore/supervise"
)

var (
	sustainedTime    = flag.Duration("sustained.time", 0, "how long BenchmarkSustained runs")
	sustainedWorkers = flag.Int("sustained.workers", 64, "producers, and as many consumers")
	sustainedBatch   = flag.Int("sustained.batch", 1, "messages in a publish request")
)

const (
	sampleInterval   = 5 * time.Second
	samplesPerMinute = int(time.Minute / sampleInterval)
)

// sustainedSample holds the totals at one moment of a sustained run.
type sustainedSample struct {
	Seconds             float64
	Published, Consumed int64
	ServerCPU           float64 // seconds, of the broker and PostgreSQL
	Checkpointing       bool    // a checkpoint is in progress
	Vacuums             int64
	WALBytes, DiskBytes int64
}

// sustainedRun is the result of make sustained.
type sustainedRun struct {
	Load    bench.Config
	Machine string
	Samples []sustainedSample
	Sides   []bench.Stats
}

// BenchmarkSustained implements make sustained: the load of leat bench both --push, on a broker with the settings of
// make run. Producers wait while the backlog is at its limit, so the rate is the highest that the consumers can follow.
func BenchmarkSustained(b *testing.B) {
	if *sustainedTime == 0 {
		b.Skip("run make sustained")
	}
	require.GreaterOrEqual(b, *sustainedTime, sampleInterval, "TIME is too short")
	require.True(b, *sustainedWorkers >= 1 && *sustainedWorkers <= bench.MaxWorkers, "WORKERS must be from 1 to %d", bench.MaxWorkers)
	require.True(b, *sustainedBatch >= 1 && *sustainedBatch <= bench.MaxBatch, "BATCH must be from 1 to %d", bench.MaxBatch)
	if *comparePage != "" {
		require.True(b, *sustainedBatch == 1 && *sustainedTime >= 10*time.Minute, "the page gets ten minutes or more of single messages")
		pageWithSustained(b, *comparePage, "") // fails now, and not after the run, if the page lacks a marker
	}
	var disk unix.Statfs_t
	require.NoError(b, unix.Statfs(os.TempDir(), &disk))
	require.NotEqualValues(b, unix.TMPFS_MAGIC, disk.Type, "%s is in memory, where syncing costs nothing: set TMPDIR", os.TempDir())

	a := &arena{b: &contained{TB: b, ctx: b.Context()}}
	defer a.b.cleanUp()
	run := sustainedRun{Machine: fmt.Sprintf("%d cores (%s)", runtime.NumCPU(), processorName()), Load: bench.Config{
		Subcommand: bench.Both, Workers: *sustainedWorkers, BatchSize: *sustainedBatch, PayloadSize: 256, PushConsumers: true, Duration: *sustainedTime,
	}}
	require.True(b, a.b.try(func() { a.sustain(&run) }))

	samples, err := json.Marshal(run)
	require.NoError(b, err)
	require.NoError(b, os.MkdirAll(*compareOut, 0o755))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "sustained.json"), samples, 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "sustained.svg"), []byte(run.chart()), 0o644))
	fmt.Print("\n", run.summary())
	if *comparePage != "" {
		require.NoError(b, os.WriteFile(*comparePage, []byte(pageWithSustained(b, *comparePage, run.summary())), 0o644))
		require.NoError(b, os.WriteFile(filepath.Join(filepath.Dir(*comparePage), "sustained.svg"), []byte(run.chart()), 0o644))
	}
}

func pageWithSustained(tb testing.TB, path, summary string) string {
	tb.Helper()
	const picture = "![Throughput during the run, with PostgreSQL's checkpoints](sustained.svg)\n\n"
	return replaceMarked(tb, readPage(tb, path), "make sustained", picture+summary)
}

// sustain starts a broker, puts the run's load on it, and fills in the results.
func (a *arena) sustain(run *sustainedRun) {
	b, on := a.b, a.startLeat(*compareLeat)
	conn := a.connect(on, "leat")
	defer conn.Close(b.Context())
	var durable bool
	require.NoError(b, conn.QueryRow(b.Context(), `select current_setting('fsync')::boolean and current_setting('synchronous_commit') <> 'off'`).Scan(&durable))
	require.True(b, durable, "PostgreSQL does not sync its commits")

	l := bench.NewRun(run.Load, on.http)
	a.overHTTP(l, on, "http", "") // the queue goes with the database
	ctx, cancel := context.WithTimeout(b.Context(), l.Duration+turnTimeout)
	defer cancel()
	began, done := time.Now(), make(chan error, 1)
	run.Samples = append(run.Samples, a.sample(l, on, conn, began))
	go func() { done <- l.MeasureThroughput(ctx) }()
	for i := 1; i <= int(l.Duration/sampleInterval); i++ {
		supervise.Sleep(ctx, time.Until(began.Add(time.Duration(i)*sampleInterval)))
		run.Samples = append(run.Samples, a.sample(l, on, conn, began))
		if i%samplesPerMinute == 0 {
			fmt.Fprintf(os.Stderr, "%4.0f s %7.0f messages/s\n", run.Samples[i].Seconds, run.rate(i-samplesPerMinute, i))
		}
	}
	require.NoError(b, <-done)
	require.NoError(b, cmp.Or(l.FailedRequestsError(), ctx.Err()))
	run.Sides = l.Stats()
}

func (a *arena) sample(l *bench.Run, on *contestant, conn *pgx.Conn, began time.Time) sustainedSample {
	const totalsSQL = `select (select sum(autovacuum_count)::bigint from pg_stat_user_tables),
		(pg_current_wal_lsn() - '0/0')::bigint, pg_database_size(current_database()),
		exists (select from pg_stat_activity where backend_type = 'checkpointer' and wait_event is distinct from 'CheckpointerMain')`
	s := sustainedSample{Seconds: time.Since(began).Seconds(), Consumed: l.ConsumeCounter.Count(), Published: l.PublishCounter.Count()}
	require.NoError(a.b, conn.QueryRow(a.b.Context(), totalsSQL).Scan(&s.Vacuums, &s.WALBytes, &s.DiskBytes, &s.Checkpointing))
	s.ServerCPU = cpuTime(a.b, on.pid).Seconds()
	return s
}

// rate returns the messages consumed per second between two samples.
func (r sustainedRun) rate(from, to int) float64 {
	return float64(r.Samples[to].Consumed-r.Samples[from].Consumed) / (r.Samples[to].Seconds - r.Samples[from].Seconds)
}

// rates returns the rate in each stretch of so many intervals.
func (r sustainedRun) rates(intervals int) (rates []float64) {
	for i := intervals; i < len(r.Samples); i++ {
		rates = append(rates, r.rate(i-intervals, i))
	}
	return rates
}

// checkpoints returns when each checkpoint began and ended, in seconds of the run, as far as the samples show it.
func (r sustainedRun) checkpoints() (spans [][2]float64) {
	for i, s := range r.Samples[1:] {
		if !s.Checkpointing {
			continue
		}
		if before := r.Samples[i]; !before.Checkpointing || len(spans) == 0 {
			spans = append(spans, [2]float64{before.Seconds})
		}
		spans[len(spans)-1][1] = s.Seconds
	}
	return spans
}

// summary describes the run in Markdown.
func (r sustainedRun) summary() string {
	end := len(r.Samples) - 1
	first, last, delivery := r.Samples[0], r.Samples[end], r.Sides[1].Latency
	return fmt.Sprintf("On %s, %d producers and %[2]d consumers sustained **%.0f messages/s** for %.3g minutes.\n"+
		"The slowest minute had %.0f/s. From publish to delivery, the median was %.0f ms, and p99 %.0f ms. The broker and PostgreSQL used %.1f cores.\n"+
		"PostgreSQL began %d checkpoints, ran autovacuum %d times and wrote %.1f GB of WAL. The database grew by %.1f GB.\n",
		r.Machine, r.Load.Workers, r.rate(0, end), r.Load.Duration.Minutes(),
		slices.Min(r.rates(min(samplesPerMinute, end))), delivery.P50.Duration().Seconds()*1000, delivery.P99.Duration().Seconds()*1000,
		(last.ServerCPU-first.ServerCPU)/last.Seconds,
		len(r.checkpoints()), last.Vacuums-first.Vacuums, float64(last.WALBytes-first.WALBytes)/1e9, float64(last.DiskBytes-first.DiskBytes)/1e9)
}

// chart draws the throughput between each two samples as SVG, and shades the checkpoints.
func (r sustainedRun) chart() string {
	const width, height, left, right, top, bottom = 800, 260, 55, 780, 30, 220
	rates, length := r.rates(1), r.Load.Duration.Seconds()
	step := math.Pow10(int(math.Log10(max(1, slices.Max(rates)))))
	ceiling := step * math.Ceil(max(1, slices.Max(rates))/step)
	x := func(seconds float64) float64 { return left + (right-left)*seconds/length }
	y := func(rate float64) float64 { return bottom - (bottom-top)*rate/ceiling }
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">
<title>Throughput of make sustained</title>
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="8" y="16">messages/s</text><text x="%d" y="%d" text-anchor="middle">minutes</text>
`, width, height, (left+right)/2, height-6)
	for _, span := range r.checkpoints() {
		fmt.Fprintf(&svg, `<path d="M%.0f %dH%.0fV%dH%.0[1]fz" fill="#eee"/><text x="%.0[5]f" y="%d" fill="#555">checkpoint</text>`+"\n",
			x(span[0]), top, x(span[1]), bottom, x(span[0])+4, bottom-6)
	}
	for rate := 0.0; rate <= ceiling; rate += step {
		fmt.Fprintf(&svg, `<path d="M%d %.0fH%d" stroke="#ccc"/><text x="%d" y="%.0f" text-anchor="end">%.0f</text>`+"\n",
			left, y(rate), right, left-6, y(rate)+4, rate)
	}
	for i := range 11 {
		seconds := length * float64(i) / 10
		fmt.Fprintf(&svg, `<text x="%.0f" y="%d" text-anchor="middle">%.3g</text>`+"\n", x(seconds), bottom+16, seconds/60)
	}
	svg.WriteString(`<polyline fill="none" stroke="#0072b2" stroke-width="2" points="`)
	for i, rate := range rates {
		fmt.Fprintf(&svg, "%.0f,%.0f ", x(r.Samples[i+1].Seconds), y(rate))
	}
	return svg.String() + "\"/>\n</svg>\n"
}

// The run has 100 messages/s for two minutes, and none during a checkpoint of 30 s.
func TestSustainedReport_Long(t *testing.T) {
	t.Parallel()
	run := sustainedRun{Load: bench.Config{Duration: 2 * time.Minute}, Sides: make([]bench.Stats, 2), Samples: []sustainedSample{{}}}
	for seconds, consumed := 5.0, int64(0); seconds <= 120; seconds += 5 {
		stalled := seconds > 45 && seconds <= 75
		if !stalled {
			consumed += 500
		}
		run.Samples = append(run.Samples, sustainedSample{Seconds: seconds, Consumed: consumed, Checkpointing: stalled})
	}
	require.Equal(t, [][2]float64{{45, 75}}, run.checkpoints())
	page := pageWithSustained(t, performancePage, run.summary())
	require.Contains(t, page, "**75 messages/s** for 2 minutes.\nThe slowest minute had 50/s.")
	require.Contains(t, run.chart(), " 327,30 357,220 ", "the curve drops from the top to the bottom after 45 s")
	require.NotContains(t, page+run.chart(), "%!", "a format is wrong")
}
