package compare

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/bench"
)

var (
	compareLeat    = flag.String("compare.leat", "", "the program to measure")
	compareRelease = flag.String("compare.release", "", "the program of the newest release")
	compareRows    = flag.String("compare.rows", "", "regular expression for the names of the rows")
	compareTurns   = flag.Int("compare.turns", 5, "turns of each contender in each workload")
	compareMost    = flag.Int("compare.most", 20, "turns at most, for a row that is unclear")
	compareBudget  = flag.Duration("compare.budget", 30*time.Minute, "time after which no round begins")
	compareTurn    = flag.Duration("compare.turn", 300*time.Millisecond, "length of a turn")
	compareOut     = flag.String("compare.out", "", "folder for the table and the chart")
	comparePage    = flag.String("compare.page", "", "page of the manual that gets both")
)

const turnTimeout = time.Minute // how much longer than planned a turn may take

// workload is a leat bench configuration. Its message count is sized for a one-second run.
type workload struct {
	name, title string
	bench.Config
}

var workloads = append([]workload{
	{"publish-1", "publish singly, 1 producer", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"publish-8", "publish singly, 8 producers", bench.Config{Subcommand: bench.Publish, Workers: 8, BatchSize: 1}},
	{"publish-64", "publish singly, 64 producers", bench.Config{Subcommand: bench.Publish, Workers: 64, BatchSize: 1}},
	{"batches", "publish by 100, 8 producers", bench.Config{Subcommand: bench.Publish, Workers: 8, BatchSize: 100}},
	{"drain-1", "drain singly, 8 consumers", bench.Config{Subcommand: bench.Consume, Workers: 8, BatchSize: 1, MessageCount: 10_000}},
	{"drain-100", "drain by 100, 8 consumers", bench.Config{Subcommand: bench.Consume, Workers: 8, BatchSize: 100, MessageCount: 25_000}},
	{"drain-keys", "drain by 100 with 200 keys", bench.Config{Subcommand: bench.Consume, Workers: 8, BatchSize: 100, MessageCount: 25_000, KeyCount: 200}},
	{"mixed", "8 producers and 8 consumers", bench.Config{Subcommand: bench.Both, Workers: 8, BatchSize: 1, PushConsumers: true, Prefetch: 100}},
	{manyQueues, "100 queues with a limit and a TTL", bench.Config{Subcommand: bench.Both, Workers: 256, BatchSize: 1, PushConsumers: true, Prefetch: 100}},
	{"steady", "200 messages/s", bench.Config{Subcommand: bench.Latency, Workers: 8, BatchSize: 1, PushConsumers: true, Prefetch: 100, Rate: 200}},
	{"lone", "a lone publish, poll and ack", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"lone-carried", "a lone publish and poll with ack", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"features-1", "publish singly with features", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"features-100", "publish by 100 with features", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 100}},
	{"append-8", "append with a version, 8 writers", bench.Config{Subcommand: bench.Publish, Workers: 8, BatchSize: 1}},
	{"append-64", "append with a version, 64 writers", bench.Config{Subcommand: bench.Publish, Workers: 64, BatchSize: 1}},
	{"load", "load a key of 20 events", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"load-closed", "load a key from a closed partition", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"command-8", "a command on an entity, 8 writers", bench.Config{Subcommand: bench.Publish, Workers: 8, BatchSize: 1}},
	{"command-64", "a command on an entity, 64 writers", bench.Config{Subcommand: bench.Publish, Workers: 64, BatchSize: 1}},
	{"stream-1", "stream with 10 points, singly", bench.Config{Subcommand: bench.Stream, Workers: 1, BatchSize: 1, Subscribers: 10, CommitToPoints: true}},
	{"stream-100", "stream with 10 points, by 100", bench.Config{Subcommand: bench.Stream, Workers: 1, BatchSize: 100, Subscribers: 10, CommitToPoints: true}},
	{"history", "view snapshots and key index", bench.Config{Subcommand: bench.Latency, Workers: 4, BatchSize: 100, Rate: 5000}},
	{"archiving", "archiving and checking", bench.Config{Subcommand: bench.Both, Workers: 8, BatchSize: 100, PushConsumers: true, MessageCount: 200_000}},
	{"idle", "an idle broker", bench.Config{}},
	{"audit-queue", "a queue at a past moment", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"audit-key", "search by key", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"audit-flow", "a flow of 20", bench.Config{Subcommand: bench.Publish, Workers: 1, BatchSize: 1}},
	{"read-stream", "a subscriber catches up", bench.Config{}},
	{"read-log", "read the whole log", bench.Config{}},
	{"read-export", "export a queue as CSV", bench.Config{}},
}, scenarioWorkloads()...)

