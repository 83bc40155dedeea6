package compare

import (
	"fmt"
	"html"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// measure is the metric that a row compares. Higher is better only for throughput.
type measure int

const (
	throughput   measure = iota // messages per second
	latency                     // the median, in milliseconds
	cpu                         // CPU time of all the server's processes, in microseconds per message
	transactions                // per second
	roundTrips                  // from an application to the database, per message
)

func (m measure) String() string {
	return [...]string{"throughput", "latency", "CPU", "transactions", "round trips"}[m]
}

func (m measure) format(value float64) string {
	return fmt.Sprintf([...]string{"%.0f/s", "%.1f ms", "%.0f µs", "%.1f/s", "%.1f"}[m], value)
}

// isCount reports whether the measure is independent of the machine, so that an aim applies to the figure itself.
func (m measure) isCount() bool { return m == transactions || m == roundTrips }

// figures are the results of one turn, indexed by measure.
type figures [roundTrips + 1]float64

// comparison is a row of the table: the ratio of one contender to another in a workload.
type comparison struct {
	workload, of, to string
	measure          measure
	aim              float64 // the worst ratio that is good enough, or for a count the worst figure; 0 for none
}

// name returns the row's name, which the ROWS variable of make compare filters on.
func (c comparison) name() string {
	return fmt.Sprintf("%s:%s/%s:%s", c.workload, c.of, c.to, strings.ToLower(c.measure.String()))
}

func (c comparison) String() string { return c.name() }

func (c comparison) isMain() bool { return slices.Contains(mainRows, c) }

func (c comparison) isDistant() bool { return scenarioNamed(c.workload).commit > 0 }

func (c comparison) isAgainstRelease() bool { return strings.HasSuffix(c.to, "-release") }

func (c comparison) labels() (work, ratio string) {
	work = workloadNamed(c.workload).title
	if c.measure != throughput {
		work += ": " + c.measure.String()
	}
	names := strings.NewReplacer(c.of+"-release", "last release", "headers", "headers exchange",
		"all-standard", "all features", "all-fifo", "all features, FIFO", "amqp", "AMQP", "http", "HTTP",
		"fifo", "HTTP FIFO", "rabbitmq", "RabbitMQ", "postgresql", "PostgreSQL alone", "jetstream", "JetStream", "messagedb", "Message DB",
		"log-10x", "10× log", "log-1x", "1× log")
	return work, names.Replace(c.of + " ÷ " + c.to)
}

// table formats the results as Markdown. If aims is true, it adds each row's turns, and whether its aim was met.
func (m *contest) table(rows []comparison, aims bool) string {
	var text strings.Builder
	line := func(cells, aim string) {
		if aims {
			cells += aim
		}
		text.WriteString(cells + "\n")
	}
	line("| Workload | Compared | Figures | Ratio (90% interval) | Result |", " Turns | Aim |")
	line("|---|---|--:|--:|---|", "--:|---|")
	for _, c := range rows {
		work, compared := c.labels()
		of, to, ratio := c.outcome(m.results)
		cells := fmt.Sprintf("%s ÷ %s | %.2f (%.2f to %.2f) | %s",
			c.measure.format(of.median), c.measure.format(to.median), ratio.median, ratio.low, ratio.high, c.result(ratio))
		aim := "-"
		switch {
		case m.hasFailed(c):
			cells = "- | - | failed"
		case ratio.n == 0:
			cells = "- | - | not measured"
		case c.aim > 0:
			aim = fmt.Sprintf("%.3g: %s", c.aim, c.aimResult(m.results))
		}
		line(fmt.Sprintf("| %s | %s | %s |", work, compared, cells), fmt.Sprintf(" %d | %s |", ratio.n, aim))
	}
	return text.String()
}

// conditions says how the rows were measured.
func (m *contest) conditions(rows []comparison) string {
	var taken []int
	for _, c := range rows {
		_, _, ratio := c.outcome(m.results)
		taken = append(taken, ratio.n)
	}
	return fmt.Sprintf("\nMeasured in %d to %d turns of %s each, on %d cores (%s).\n",
		slices.Min(taken), slices.Max(taken), *compareTurn, runtime.NumCPU(), processorName())
}

// report is the output of make compare.
func (m *contest) report(rows []comparison) string {
	return m.table(rows, true) + m.conditions(rows) + m.aims(rows) + m.regressions(rows)
}

// summary describes a row's result in one line.
func (m *contest) summary(c comparison) string {
	work, compared := c.labels()
	of, _, e := c.outcome(m.results)
	switch {
	case m.hasFailed(c) || e.n == 0:
		return fmt.Sprintf("%s, %s: no result", work, compared)
	case c.measure.isCount() && !c.isAgainstRelease():
		compared, e = c.of, of
	}
	return fmt.Sprintf("%s, %s: %.2f (%.2f to %.2f)", work, compared, e.median, e.low, e.high)
}

// aims lists the aims of the scenarios, other than keeping up with the last release.
func (m *contest) aims(rows []comparison) (text string) {
	for _, c := range scenarioRows(func(c comparison) bool { return slices.Contains(rows, c) && c.aim > 0 && !c.isAgainstRelease() }) {
		bound := map[bool]string{true: "at least", false: "at most"}[c.measure == throughput]
		text += fmt.Sprintf("- **%s** (%s %.2g): %s\n", c.aimResult(m.results), bound, c.aim, m.summary(c))
	}
	if text == "" {
		return ""
	}
	return "\nAims:\n\n" + text
}

// regressions checks each row against the last release for noRegression, whatever its own aim, and lists those that do not pass.
func (m *contest) regressions(rows []comparison) string {
	lines := map[verdict][]string{}
	for _, c := range rows {
		if c.isAgainstRelease() {
			_, _, ratio := c.outcome(m.results)
			result := c.measure.judge(ratio, c.measure.tolerated())
			lines[result] = append(lines[result], fmt.Sprintf("- **%s**: %s\n", result, m.summary(c)))
		}
	}
	return fmt.Sprintf("\nOf the checks for at least %g of the last release's performance, %d pass, %d fail and %d are unclear.\n\n%s",
		noRegression, len(lines[verdictMet]), len(lines[verdictMissed]), len(lines[verdictUnclear]),
		strings.Join(slices.Concat(lines[verdictMissed], lines[verdictUnclear]), ""))
}

var verdictColors = map[verdict]string{verdictAhead: "#0072b2", verdictLevel: "#333", verdictBehind: "#d55e00", verdictUnclear: "#aaa"}

// chart draws each row's ratio and its confidence interval as SVG, on a logarithmic axis. All measures but throughput
// are inverted, so that right is always better.
func (m *contest) chart(rows []comparison) string {
	const width, top, line, middle, doubling = 1000, 50, 18, 770, 70
	height := top + line*len(rows) + 10
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">
<title>Ratios of make compare, with their confidence intervals</title>
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="%d" y="16" text-anchor="middle">← behind · level · ahead →</text>
`, width, height, middle)
	for power := -3; power <= 3; power++ {
		x, color := middle+power*doubling, map[bool]string{true: "#000", false: "#ddd"}[power == 0]
		fmt.Fprintf(&svg, `<path d="M%d %dV%d" stroke="%s"/><text x="%[1]d" y="%[5]d" text-anchor="middle">%[6]g×</text>`+"\n",
			x, top-10, height-10, color, top-16, math.Exp2(math.Abs(float64(power))))
	}
	for i, c := range rows {
		work, compared := c.labels()
		_, _, ratio := c.outcome(m.results)
		x := func(value float64) float64 {
			if c.measure != throughput {
				value = 1 / value
			}
			return middle + doubling*max(-3.2, min(3.2, math.Log2(value)))
		}
		y, color := top+line*i, verdictColors[c.result(ratio)]
		fmt.Fprintf(&svg, `<text x="8" y="%d">%s</text><text x="285" y="%[1]d">%[3]s</text>`, y+4, html.EscapeString(work), html.EscapeString(compared))
		if ratio.n == 0 || m.hasFailed(c) {
			continue
		}
		fmt.Fprintf(&svg, `<text x="495" y="%d">%s</text><path d="M%.0f %dH%.0f" stroke="#000" stroke-opacity=".1" stroke-width="%d"/>`,
			y+4, c.result(ratio), x(1-levelBand), y, x(1+levelBand), line)
		fmt.Fprintf(&svg, `<path d="M%.0f %dH%.0f" stroke="%s" stroke-width="3"/><circle cx="%.0f" cy="%[2]d" r="4" fill="%[4]s"/>`+"\n",
			x(ratio.low), y, x(ratio.high), color, x(ratio.median))
	}
	return svg.String() + "</svg>\n"
}

// replaceMarked replaces the text between the page's two markers of the given name.
func replaceMarked(tb testing.TB, page, name, text string) string {
	tb.Helper()
	begin, end := "<!-- "+name+": begin -->\n", "<!-- "+name+": end -->"
	before, rest, _ := strings.Cut(page, begin)
	_, after, found := strings.Cut(rest, end)
	require.True(tb, found, "the page lacks the markers of %q", name)
	return before + begin + "\n" + text + "\n" + end + after
}

// save writes the table and the chart of all rows.
func (m *contest) save(b *testing.B, rows []comparison) {
	b.Helper()
	require.NoError(b, os.MkdirAll(*compareOut, 0o755))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.md"), []byte(m.report(rows)), 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.svg"), []byte(m.chart(rows)), 0o644))
}

const (
	readmePath      = "cmd/leat/internal/compare/README.md"        // from the repository's root, where make runs the benchmarks
	performancePage = "../../../../docs/operations/performance.md" // from this package, where tests run
)

func readPage(tb testing.TB, path string) string {
	tb.Helper()
	text, err := os.ReadFile(path)
	require.NoError(tb, err)
	return string(text)
}

// newPage returns the manual's page with the rows that users need: without aims, and without the last release.
func (m *contest) newPage(tb testing.TB, path string) string {
	tb.Helper()
	const picture = "![The ratios of the table below, with their confidence intervals](compare.svg)\n\n"
	return replaceMarked(tb, readPage(tb, path), "make compare", picture+m.table(leadingRows, false)+m.conditions(leadingRows))
}

// newReadme returns this package's README with the rows that the page leaves out, apart from those of the last release.
func (m *contest) newReadme(tb testing.TB, path string) string {
	tb.Helper()
	detailed := slices.Concat(detailedRows, scenarioRows(func(c comparison) bool { return !c.isDistant() && !c.isAgainstRelease() }))
	distant := scenarioRows(func(c comparison) bool { return c.isDistant() && !c.isAgainstRelease() })
	readme := replaceMarked(tb, readPage(tb, path), "make compare, detailed rows", m.table(detailed, false))
	return replaceMarked(tb, readme, "make compare, at a distance", m.table(distant, false))
}

// updatePage writes the page, the chart of its leading rows, and the README.
func (m *contest) updatePage(b *testing.B) {
	b.Helper()
	require.NoError(b, os.WriteFile(*comparePage, []byte(m.newPage(b, *comparePage)), 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(filepath.Dir(*comparePage), "compare.svg"), []byte(m.chart(leadingRows)), 0o644))
	require.NoError(b, os.WriteFile(readmePath, []byte(m.newReadme(b, readmePath)), 0o644))
}

func processorName() string {
	info, _ := os.ReadFile("/proc/cpuinfo") // on error, report only the architecture
	if found := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); found != nil {
		return string(found[1])
	}
	return runtime.GOARCH
}
