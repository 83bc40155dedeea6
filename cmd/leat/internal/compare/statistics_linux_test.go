package compare

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	confidence = 0.9 // leaves 5% on each side, as is usual in a test of equivalence
	levelBand  = 0.1 // a ratio this close to 1 counts as level
)

// estimate is the median of a sample, with a confidence interval.
type estimate struct {
	median, low, high float64
	n                 int
}

// intervalRank returns the greatest k for which the k-th lowest and the k-th highest of n values are a confidence
// interval of the median, or 0 if there are too few. The number of values below the true median is binomial, whatever
// their distribution.
func intervalRank(n int) (k int) {
	p := math.Exp2(-float64(n))
	for tail := p; 2*tail <= 1-confidence && k < n/2; tail += p {
		p *= float64(n-k) / float64(k+1)
		k++
	}
	return k
}

// estimateOf takes positive values. With too few, the interval is unbounded.
func estimateOf(values []float64) estimate {
	values, n := slices.Sorted(slices.Values(values)), len(values)
	e := estimate{high: math.Inf(1), n: n}
	if n > 0 {
		e.median = (values[(n-1)/2] + values[n/2]) / 2
	}
	if k := intervalRank(n); k > 0 {
		e.low, e.high = values[k-1], values[n-k]
	}
	return e
}

// turns holds the rounds of each workload. A round has the figures of the contenders that took part in it.
type turns map[string][]map[string]figures

// outcome estimates the figures of a row's contenders and their ratio, from the rounds that both took part in.
func (c comparison) outcome(results turns) (of, to, ratio estimate) {
	var first, second, ratios []float64
	for _, round := range results[c.workload] {
		if a, b := round[c.of][c.measure], round[c.to][c.measure]; a > 0 && b > 0 {
			first, second, ratios = append(first, a), append(second, b), append(ratios, a/b)
		}
	}
	return estimateOf(first), estimateOf(second), estimateOf(ratios)
}

// verdict is what a whole confidence interval shows.
type verdict string

const (
	verdictAhead   verdict = "ahead"
	verdictLevel   verdict = "level"
	verdictBehind  verdict = "behind"
	verdictMet     verdict = "met"
	verdictMissed  verdict = "missed"
	verdictUnclear verdict = "unclear"
)

// result compares a row's ratio with 1.
func (c comparison) result(ratio estimate) verdict {
	switch {
	case ratio.low >= 1-levelBand && ratio.high <= 1+levelBand:
		return verdictLevel
	case ratio.low <= 1 && ratio.high >= 1:
		return verdictUnclear
	case (ratio.low > 1) == (c.measure == throughput):
		return verdictAhead
	default:
		return verdictBehind
	}
}

// aimResult compares a row with its aim, and returns "" if it has none.
func (c comparison) aimResult(results turns) verdict {
	of, _, e := c.outcome(results)
	if c.aim == 0 {
		return ""
	}
	if c.measure.isCount() {
		e = of
	}
	return c.measure.judge(e, c.aim)
}

// judge compares an estimate with the worst value that is good enough.
func (m measure) judge(e estimate, aim float64) verdict {
	switch more := m == throughput; {
	case more && e.low >= aim, !more && e.high <= aim:
		return verdictMet
	case e.high < aim, e.low > aim:
		return verdictMissed
	default:
		return verdictUnclear
	}
}

// tolerated returns the worst ratio to the last release that is no regression.
func (m measure) tolerated() float64 {
	if m == throughput {
		return noRegression
	}
	return 1 / noRegression
}

// unclear reports whether a row's interval is too wide for its aim, or for its result on the performance page.
func (c comparison) unclear(results turns) bool {
	_, _, ratio := c.outcome(results)
	return c.aimResult(results) == verdictUnclear || c.isMain() && c.result(ratio) == verdictUnclear
}

// The ranks are those of the sign test's table.
func TestComparisonIntervals_Long(t *testing.T) {
	t.Parallel()
	for n, k := range map[int]int{0: 0, 1: 0, 4: 0, 5: 1, 7: 1, 8: 2, 10: 2, 11: 3, 13: 4, 16: 5, 18: 6, 20: 6, 100: 42} {
		require.Equal(t, k, intervalRank(n), "%d values", n)
	}
	require.Equal(t, estimate{4.5, 2, 7, 8}, estimateOf([]float64{900, 2, 7, 4, 5, 3, 6, 1}))
	require.Equal(t, estimate{2, 0, math.Inf(1), 3}, estimateOf([]float64{3, 1, 2}))

	random := rand.New(rand.NewPCG(1, 2))
	for _, n := range []int{5, 8, 11, 20} {
		covered, values := 0, make([]float64, n)
		for range 2000 {
			for i := range values {
				values[i] = random.ExpFloat64() // skewed, with the median ln 2
			}
			if e := estimateOf(values); e.low <= math.Ln2 && math.Ln2 <= e.high {
				covered++
			}
		}
		require.GreaterOrEqual(t, float64(covered)/2000, confidence, "%d values", n)
	}
}