func scenarioWorkloads() (all []workload) {
	for _, s := range scenarios {
		all = append(all, s.workload)
	}
	return all
}

func workloadNamed(name string) workload {
	return workloads[slices.IndexFunc(workloads, func(w workload) bool { return w.name == name })]
}

type stage struct {
	workloads string  // a regular expression
	share     float64 // of the time budget, about the seconds that its least turns take; later stages get what it leaves over
}

// stages group the workloads. Each stage has new servers, because some workloads affect later ones: for example, a
// broker keeps decoding the WAL for a minute after its last subscriber has left. A workload belongs to the first stage
// that matches it.
var stages = []stage{
	{"^far-stream", 40},
	{"^far-", 75},
	{"^(publish|batches|drain|mixed|steady|lone)", 210},
	{"^queues", 40},
	{"^audit", 85},
	{"^(load$|append|command)", 130},
	{"^features", 60},
	{"^load-closed", 25},
	{"^stream", 30},
	{"^read-", 75},
	{"^outbox", 45},
	{"^history", 65}, // the last three have no row on the page, so a short budget costs them first
	{"^archiving", 190},
	{"^idle", 150}, // needs 80, but three further rounds of archiving can overrun their share by 70
}

// leadingRows go to the performance page: a user would choose a system by them.
var leadingRows = []comparison{
	{"publish-1", "amqp", "rabbitmq", throughput, 0.9},
	{"publish-64", "amqp", "rabbitmq", throughput, 1.5},
	{"batches", "amqp", "rabbitmq", throughput, 2},
	{"drain-1", "amqp", "rabbitmq", throughput, 0},
	{"drain-100", "amqp", "rabbitmq", throughput, 0},
	{"mixed", "amqp", "rabbitmq", throughput, 1.1},
	{manyQueues, "amqp", "rabbitmq", throughput, 1.3},
	{"steady", "amqp", "rabbitmq", latency, 1.3},
	{"stream-1", "http", "jetstream", throughput, 0},
	{"stream-100", "http", "jetstream", throughput, 0},
	{"append-64", "http", "messagedb", throughput, 0},
	{"command-8", "http", "messagedb", throughput, 0},
	{"load", "http", "messagedb", throughput, 0.3},
	{"read-stream", "http", "jetstream", throughput, 0},
}

// detailedRows go to the README of this package.
var detailedRows = []comparison{
	{"audit-queue", "log-10x", "log-1x", latency, 2},
	{"audit-key", "log-10x", "log-1x", latency, 2},
	{"audit-flow", "log-10x", "log-1x", latency, 2},
	{"read-log", leatLog, sqlCopy, throughput, 0},
	{"read-export", leatFind, leatLog, throughput, 0},
	{"mixed", "http", "amqp", throughput, 1},
	{"batches", "fifo", "http", throughput, 0.75},
	{"drain-100", "fifo", "http", throughput, 0},
	{"publish-8", "amqp", "rabbitmq", throughput, 1.1},
	{"steady", "amqp", "rabbitmq", cpu, 1.4},
	{"drain-1", "http", "postgresql", throughput, 0.8},
	{"stream-1", "http", "messagedb", throughput, 0},
	{"stream-100", "http", "messagedb", throughput, 0},
	{"append-8", "http", "messagedb", throughput, 0},
	{"command-64", "http", "messagedb", throughput, 1},
	{"load-closed", "http", "messagedb", throughput, 0},
	{"drain-keys", "fifo", "http", throughput, 0},
	{"features-1", "http", "bare", cpu, 1.4},
	{"features-100", "http", "bare", cpu, 1.6},
	{"features-100", "headers", "bare", cpu, 2.5},
	{"features-1", "all-standard", "bare", cpu, 1.4},
	{"features-100", "all-standard", "bare", cpu, 2.5},
	{"features-1", "all-fifo", "bare", cpu, 1.4},
	{"features-100", "all-fifo", "bare", cpu, 2.5},
}

// releaseRows compare Leat with its last release, so they are not on the page.
var releaseRows = []comparison{
	{"load", "http", "http-release", cpu, cpu.tolerated()},
	{"load-closed", "http", "http-release", cpu, cpu.tolerated()},
	{"drain-100", "fifo", "fifo-release", throughput, noRegression},
	{"drain-keys", "fifo", "fifo-release", throughput, noRegression},
	{"history", "http", "http-release", cpu, cpu.tolerated()},
	{"archiving", "http", "http-release", cpu, cpu.tolerated()},
	{"idle", "http", "http-release", transactions, 12},
}

