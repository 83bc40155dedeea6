package cli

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
)

func (m measure) String() string {
	return [...]string{"throughput", "latency", "CPU", "transactions"}[m]
}

func (m measure) format(value float64) string {
	return fmt.Sprintf([...]string{"%.0f/s", "%.1f ms", "%.0f µs", "%.1f/s"}[m], value)
}

// figures are the results of one turn, indexed by measure.
type figures [4]float64

// comparison is a row of the table: the ratio of one contender to another in a workload.
type comparison struct {
	workload, of, to string
	measure          measure
	aim              float64 // the worst ratio that is good enough, or for transactions the worst figure; 0 for none
}

// name returns the row's name, which the ROWS variable of make compare filters on.
func (c comparison) name() string {
	return fmt.Sprintf("%s:%s/%s:%s", c.workload, c.of, c.to, strings.ToLower(c.measure.String()))
}

func (c comparison) String() string { return c.name() }

func (c comparison) isMain() bool { return slices.Contains(mainRows, c) }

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

// regressions counts the results of the checks against the last release.
func (m *contest) regressions(rows []comparison) string {
	checks := map[verdict]int{}
	for _, c := range rows {
		if c.aim == noRegression && strings.HasSuffix(c.to, "-release") || !c.isMain() {
			checks[c.aimResult(m.results)]++
		}
	}
	return fmt.Sprintf("Of the checks for at least %g of the last release's performance, %d pass, %d fail and %d are unclear.\n",
		noRegression, checks[verdictMet], checks[verdictMissed], checks[verdictUnclear])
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
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.md"), []byte(m.table(rows, true)+m.conditions(rows)+m.regressions(rows)), 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.svg"), []byte(m.chart(rows)), 0o644))
}

// updatePage writes the leading rows with their chart, and the further rows, into the manual. It leaves out the aims.
func (m *contest) updatePage(b *testing.B) {
	b.Helper()
	old, err := os.ReadFile(*comparePage)
	require.NoError(b, err)
	const picture = "![The ratios of the table below, with their confidence intervals](compare.svg)\n\n"
	page := replaceMarked(b, string(old), "make compare", picture+m.table(leadingRows, false))
	page = replaceMarked(b, page, "make compare, further rows", m.table(furtherRows, false)+m.conditions(slices.Concat(leadingRows, furtherRows)))
	require.NoError(b, os.WriteFile(*comparePage, []byte(page), 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(filepath.Dir(*comparePage), "compare.svg"), []byte(m.chart(leadingRows)), 0o644))
}

func processorName() string {
	info, _ := os.ReadFile("/proc/cpuinfo") // on error, report only the architecture
	if found := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); found != nil {
		return string(found[1])
	}
	return runtime.GOARCH
}
