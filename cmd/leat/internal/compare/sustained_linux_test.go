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
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"leat/api"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/supervise"
)

var (
	sustainedTime      = flag.Duration("sustained.time", 0, "how long BenchmarkSustained runs")
	sustainedWorkers   = flag.Int("sustained.workers", 64, "producers, and as many consumers")
	sustainedBatch     = flag.Int("sustained.batch", 1, "messages in a publish request")
	sustainedPayload   = flag.Int("sustained.payload", 256, "bytes of a payload")
	sustainedRate      = flag.Int("sustained.rate", 0, "messages to publish each second; 0 is as many as the consumers can follow")
	sustainedErase     = flag.Duration("sustained.erase", 0, "how often a customer is erased; 0 is never")
	sustainedRetention = flag.Duration("sustained.retention", 30*time.Second, "log retention, partition age and archive interval; 0 keeps the log, without an archive")
	sustainedBaseline  = flag.Duration("sustained.baseline", 2*time.Minute, "how long the same load runs without archive and retention: half before the run, and half after it")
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
	ArchiveLag          float64 // seconds
	ErasureWait         float64 // seconds for which the oldest pending erasure has waited for the archive
	MemoryBytes         int64   // the peak of the broker's resident memory since the sample before
}

// sustainedRun is the result of make sustained.
type sustainedRun struct {
	Load       bench.Config
	Retention  time.Duration
	Baseline   float64 // messages per second without archive and retention; 0 if not measured
	Machine    string
	EraseEvery time.Duration
	Erasures   int
	Samples    []sustainedSample
	Sides      []bench.Stats
}

// BenchmarkSustained implements make sustained: the load of leat bench both --push, on a broker with the settings of
// make run, an archive and retention. Producers wait while the backlog is at its limit, so the rate is the highest that the
// consumers can follow.
func BenchmarkSustained(b *testing.B) {
	if *sustainedTime == 0 {
		b.Skip("run make sustained")
	}
	require.GreaterOrEqual(b, *sustainedTime, sampleInterval, "TIME is too short")
	require.True(b, *sustainedWorkers >= 1 && *sustainedWorkers <= bench.MaxWorkers, "WORKERS must be from 1 to %d", bench.MaxWorkers)
	require.True(b, *sustainedBatch >= 1 && *sustainedBatch <= bench.MaxBatch, "BATCH must be from 1 to %d", bench.MaxBatch)
	require.True(b, *sustainedPayload >= bench.MinPayloadSize && *sustainedPayload <= min(bench.MaxPayloadSize, bench.MaxRequestBytes / *sustainedBatch),
		"PAYLOAD is too small, or too large for this BATCH")
	require.True(b, *sustainedRetention == 0 || *sustainedRetention >= 3*time.Second, "RETENTION must be 0, or at least 3s")
	require.True(b, *sustainedBaseline == 0 || *sustainedBaseline >= 2*sampleInterval, "BASELINE is too short")
	require.True(b, *sustainedRate >= 0 && *sustainedErase >= 0, "RATE and ERASE must not be negative")
	if *comparePage != "" {
		require.True(b, *sustainedBatch == 1 && *sustainedRate == 0 && *sustainedErase == 0, "the page gets a run without BATCH, RATE and ERASE")
		require.True(b, *sustainedTime >= 20*time.Minute && *sustainedPayload == 256 && *sustainedRetention == 30*time.Second,
			"the page gets 20 minutes or more, with the default PAYLOAD and RETENTION")
		pageWithSustained(b, *comparePage, *sustainedBatch, "") // fails now, and not after the run, if the page lacks a marker
	}
	var disk unix.Statfs_t
	require.NoError(b, unix.Statfs(os.TempDir(), &disk))
	require.NotEqualValues(b, unix.TMPFS_MAGIC, disk.Type, "%s is in memory, where syncing costs nothing: set TMPDIR", os.TempDir())

	load := bench.Config{
		Subcommand: bench.Both, Workers: *sustainedWorkers, BatchSize: *sustainedBatch, PayloadSize: *sustainedPayload, PushConsumers: true,
		Rate: *sustainedRate,
	}
	baseline := func() float64 {
		if *sustainedBaseline == 0 || *sustainedRetention == 0 {
			return 0
		}
		return sustain(b, load, *sustainedBaseline/2, 0).meanRate()
	}
	before := baseline() // on both sides of the run, because a machine's speed drifts
	run := sustain(b, load, *sustainedTime, *sustainedRetention)
	run.Baseline = (before + baseline()) / 2

	samples, err := json.Marshal(run)
	require.NoError(b, err)
	require.NoError(b, os.MkdirAll(*compareOut, 0o755))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "sustained.json"), samples, 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "sustained.svg"), []byte(run.chart()), 0o644))
	fmt.Print("\n", run.summary())
	if *comparePage != "" {
		require.NoError(b, os.WriteFile(*comparePage, []byte(pageWithSustained(b, *comparePage, load.BatchSize, run.summary())), 0o644))
		require.NoError(b, os.WriteFile(filepath.Join(filepath.Dir(*comparePage), "sustained.svg"), []byte(run.chart()), 0o644))
	}
}