func TestComparisonVerdicts_Long(t *testing.T) {
	t.Parallel()
	for _, want := range []struct {
		measure        measure
		low, high, aim float64
		result, aimed  verdict
	}{
		{throughput, 0.48, 1.23, 0.9, verdictUnclear, verdictUnclear},
		{throughput, 0.83, 3.21, 0, verdictUnclear, ""},
		{throughput, 0.9, 1.1, 0.9, verdictLevel, verdictMet},
		{throughput, 1.02, 1.08, 1.1, verdictLevel, verdictMissed},
		{throughput, 1.05, 1.5, 1, verdictAhead, verdictMet},
		{throughput, 0.31, 0.4, 0.3, verdictBehind, verdictMet},
		{cpu, 0.5, 0.6, 0.6, verdictAhead, verdictMet},
		{latency, 1.5, 3, 1.4, verdictBehind, verdictMissed},
		{transactions, 0.8, 0.85, 12, verdictAhead, verdictMissed}, // the aim is for the figure, 16 times the ratio
	} {
		c, results := comparison{"w", "a", "b", want.measure, want.aim}, turns{"w": {{"a": {1, 1, 1, 1}}}} // a round without b does not count
		for _, ratio := range []float64{want.low, want.high, want.low, want.high, want.low} {
			var a figures
			a[c.measure] = 16 * ratio
			results["w"] = append(results["w"], map[string]figures{"a": a, "b": {16, 16, 16, 16}})
		}
		_, _, ratio := c.outcome(results)
		require.Equal(t, []verdict{want.result, want.aimed}, []verdict{c.result(ratio), c.aimResult(results)}, "%+v", want)
	}
}

// Only the contenders of unclear rows get more turns, and one that fails does not affect the others.
func TestComparisonTurns_Long(t *testing.T) {
	t.Parallel()
	rows := []comparison{{"mixed", "steady", "base", throughput, 0.9}, {"mixed", "noisy", "base", throughput, 0.9}, {"mixed", "broken", "base", throughput, 0.9}}
	play := func(share, budget time.Duration) (map[string]int, string) {
		taken := map[string]int{}
		m := contest{least: 5, most: 12, deadline: time.Now().Add(budget), results: turns{}, failed: map[[2]string]bool{}}
		m.turn = func(_, name string) (figures, bool) {
			if taken[name]++; name == "noisy" {
				return figures{float64(50 + 100*(taken[name]%2))}, true
			}
			return figures{100}, name != "broken"
		}
		m.play(rows, time.Now().Add(share))
		return taken, m.table(rows, true) + m.chart(rows)
	}
	taken, report := play(time.Hour, time.Hour)
	require.Equal(t, map[string]int{"steady": 1 + 5, "noisy": 1 + 12, "base": 1 + 12, "broken": 1}, taken, "with the warm-up")
	require.Contains(t, report, "| steady ÷ base | 100/s ÷ 100/s | 1.00 (1.00 to 1.00) | level | 5 | 0.9: met |")
	require.Contains(t, report, "| 1.00 (0.50 to 1.50) | unclear | 12 | 0.9: unclear |")
	require.Contains(t, report, "| broken ÷ base | - | - | failed |")
	require.Contains(t, report, `<path d="M700 68H811" stroke="#aaa"`)
	taken, _ = play(0, time.Hour)
	require.Equal(t, 1+5, taken["noisy"], "there is no time for more")
	taken, report = play(0, 0)
	require.Empty(t, taken)
	require.Contains(t, report, "| not measured |")
}

// The report names each aim of a scenario, and each row that may be slower than the last release.
func TestComparisonReport_Long(t *testing.T) {
	t.Parallel()
	rows := []comparison{
		{"far-inbox", withInbox, withoutInbox, roundTrips, 4},
		{"far-transact", inTransactions, inTransactions + "-release", throughput, noRegression},
		{"command-spread", withCache, withoutCache, throughput, 0.9},
		{"mixed", "http", "http-release", throughput, noRegression},
		{"lone", "http", "http-release", cpu, cpu.tolerated()},
	}
	m := contest{results: turns{}}
	for _, c := range rows {
		var of, to figures
		of[c.measure], to[c.measure] = 4, 3
		m.results[c.workload] = slices.Repeat([]map[string]figures{{c.of: of, c.to: to}}, 5)
	}
	require.Equal(t, `
Aims:

- **met** (at most 4): a transaction of one statement: round trips, with an inbox: 4.00 (4.00 to 4.00)
- **met** (at least 0.9): a command on an entity, keys spread over four caches, with the cache ÷ no cache: 1.33 (1.33 to 1.33)

Of the checks for at least 0.9 of the last release's performance, 2 pass, 1 fail and 0 are unclear.

- **missed**: a lone publish, poll and ack: CPU, HTTP ÷ last release: 1.33 (1.33 to 1.33)
`, m.aims(rows)+m.regressions(rows))
}

// The performance page has a place for each row that does not depend on the last release.
func TestComparisonPage_Long(t *testing.T) {
	t.Parallel()
	m := contest{results: turns{}}
	for _, c := range mainRows {
		m.results[c.workload] = append(m.results[c.workload], map[string]figures{c.of: {7, 7, 7, 7, 7}, c.to: {1, 1, 1, 1, 1}})
	}
	page := m.newPage(t, performancePage) + m.newReadme(t, "README.md")
	for _, c := range mainRows {
		work, compared := c.labels()
		row := fmt.Sprintf("| %s | %s | %s ÷", work, compared, c.measure.format(7))
		require.Equal(t, !c.isAgainstRelease(), strings.Contains(page, row), row)
	}
}
