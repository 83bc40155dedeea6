package compare

import (
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	peakTime  = flag.Duration("peak.time", 15*time.Second, "length of a phase of BenchmarkPeak")
	peakScale = flag.Float64("peak.scale", 1, "factor for the rates and the numbers of messages")
)

// scaled applies SCALE to a rate or a number of messages.
func scaled(n int) int { return int(math.Ceil(float64(n) * *peakScale)) }

// peakScenario overloads a broker in one way. run gets a new database, on which it starts the broker.
type peakScenario struct {
	name string
	run  func(a *arena, database *contestant) []peakRow
}

// peakRow is one result of a scenario.
type peakRow struct{ title, text string }

func countRow(title string, count int64) peakRow { return peakRow{title, fmt.Sprint(count)} }

// zeroRow is a count of something that should never happen.
func zeroRow(title string, count int64) peakRow {
	return countRow(title, count).withAim("0", count == 0)
}

func ratioRow(title string, m measure, of, to float64) peakRow {
	return peakRow{title, fmt.Sprintf("%s ÷ %s = %.2f", m.format(of), m.format(to), of/to)}
}

func (r peakRow) withAim(aim string, met bool) peakRow {
	r.title += " (aim: " + aim + ")"
	if !met {
		r.text += ", **missed**"
	}
	return r
}

// BenchmarkPeak implements make peak. It reports a missed aim, but fails only if a scenario cannot be measured.
func BenchmarkPeak(b *testing.B) {
	if *compareLeat == "" {
		b.Skip("run make peak")
	}
	require.True(b, *peakTime >= time.Second && *peakScale > 0, "TIME must be at least 1s, and SCALE above 0")
	pattern, err := regexp.Compile(*compareRows)
	require.NoError(b, err)
	selected := slices.DeleteFunc(slices.Clone(peakScenarios), func(s peakScenario) bool { return !pattern.MatchString(s.name) })
	require.NotEmpty(b, selected, "ROWS matches none of the scenarios in %s", readmePath)
	require.NoError(b, os.MkdirAll(*compareOut, 0o755))
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // leaves more CPU to the servers

	// Exiting at once could leave a throttled PostgreSQL suspended.
	ctx, stop := signal.NotifyContext(b.Context(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	programs, header := []string{*compareLeat}, "| Scenario | Figure | This build |\n|---|---|--:|\n"
	if *compareRelease != "" {
		programs = append(programs, *compareRelease)
		header = "| Scenario | Figure | This build | Last release |\n|---|---|--:|--:|\n"
	}
	report := fmt.Appendf(nil, "Measured with TIME=%v and SCALE=%g, on %d cores (%s).\n\n%s", *peakTime, *peakScale, runtime.NumCPU(), processorName(), header)
	for _, s := range selected {
		var columns [][]peakRow
		for _, program := range programs {
			columns = append(columns, s.measure(ctx, b, program))
			require.NoError(b, context.Cause(ctx))
		}
		report = append(report, s.table(columns)...)
		require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "peak.md"), report, 0o644)) // an interrupted run keeps its finished scenarios
	}
	fmt.Printf("\n%s\n", report)
}

// measure runs the scenario with one program. If that fails, there are no rows.
func (s peakScenario) measure(ctx context.Context, tb testing.TB, program string) (rows []peakRow) {
	tb.Helper()
	fmt.Fprintln(os.Stderr, time.Now().Format(time.TimeOnly), s.name, program)
	a := &arena{b: &contained{TB: tb, ctx: ctx}}
	defer a.b.cleanUp()
	a.b.try(func() {
		database := a.startPostgreSQL(nil)
		database.program = program
		rows = s.run(a, database)
	})
	return rows
}

// table formats the scenario's rows as Markdown, with a column for each program.
func (s peakScenario) table(columns [][]peakRow) string {
	var text strings.Builder
	for i, row := range slices.MaxFunc(columns, func(a, b []peakRow) int { return len(a) - len(b) }) {
		fmt.Fprintf(&text, "| %s | %s |", s.name, row.title)
		for _, rows := range columns {
			cell := "failed"
			if rows != nil {
				cell = rows[i].text
			}
			fmt.Fprintf(&text, " %s |", cell)
		}
		text.WriteString("\n")
	}
	return text.String()
}