func pageWithSustained(tb testing.TB, path string, batch int, summary string) string {
	tb.Helper()
	return replaceMarked(tb, readPage(tb, path), fmt.Sprint("make sustained BATCH=", batch), summary)
}

// sustain puts a load on a new broker.
func sustain(tb testing.TB, load bench.Config, length, retention time.Duration) sustainedRun {
	tb.Helper()
	a := &arena{b: &contained{TB: tb, ctx: tb.Context()}}
	defer a.b.cleanUp()
	load.Duration = length
	run := sustainedRun{Machine: fmt.Sprintf("%d cores (%s)", runtime.NumCPU(), processorName()), Load: load, Retention: retention, EraseEvery: *sustainedErase}
	fmt.Fprintf(os.Stderr, "%v with RETENTION=%v\n", length, retention)
	require.True(tb, a.b.try(func() { a.sustain(&run) }))
	return run
}

// sustain starts a broker, puts the run's load on it, and fills in the results.
func (a *arena) sustain(run *sustainedRun) {
	var (
		flags  []string
		policy api.PolicyPatch
	)
	archive := a.folder()
	if age := run.Retention.String(); run.Retention > 0 {
		flags = []string{"--archive", archive, "--archive-interval", age, "--log-retention", age, "--log-partition-age", age}
		policy.DedupWindow = new(api.Duration((run.Retention * 2 / 3).Round(time.Second))) // a longer one would keep the events
	}
	b, on := a.b, a.startLeat(*compareLeat, flags...)
	conn := a.connect(on, "leat")
	defer conn.Close(b.Context())
	var durable bool
	require.NoError(b, conn.QueryRow(b.Context(), `select current_setting('fsync')::boolean and current_setting('synchronous_commit') <> 'off'`).Scan(&durable))
	require.True(b, durable, "PostgreSQL does not sync its commits")

	l := bench.NewRun(run.Load, on.http)
	_, err := on.http.DeclareChannel(b.Context(), l.Channel, api.ChannelSpec{Policy: policy}) // the queue goes with the database
	require.NoError(b, err)
	ctx, cancel := context.WithTimeout(b.Context(), l.Duration+turnTimeout)
	defer cancel()
	began := time.Now()
	run.Samples = append(run.Samples, a.sample(l, on, conn, began))
	customers := &erasureLoad{broker: on.http}
	var loads errgroup.Group
	loads.Go(func() error { return l.MeasureThroughput(ctx) })
	if run.EraseEvery > 0 {
		loads.Go(func() error { return customers.run(ctx, policy, run.EraseEvery, l.Duration) })
	}
	for i := 1; i <= int(l.Duration/sampleInterval); i++ {
		supervise.Sleep(ctx, time.Until(began.Add(time.Duration(i)*sampleInterval)))
		run.Samples = append(run.Samples, a.sample(l, on, conn, began))
		if i%samplesPerMinute == 0 {
			peak := peakOf(run.Samples[i-samplesPerMinute+1:])
			fmt.Fprintf(os.Stderr, "%4.0f s %7.0f messages/s, and at most: archive lag %3.0f s, database %5d MB, broker %4d MB\n",
				run.Samples[i].Seconds, run.rate(i-samplesPerMinute, i), peak.ArchiveLag, peak.DiskBytes/1e6, peak.MemoryBytes/1e6)
		}
	}
	require.NoError(b, loads.Wait())
	require.NoError(b, cmp.Or(l.FailedRequestsError(), ctx.Err()))
	run.Sides = l.Stats()
	run.Erasures = len(customers.erased)
	if run.Erasures > 0 && run.Retention > 0 {
		customers.requireErasedIn(b, archive)
	}
}

