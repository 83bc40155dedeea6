package server

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/migrations/dbtest"
)

// The dimensions in which a database grows. Each has a script of that name in testdata, which adds one portion of data.
const (
	history = "history"
	backlog = "backlog"
	catalog = "catalog"
)

// An operation's cost, summed over all its result pages, stays the same after the log history, the queue backlog or the
// channel catalog has grown tenfold. The only exceptions are listed in docs/reference/costs.md, and the cost of
// each of those must really grow.
//
// With -v, the test lists the round trips and plans of each step, the steps whose cost grew as permitted, and those that
// came close to their limit.
func TestOperationsDoNotGrow_System(t *testing.T) { // not parallel: other tests would only slow it down
	allowed, size := exceptions(t), dbtest.Rounds(1, 4)
	r := startTour(t, allowed)
	r.grow(catalog, size)
	r.grow(backlog, size)
	r.grow(history, 4*size-1) // one portion of data short, because the measured workload adds one
	before := r.take("", nil)
	planned := func(runs []cost) bool { return len(runs[0].plans) > 0 }
	require.True(t, slices.ContainsFunc(slices.Collect(maps.Values(before)), planned), "the meter sees no plans at all")
	grown := map[string][]string{} // per operation whose cost may grow: the kinds of data that did raise it
	for _, dimension := range []string{history, backlog, catalog} {
		if dimension == history {
			r.grow(history, 40*size-1)
		} else {
			r.grow(dimension, 10*size)
			r.grow(history, r.portions[history]+2) // add history until background tasks finish the current log partition
		}
		after := r.take(dimension, before)
		for _, c := range compare(before, after) {
			switch excepted := slices.Contains(allowed[c.step.exception], dimension); {
			case excepted && (c.share() > 1 || c.large.total() > c.small.total()+2*blockAllowance): // also check the absolute increase: a large fixed cost can hide growth in a ratio
				grown[c.step.exception] = append(grown[c.step.exception], dimension)
				t.Logf("grows with the %s, as listed: %v", dimension, c)
			case c.share() > 1:
				t.Errorf("grows with the %s: %v", dimension, c)
			case c.share() > 0.6:
				t.Logf("near its limit with the %s: %v", dimension, c)
			}
		}
		before = after
	}
	for exception, dimensions := range allowed {
		for _, dimension := range dimensions {
			assert.Contains(t, grown[exception], dimension, "costs.md says that %q grows with the %s, and no step does", exception, dimension)
		}
	}
}

// change has the cost of a step before and after the database has grown.
type change struct {
	step         step
	small, large cost
}

// compare returns the cost changes of all steps, the greatest first.
//
// Runs of a timing-dependent statement vary, for example in whether they find a message. So it counts as grown only if
// its cheapest run outgrows the costliest earlier one.
func compare(before, after costs) (changes []change) {
	byBlocks := func(a, b cost) int { return cmp.Compare(a.total(), b.total()) }
	for s, runs := range after {
		if earlier := before[s]; earlier != nil {
			changes = append(changes, change{s, slices.MaxFunc(earlier, byBlocks), slices.MinFunc(runs, byBlocks)})
		} else if !s.timed { // the step read nothing before
			changes = append(changes, change{step: s, large: runs[0]})
		}
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Compare(b.share(), a.share()) })
	return changes
}

// After the database has grown, an operation may read twice as many pages (blocks), because indexes get deeper. These
// extra allowances cover costs unrelated to table size, such as a page split, and statements that open a bounded number
// of partitions.
const (
	blockAllowance = 40
	lockAllowance  = 8
	// keyIndexAllowance is the number of extra pages that a search of the routing key index may read. However long the
	// log is, up to 20 index segments may be waiting to be merged, and a search looks up a few terms in each.
	keyIndexAllowance = 20 * 8
)

// share returns the fraction of the tolerated cost increase that a step has used. Above 1, its cost counts as growing
// with the database.
func (c change) share() float64 {
	tolerated := c.small.total() + blockAllowance
	for r := range c.large.blocks {
		if r.relation == "key_pages_pkey" {
			tolerated += keyIndexAllowance
			break
		}
	}
	return max(
		float64(c.large.total()-c.small.total())/float64(tolerated),
		float64(c.large.locks-c.small.locks)/lockAllowance)
}

func (c change) String() string {
	return fmt.Sprintf("%.2f of the limit in %s %s\n\tfrom %v\n\tto   %v", c.share(), c.step.line, c.step.statement, c.small, c.large)
}

// exceptions parses the documentation's table of operations whose cost may grow with the database. It returns each
// operation's dimensions of growth, which are in bold there.
func exceptions(t *testing.T) map[string][]string {
	t.Helper()
	_, section, _ := strings.Cut(readFile(t, "../../docs/reference/costs.md"), "\n## What still grows\n")
	section, _, _ = strings.Cut(section, "\n## ")
	allowed, bold := map[string][]string{}, regexp.MustCompile(`\*\*(history|backlog|catalog)\*\*`)
	for _, row := range regexp.MustCompile(`(?m)^\| ([^:|]+?)(?::[^|]*)? \|(.*)`).FindAllStringSubmatch(section, -1) {
		for _, dimension := range bold.FindAllStringSubmatch(row[2], -1) {
			allowed[row[1]] = append(allowed[row[1]], dimension[1])
		}
	}
	require.NotEmpty(t, allowed, "costs.md has no table of what still grows")
	return allowed
}

// Every route needs a step in testdata/tour.txt, the workload of the cost growth test. That test itself checks that
// every background task has one.
func TestTourTakesEveryRoute(t *testing.T) {
	t.Parallel()
	var document struct {
		Paths map[string]map[string]any
	}
	require.NoError(t, json.Unmarshal(httpapi.Document("test"), &document))
	require.NotEmpty(t, document.Paths)
	allowed := exceptions(t)
	var requests []string
	for _, line := range tourLines(t) {
		if line.exception != "" {
			assert.Contains(t, allowed, line.exception, "costs.md does not list the exception of %s", line.line)
		}
		requests = append(requests, strings.Replace(line.verb, "SOCKET", "GET", 1)+" "+line.rest)
	}
	for _, path := range slices.Sorted(maps.Keys(document.Paths)) {
		pattern := regexp.MustCompile(`\\\{\w+\\\}`).ReplaceAllString(regexp.QuoteMeta(path), `[^/? ]+`)
		for method := range document.Paths[path] {
			route := regexp.MustCompile(`(?i)^` + method + " " + pattern + `([? ]|$)`)
			taken := slices.ContainsFunc(requests, route.MatchString)
			assert.True(t, taken, "testdata/tour.txt has no step for %s %s", strings.ToUpper(method), path)
		}
	}
}