// mainRows get extra turns first. The other rows only check for regressions.
var mainRows = slices.Concat(leadingRows, detailedRows, releaseRows, scenarioRows(func(comparison) bool { return true }))

// scenarioRows returns some rows of the scenarios.
func scenarioRows(keep func(comparison) bool) (rows []comparison) {
	for _, s := range scenarios {
		rows = append(rows, s.rows...)
	}
	return slices.DeleteFunc(rows, func(c comparison) bool { return !keep(c) })
}

// noRegression is the least that Leat has to keep of the last release's performance.
const noRegression = 0.9

// comparisons returns the main rows, and then compares each of their workloads with the last release. A scenario lists
// such rows itself.
func comparisons() []comparison {
	rows := slices.Clone(mainRows)
	withRelease := func(workload, way string, m measure) {
		row := comparison{workload, way, way + "-release", m, m.tolerated()}
		if !slices.ContainsFunc(rows, func(c comparison) bool { return c.name() == row.name() }) {
			rows = append(rows, row)
		}
	}
	for _, c := range slices.Concat(leadingRows, detailedRows, releaseRows) {
		withRelease(c.workload, strings.Replace(c.of, "log-10x", "log-1x", 1), c.measure) // a second long log would take minutes to fill
		if c.to == "rabbitmq" && c.workload != manyQueues {
			withRelease(c.workload, "http", c.measure)
		}
	}
	withRelease("lone", "http", cpu)
	withRelease("lone-carried", "http", cpu)
	return rows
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

	m := contest{least: *compareTurns, most: *compareMost, deadline: time.Now().Add(*compareBudget), results: turns{}, failed: map[[2]string]bool{}}
	if *comparePage != "" {
		m.newPage(b, *comparePage) // these fail now, and not after the run, if a file lacks a marker
		m.newReadme(b, readmePath)
	}
	ctx, cancel := context.WithDeadline(b.Context(), m.deadline.Add(20*time.Second)) // lets the last round finish
	defer cancel()
	staged, shares := make([][]comparison, len(stages)), 0.0
	for _, c := range rows {
		i := slices.IndexFunc(stages, func(s stage) bool { return regexp.MustCompile(s.workloads).MatchString(c.workload) })
		require.GreaterOrEqual(b, i, 0, "%s is in no stage", c)
		if staged[i] = append(staged[i], c); len(staged[i]) == 1 {
			shares += stages[i].share
		}
	}
	for i, stage := range stages {
		if len(staged[i]) == 0 {
			continue
		}
		a := &arena{b: &contained{TB: b, ctx: ctx}, servers: map[string]*contestant{}}
		m.turn = a.turn
		m.play(staged[i], time.Now().Add(time.Duration(float64(time.Until(m.deadline))*stage.share/shares)))
		shares -= stage.share
		m.save(b, rows) // an interrupted run keeps its finished stages
		a.b.cleanUp()
	}
	fmt.Print("\n", m.report(rows))
	if *comparePage != "" {
		m.updatePage(b)
	}
	require.Empty(b, slices.DeleteFunc(rows, func(c comparison) bool {
		_, _, ratio := c.outcome(m.results)
		return ratio.n >= m.least
	}), "these rows have failed, or BUDGET is too short")
}

// contest decides who takes a turn when, and keeps the results.
type contest struct {
	least, most int       // turns of a row
	deadline    time.Time // no round begins after it
	turn        func(workload, contender string) (got figures, ok bool)
	results     turns
	failed      map[[2]string]bool // by workload and contender
}

func (m *contest) hasFailed(c comparison) bool {
	return m.failed[[2]string{c.workload, c.of}] || m.failed[[2]string{c.workload, c.to}]
}

// play gives all rows their least number of turns. Until the given time, it then gives more to those that are unclear.
func (m *contest) play(rows []comparison, until time.Time) {
	for _, w := range workloads {
		same := slices.DeleteFunc(slices.Clone(rows), func(c comparison) bool { return c.workload != w.name })
		if len(same) == 0 {
			continue
		}
		m.round(same)
		delete(m.results, w.name) // that was the warm-up, which opens connections and fills PostgreSQL's plan cache
		for range m.least {
			m.round(same)
		}
	}
	taken := func(c comparison) int {
		_, _, ratio := c.outcome(m.results)
		return ratio.n
	}
	rank := func(c comparison) int {
		if c.isMain() && c.aimResult(m.results) == verdictUnclear {
			return taken(c) / 2 // these matter most
		}
		return taken(c)
	}
	for time.Now().Before(until) {
		open := slices.DeleteFunc(slices.Clone(rows), func(c comparison) bool { return m.hasFailed(c) || taken(c) >= m.most || !c.unclear(m.results) })
		if len(open) == 0 {
			return
		}
		next := slices.MinFunc(open, func(a, b comparison) int { return cmp.Compare(rank(a), rank(b)) })
		open = slices.DeleteFunc(open, func(c comparison) bool { return c.workload != next.workload || rank(c) != rank(next) })
		// Three more values let the interval leave out one more at each end. Looking more often would raise the
		// chance of a wrong verdict.
		for range min(3, m.most-taken(next)) {
			m.round(open)
		}
	}
}

