package commands_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// BenchmarkCauses measures the cost of CausedBy. It publishes, delivers and acks three kinds of messages in turn:
// without a cause, with one, and with one that needs a permission check. It reports their latency relative to the first
// kind.
func BenchmarkCauses(b *testing.B) {
	for _, batch := range []int{1, 100} {
		b.Run(fmt.Sprint("batch=", batch), func(b *testing.B) {
			x := newBench(b)
			x.declare("in", spec.Standard, commands.PolicyPatch{})
			x.declare("q", spec.Standard, commands.PolicyPatch{})
			plain, caused := benchMessages(batch, 1), benchMessages(batch, 1)
			for i, id := range x.broker.publish("in", plain...) {
				caused[i].CausedBy = []domain.MessageID{id}
			}
			requests := []commands.PublishRequest{
				{Channel: "q", Messages: plain},
				{Channel: "q", Messages: caused},
				{Channel: "q", Messages: caused, AllowCause: func(string) error { return nil }},
			}
			var publishes, cycles [3][]time.Duration
			for b.Loop() {
				for _, i := range rand.Perm(len(requests)) {
					start := time.Now()
					_, err := x.Publish(ctx, requests[i])
					publishes[i] = append(publishes[i], time.Since(start))
					require.NoError(b, err)
					x.ack("q", x.poll(commands.PollRequest{Queue: "q", Max: batch})...)
					cycles[i] = append(cycles[i], time.Since(start))
				}
			}
			for name, times := range map[string][3][]time.Duration{"publish": publishes, "cycle": cycles} {
				b.ReportMetric(lowDecile(times[1])/lowDecile(times[0]), "caused-"+name)
				b.ReportMetric(lowDecile(times[2])/lowDecile(times[0]), "checked-"+name)
				b.ReportMetric(lowDecile(times[0])/1000, "plain-"+name+"-us")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// lowDecile returns the 10th percentile of the times, which other load on the machine hardly affects.
func lowDecile(times []time.Duration) float64 {
	return float64(slices.Sorted(slices.Values(times))[len(times)/10])
}