func (a *arena) sample(l *bench.Run, on *contestant, conn *pgx.Conn, began time.Time) sustainedSample {
	const totalsSQL = `select (select sum(autovacuum_count)::bigint from pg_stat_user_tables),
		(pg_current_wal_lsn() - '0/0')::bigint, pg_database_size(current_database()),
		exists (select from pg_stat_activity where backend_type = 'checkpointer' and wait_event is distinct from 'CheckpointerMain'),
		(select greatest(0, extract(epoch from clock_timestamp() - min(due_at)))::float8 from leat.archive_erasures)`
	s := sustainedSample{Seconds: time.Since(began).Seconds(), Consumed: l.ConsumeCounter.Count(), Published: l.PublishCounter.Count()}
	require.NoError(a.b, conn.QueryRow(a.b.Context(), totalsSQL).Scan(&s.Vacuums, &s.WALBytes, &s.DiskBytes, &s.Checkpointing, &s.ErasureWait))
	s.ServerCPU, s.MemoryBytes = cpuTime(a.b, on.pid).Seconds(), takePeakMemory(a.b, on.pid)
	status, err := on.http.Status(a.b.Context())
	if require.NoError(a.b, err); status.Archive != nil {
		require.Empty(a.b, status.Archive.Failure)
		s.ArchiveLag = float64(status.Archive.LagSeconds)
	}
	return s
}

// takePeakMemory returns the peak of a process's resident memory in bytes, and resets it; see proc_pid_clear_refs(5).
func takePeakMemory(tb testing.TB, pid int) int64 {
	tb.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	require.NoError(tb, err)
	var kibibytes int64
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(rest, &kibibytes)
	require.NoError(tb, err)
	require.NoError(tb, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
	return kibibytes << 10
}

// peakOf returns the highest values of what should level off.
func peakOf(samples []sustainedSample) (peak sustainedSample) {
	for _, s := range samples {
		peak.ArchiveLag, peak.DiskBytes, peak.MemoryBytes = max(peak.ArchiveLag, s.ArchiveLag), max(peak.DiskBytes, s.DiskBytes), max(peak.MemoryBytes, s.MemoryBytes)
		peak.ErasureWait = max(peak.ErasureWait, s.ErasureWait)
	}
	return peak
}

func (r sustainedRun) meanRate() float64 { return r.rate(0, len(r.Samples)-1) }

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
	peak := peakOf(r.Samples)
	walPerMessage := float64(last.WALBytes-first.WALBytes) / float64(last.Consumed-first.Consumed)
	share := ""
	if r.Baseline > 0 {
		share = fmt.Sprintf(",\nor %.2f of the throughput without archive and retention", r.meanRate()/r.Baseline)
	}
	text := fmt.Sprintf("On %s, %d producers and %[2]d consumers sustained **%.0f messages/s** for %.3g minutes%s.\n"+
		"The slowest minute had %.0f/s. From publish to delivery, the median was %.0f ms, and p99 %.0f ms. PostgreSQL wrote %.1f kB of WAL per message.\n"+
		"The database peaked at %.2f GB, the archive lag at %.0f s, and the broker's memory at %d MB.\n",
		r.Machine, r.Load.Workers, r.meanRate(), r.Load.Duration.Minutes(), share,
		slices.Min(r.rates(min(samplesPerMinute, end))), delivery.P50.Duration().Seconds()*1000, delivery.P99.Duration().Seconds()*1000,
		walPerMessage/1e3, float64(peak.DiskBytes)/1e9, peak.ArchiveLag, peak.MemoryBytes/1e6)
	if r.Load.Rate > 0 {
		text += fmt.Sprintf("The producers were limited to %d messages/s.\n", r.Load.Rate)
	}
	if r.Erasures > 0 && r.Retention > 0 {
		text += fmt.Sprintf("All %d erasures reached the archive. While the load ran, one had waited for %.0f s.\n", r.Erasures, peak.ErasureWait)
	}
	return text
}