// round gives one turn to each contender of some rows, which have the same workload.
func (m *contest) round(rows []comparison) {
	if !time.Now().Before(m.deadline) {
		return
	}
	var names []string
	for _, c := range rows {
		if !m.hasFailed(c) {
			names = append(names, c.of, c.to)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	workload, round := rows[0].workload, map[string]figures{}
	for i := range names {
		name := names[(len(m.results[workload])+i)%len(names)] // rotate the order in each round
		got, ok := m.turn(workload, name)
		round[name], m.failed[[2]string{workload, name}] = got, !ok
	}
	m.results[workload] = append(m.results[workload], round)
}

// turn measures one contender. If no message gets through, it doubles the time and tries again.
func (a *arena) turn(workload, name string) (got figures, ok bool) {
	w, length := workloadNamed(workload), *compareTurn
	fmt.Fprintf(os.Stderr, "%s %-13s %-26s ", time.Now().Format(time.TimeOnly), workload, name)
	ok = a.b.try(func() {
		switch workload {
		case "idle": // these two have to span the intervals of background tasks
			got = a.measureIdle(name, 25*length)
		case "archiving":
			got = a.measureArchiving(w, name)
		case "history":
			got = a.measureHistory(w, name, 5*length)
		case "read-stream", "read-log", "read-export":
			got = a.measureReading(workload, name)
		default:
			for messages := int64(0); messages == 0; length *= 2 {
				got, messages = a.measureLoad(w, name, length)
				require.True(a.b, messages > 0 || length < bench.IdleTimeout, "no message gets through")
			}
		}
		fmt.Fprintf(os.Stderr, "%8.1f/s %7.2f ms %7.1f µs of CPU\n", got[throughput]+got[transactions], got[latency], got[cpu])
	})
	return got, ok
}

// measureLoad puts a load on a new queue or stream.
func (a *arena) measureLoad(w workload, name string, length time.Duration) (got figures, messages int64) {
	b := a.b
	config := w.Config
	if config.Rate > 0 || scenarioNamed(w.name).commit > 0 || w.name == manyQueues {
		length *= 2 // run slow loads longer, to get enough samples
	} else if w.name == "outbox" {
		length *= 4 // its batches are large, and the turn includes the forwarder's start
	}
	config.PayloadSize, config.Duration, config.MessageCount = 256, length, int(math.Ceil(float64(config.MessageCount)*length.Seconds()))
	l := bench.NewRun(config, nil)
	on, remove := a.prepare(l, w.name, name)
	defer remove()
	ctx, cancel := context.WithTimeout(b.Context(), length+turnTimeout)
	defer cancel()
	if send := l.Send; config.Rate > 0 {
		l.Send = stamped(send)
	}
	run, measured := l.MeasureThroughput, l.ConsumeCounter
	switch config.Subcommand {
	case bench.Consume:
		require.NoError(b, l.FillBacklog(ctx)) // fill first, so that the resulting background work is not measured
		run = l.Drain
	case bench.Publish:
		measured = l.PublishCounter
	}
	a.settle()
	before, tripsBefore := cpuTime(b, on.pid), on.applicationRoundTrips()
	require.NoError(b, run(ctx))
	require.NoError(b, cmp.Or(l.FailedRequestsError(), ctx.Err()))
	a.settle() // wait for the servers' deferred background work, so that it is measured too
	f := measured.Stats(l.Began, l.PayloadSize)
	got[throughput], got[latency] = f.PerSecond, f.Latency.P50.Duration().Seconds()*1000
	got[cpu] = float64((cpuTime(b, on.pid) - before).Microseconds()) / float64(f.Messages)
	// Rounding hides the one round trip with which a pool checks a connection that was idle.
	got[roundTrips] = math.Round(10*float64(on.applicationRoundTrips()-tripsBefore)/float64(f.Messages)) / 10
	return got, f.Messages
}
