package outbox

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/migrations/dbtest"
)

// into declares a channel with a link to target.
func (a *app) into(target, suffix string, spec api.ChannelSpec) string {
	a.t.Helper()
	source := a.declare(suffix, spec)
	_, err := a.broker.DeclareLink(a.t.Context(), api.LinkSpec{Source: source, Target: target})
	require.NoError(a.t, err)
	return source
}

var fanout = api.ChannelSpec{Kind: "exchange", Type: "fanout"}

// alternate publishes the numbers from 1 to n, each to the next of some channels.
func (a *app) alternate(n int, channels ...string) {
	a.t.Helper()
	a.exec(`select leat.publish(($1::text[])[(n - 1) % cardinality($1::text[]) + 1], n::text) from generate_series(1, $2::integer) n`, channels, n)
}

// numbers returns the numbers from first to last, as stored does.
func numbers(first, last, step int) string {
	var all []string
	for n := first; n <= last; n += step {
		all = append(all, strconv.Itoa(n))
	}
	return strings.Join(all, " ")
}

func TestOrder(t *testing.T) {
	t.Parallel()
	run := withApps(t)

	run("channels that meet keep their order", func(t *testing.T, a *app) {
		all, f := a.stream("all"), a.forwarder()
		a.alternate(250, a.into(all, "sales", fanout), a.into(all, "refunds", api.ChannelSpec{Mode: "fifo"}), all)
		f.drain()
		require.Equal(t, numbers(1, 250, 1), a.stored(all))
		require.Len(t, f.requests, 5, "a regrouped batch, its void, and three batches in order")
	})

	run("channels that do not meet share a batch", func(t *testing.T, a *app) {
		one, two, f := a.stream("one"), a.stream("two"), a.forwarder()
		a.alternate(250, a.into(one, "x", fanout), two)
		f.drain()
		require.Equal(t, []string{numbers(1, 250, 2), numbers(2, 250, 2)}, []string{a.stored(one), a.stored(two)})
		require.Len(t, f.requests, 1)
	})

	run("a new link applies to the next batch", func(t *testing.T, a *app) {
		all, f := a.stream("all"), a.forwarder()
		x, y := a.into(a.stream("one"), "x", fanout), a.into(all, "y", fanout)
		a.publish(x, "0")
		f.drain()
		_, err := a.broker.DeclareLink(t.Context(), api.LinkSpec{Source: x, Target: all})
		require.NoError(t, err)
		a.alternate(120, y, x)
		f.drain()
		require.Equal(t, numbers(1, 120, 1), a.stored(all))
	})

	run("rows are merged however far apart their IDs are", func(t *testing.T, a *app) {
		all, f := a.stream("all"), a.forwarder()
		channels := []string{a.into(all, "b", fanout), a.into(all, "a", fanout)}
		for n := 1; n <= 12; n++ {
			a.exec(`select setval('leat.outbox_id_seq', (10 ^ $1::integer)::bigint)`, n)
			a.publish(channels[n/2%2], strconv.Itoa(n))
		}
		f.drain()
		require.Equal(t, numbers(1, 12, 1), a.stored(all))
		require.Len(t, f.requests, 1)
	})

	for _, named := range []bool{true, false} {
		run(fmt.Sprint("the others keep their order while a refusal is narrowed down, whose part is named: ", named), func(t *testing.T, a *app) {
			all, bad, f := a.stream("all"), a.channel("missing"), a.forwarder()
			if !named {
				f.forbidden = bad
			}
			x, y := a.into(all, "x", fanout), a.into(all, "y", fanout)
			a.alternate(11, y, x)
			a.alternate(30, bad, x, y)
			f.drain()
			want := numbers(1, 11, 1)
			for n := 2; n <= 30; n += 3 {
				want += fmt.Sprint(" ", n, " ", n+1)
			}
			require.Equal(t, want, a.stored(all))
			status := a.status()
			require.Len(t, status.Refused, 1)
			require.Equal(t, []int64{12, 10}, []int64{status.Refused[0].Row, status.Waiting})
		})
	}
}

// BenchmarkAlternation reports how many times longer a backlog takes if its rows alternate between two channels.
func BenchmarkAlternation(b *testing.B) {
	const rows = 20_000
	url, db := serve(b), dbtest.NewEmpty(b)
	drain := func(channels func(a *app) []string) time.Duration {
		a := newApp(b, db, url)
		a.alternate(rows, channels(a)...)
		f := a.forwarder()
		defer f.crash()
		began := time.Now()
		f.drain()
		return time.Since(began)
	}
	var one, apart, linked, meeting time.Duration
	for b.Loop() {
		one += drain(func(a *app) []string { return []string{a.stream("a")} })
		apart += drain(func(a *app) []string { return []string{a.stream("a"), a.stream("b")} })
		linked += drain(func(a *app) []string { return []string{a.into(a.stream("all"), "a", fanout)} })
		meeting += drain(func(a *app) []string {
			all := a.stream("all")
			return []string{a.into(all, "a", fanout), a.into(all, "b", fanout)}
		})
	}
	b.ReportMetric(float64(apart)/float64(one), "apart/one")
	b.ReportMetric(float64(meeting)/float64(linked), "meeting/one")
	b.ReportMetric(float64(rows*b.N)/meeting.Seconds(), "meeting-rows/s")
}
