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
	throughput measure = iota // messages per second
	latency                   // the median, in milliseconds
	cpu                       // CPU time of all the server's processes, in microseconds per message
)

func (m measure) String() string { return [...]string{"throughput", "latency", "CPU"}[m] }

func (m measure) format(value float64) string {
	return fmt.Sprintf([...]string{"%.0f/s", "%.1f ms", "%.0f µs"}[m], value)
}

// figures are the throughput, latency and CPU time of one benchmark run, indexed by measure.
type figures [3]float64

// turns holds the benchmark results of each round, keyed by workload and compared system.
type turns map[[2]string][]figures

// comparison is a row of the table: the ratio of one contender to another in a workload.
type comparison struct {
	workload, of, to string
	measure          measure
	aim              float64
}

// name returns the row's name, which the ROWS variable of make compare filters on.
func (c comparison) name() string {
	return fmt.Sprintf("%s:%s/%s:%s", c.workload, c.of, c.to, strings.ToLower(c.measure.String()))
}

func (c comparison) String() string { return c.name() }

func (c comparison) labels() (work, ratio string) {
	work = workloads[slices.IndexFunc(workloads, func(w workload) bool { return w.name == c.workload })].title
	if c.measure != throughput {
		work += ": " + c.measure.String()
	}
	names := strings.NewReplacer("all-standard", "all features", "all-fifo", "all features, FIFO", "amqp", "AMQP", "http", "HTTP",
		"fifo", "HTTP FIFO", "rabbitmq", "RabbitMQ", "postgresql", "PostgreSQL alone", "jetstream", "JetStream", "messagedb", "Message DB",
		"log-10x", "10× log", "log-1x", "1× log", "-", " ")
	return work, names.Replace(c.of + " ÷ " + c.to)
}

// spread is the median of some values, and their range.
type spread struct{ median, low, high float64 }

func spreadOf(values []float64) spread {
	slices.Sort(values)
	n := len(values)
	return spread{(values[(n-1)/2] + values[n/2]) / 2, values[0], values[n-1]}
}

// outcome returns the median and range of each compared system's results, and of their per-round ratios.
func (c comparison) outcome(results turns) (of, to, ratio spread) {
	var first, second, ratios []float64
	for i, turn := range results[[2]string{c.workload, c.of}] {
		a, b := turn[c.measure], results[[2]string{c.workload, c.to}][i][c.measure]
		first, second, ratios = append(first, a), append(second, b), append(ratios, a/b)
	}
	return spreadOf(first), spreadOf(second), spreadOf(ratios)
}

// side compares the range of a measured ratio with bound. It returns 0 if the whole range is better, 2 if it is all
// worse, and 1 if it includes bound.
func (c comparison) side(ratio spread, bound float64) int {
	above, below := ratio.low > bound, ratio.high < bound
	switch {
	case !above && !below:
		return 1
	case above == (c.measure == throughput):
		return 0
	default:
		return 2
	}
}

// comparisonTable formats benchmark results as a Markdown table. If aims is true, a last column shows each row's target
// ratio and whether it was met.
func comparisonTable(rows []comparison, results turns, aims bool) string {
	var text strings.Builder
	line := func(cells, aim string) {
		if aims {
			cells += aim
		}
		text.WriteString(cells + "\n")
	}
	line("| Workload | Compared | Figures | Ratio (range) | Result |", " Aim |")
	line("|---|---|--:|--:|---|", "---|")
	for _, c := range rows {
		work, compared := c.labels()
		of, to, ratio := c.outcome(results)
		aim := "-"
		if c.aim > 0 {
			aim = fmt.Sprintf("%.3g: %s", c.aim, [...]string{"met", "within the range", "missed"}[c.side(ratio, c.aim)])
		}
		line(fmt.Sprintf("| %s | %s | %s ÷ %s | %.2f (%.2f to %.2f) | %s |", work, compared, c.measure.format(of.median), c.measure.format(to.median),
			ratio.median, ratio.low, ratio.high, [...]string{"ahead", "level", "behind"}[c.side(ratio, 1)]), " "+aim+" |")
	}
	return text.String()
}