// chart draws the throughput between each two samples as SVG, with the database's size below it, and shades the checkpoints.
func (r sustainedRun) chart() string {
	const width, height, left, right, top, bottom = 800, 420, 55, 780, 30, 380
	length := r.Load.Duration.Seconds()
	x := func(seconds float64) float64 { return left + (right-left)*seconds/length }
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">
<title>Throughput and database size in make sustained</title>
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="%d" y="%d" text-anchor="middle">minutes</text>
`, width, height, (left+right)/2, height-6)
	for _, span := range r.checkpoints() {
		fmt.Fprintf(&svg, `<path d="M%.0f %dH%.0fV%dH%.0[1]fz" fill="#eee"/><text x="%.0[5]f" y="%d" fill="#555">checkpoint</text>`+"\n",
			x(span[0]), top, x(span[1]), bottom, x(span[0])+4, bottom-6)
	}
	for i := range 11 {
		seconds := length * float64(i) / 10
		fmt.Fprintf(&svg, `<text x="%.0f" y="%d" text-anchor="middle">%.3g</text>`+"\n", x(seconds), bottom+16, seconds/60)
	}
	curve := func(label, color string, top, bottom float64, values []float64) {
		step := math.Pow10(int(math.Log10(max(1, slices.Max(values)))))
		ceiling := step * math.Ceil(max(1, slices.Max(values))/step)
		y := func(value float64) float64 { return bottom - (bottom-top)*value/ceiling }
		for value := 0.0; value <= ceiling; value += step {
			fmt.Fprintf(&svg, `<path d="M%d %.0fH%d" stroke="#ccc"/><text x="%d" y="%.0f" text-anchor="end">%.0f</text>`+"\n",
				left, y(value), right, left-6, y(value)+4, value)
		}
		fmt.Fprintf(&svg, `<text x="8" y="%.0f">%s</text><polyline fill="none" stroke="%s" stroke-width="2" points="`, top-14, label, color)
		for i, value := range values {
			fmt.Fprintf(&svg, "%.0f,%.0f ", x(r.Samples[i+1].Seconds), y(value))
		}
		svg.WriteString("\"/>\n")
	}
	sizes := make([]float64, len(r.Samples)-1)
	for i := range sizes {
		sizes[i] = float64(r.Samples[i+1].DiskBytes) / 1e6
	}
	curve("messages/s", "#0072b2", top, 220, r.rates(1))
	curve("database size, MB", "#d55e00", 260, bottom, sizes)
	return svg.String() + "</svg>\n"
}

// The run has 100 messages/s for two minutes, and none during a checkpoint of 30 s. Its database grows by 5 MB/s.
func TestSustainedReport_Long(t *testing.T) {
	t.Parallel()
	run := sustainedRun{Load: bench.Config{Duration: 2 * time.Minute}, Baseline: 100, Sides: make([]bench.Stats, 2), Samples: []sustainedSample{{}}}
	for seconds, consumed := 5.0, int64(0); seconds <= 120; seconds += 5 {
		stalled := seconds > 45 && seconds <= 75
		if !stalled {
			consumed += 500
		}
		run.Samples = append(run.Samples, sustainedSample{
			Seconds: seconds, Consumed: consumed, Checkpointing: stalled, DiskBytes: int64(seconds * 5e6), WALBytes: consumed * 1500,
		})
	}
	require.Equal(t, [][2]float64{{45, 75}}, run.checkpoints())
	page := pageWithSustained(t, performancePage, 1, run.summary())
	require.Contains(t, page, "**75 messages/s** for 2 minutes,\nor 0.75 of the throughput without archive and retention.\nThe slowest minute had 50/s.")
	require.Contains(t, page, "1.5 kB of WAL per message.\nThe database peaked at 0.60 GB")
	require.Contains(t, run.chart(), " 750,265 780,260 ", "the size reaches the top at the end")
	require.Contains(t, run.chart(), " 327,30 357,220 ", "the curve drops from the top to the bottom after 45 s")
	require.NotContains(t, page+run.chart(), "%!", "a format is wrong")
}