// comparisonChart returns an SVG chart of each comparison's ratio and its range, on a logarithmic axis. Latency and CPU
// are inverted, so that right is always better.
func comparisonChart(rows []comparison, results turns) string {
	const width, top, line, middle, doubling = 900, 50, 18, 670, 70
	height := top + line*len(rows) + 10
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">
<title>Ratios of make compare, with their ranges</title>
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="%d" y="16" text-anchor="middle">← behind · ahead →</text>
`, width, height, middle)
	for power := -3; power <= 3; power++ {
		x, color := middle+power*doubling, map[bool]string{true: "#000", false: "#ddd"}[power == 0]
		fmt.Fprintf(&svg, `<path d="M%d %dV%d" stroke="%s"/><text x="%[1]d" y="%[5]d" text-anchor="middle">%[6]g×</text>`+"\n",
			x, top-10, height-10, color, top-16, math.Exp2(math.Abs(float64(power))))
	}
	for i, c := range rows {
		work, compared := c.labels()
		_, _, ratio := c.outcome(results)
		x := func(value float64) float64 {
			if c.measure != throughput {
				value = 1 / value
			}
			return middle + doubling*max(-3.2, min(3.2, math.Log2(value)))
		}
		y, color := top+line*i, [...]string{"#0072b2", "#777", "#d55e00"}[c.side(ratio, 1)]
		fmt.Fprintf(&svg, `<text x="8" y="%d">%s</text><text x="255" y="%[1]d">%[3]s</text>`, y+4, html.EscapeString(work), html.EscapeString(compared))
		fmt.Fprintf(&svg, `<path d="M%.0f %dH%.0f" stroke="%s" stroke-width="3"/><circle cx="%.0f" cy="%[2]d" r="4" fill="%[4]s"/>`+"\n",
			x(ratio.low), y, x(ratio.high), color, x(ratio.median))
	}
	return svg.String() + "</svg>\n"
}

// comparisonPlace is the part of the performance page that make compare writes.
var comparisonPlace = regexp.MustCompile(`(?s)(<!-- make compare: begin -->\n).*(<!-- make compare: end -->)`)

// writeComparison prints and saves the benchmark table and chart. If asked, it also updates the documentation, omitting
// the target ratios and the comparisons with the previous release.
func writeComparison(b *testing.B, rows []comparison, results turns) {
	b.Helper()
	method := fmt.Sprintf("\nMeasured in %d turns of %s each, on %d cores (%s).\n", *compareTurns, *compareTurn, runtime.NumCPU(), processorName())
	table, chart := comparisonTable(rows, results, true)+method, []byte(comparisonChart(rows, results))
	fmt.Print("\n", table)
	require.NoError(b, os.MkdirAll(*compareOut, 0o755))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.md"), []byte(table), 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(*compareOut, "compare.svg"), chart, 0o644))
	if *comparePage == "" {
		return
	}
	rows = slices.DeleteFunc(rows, func(c comparison) bool { return strings.HasSuffix(c.to, "-release") })
	table, chart = comparisonTable(rows, results, false)+method, []byte(comparisonChart(rows, results))
	page, err := os.ReadFile(*comparePage)
	require.NoError(b, err)
	require.Regexp(b, comparisonPlace, string(page))
	page = comparisonPlace.ReplaceAll(page, []byte("${1}\n![The ratios of the table below, with their ranges](compare.svg)\n\n"+table+"\n${2}"))
	require.NoError(b, os.WriteFile(*comparePage, page, 0o644))
	require.NoError(b, os.WriteFile(filepath.Join(filepath.Dir(*comparePage), "compare.svg"), chart, 0o644))
}

func processorName() string {
	info, _ := os.ReadFile("/proc/cpuinfo") // on error, report only the architecture
	if found := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); found != nil {
		return string(found[1])
	}
	return runtime.GOARCH
}

// A benchmark comparison counts as ahead, or as meeting its target, only if it does so in every round. Each ratio
// compares two results from the same round.
func TestComparisonVerdicts(t *testing.T) {
	t.Parallel()
	results := turns{
		{"mixed", "amqp"}:     {{120, 1, 30}, {300, 4, 60}, {130, 1, 45}},
		{"mixed", "rabbitmq"}: {{100, 2, 20}, {200, 2, 20}, {100, 2, 30}},
	}
	var rows []comparison
	for m, aim := range []float64{1.25, 2.5, 1.4} {
		rows = append(rows, comparison{"mixed", "amqp", "rabbitmq", measure(m), aim})
	}
	require.Contains(t, comparisonTable(rows, results, false), "| 1.30 (1.20 to 1.50) | ahead |\n")
	table := comparisonTable(rows, results, true)
	require.Contains(t, table, "| AMQP ÷ RabbitMQ | 130/s ÷ 100/s | 1.30 (1.20 to 1.50) | ahead | 1.25: within the range |")
	require.Contains(t, table, "| 1.0 ms ÷ 2.0 ms | 0.50 (0.50 to 2.00) | level | 2.5: met |")
	require.Contains(t, table, "| 45 µs ÷ 20 µs | 1.50 (1.50 to 3.00) | behind | 1.4: missed |")
	require.Contains(t, comparisonChart(rows, results), `<path d="M629 86H559" stroke="#d55e00"`, "more CPU is to the left")
}
