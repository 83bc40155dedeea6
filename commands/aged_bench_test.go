package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// BenchmarkAgedLog publishes, polls and acks on a new database and on one with 1,000 partitions, in alternating turns.
// It reports the throughput and the server's CPU time of the old database as ratios to those of the new one.
func BenchmarkAgedLog(b *testing.B) {
	const workers, cycles = 8, 40
	servers := []*bench{newBench(b), newBench(b)}
	dbtest.Age(b, servers[1].pool, 1000)
	for _, x := range servers {
		_, err := x.pool.Exec(ctx, `vacuum analyze`) // do the work of autovacuum now, so that it does not run during the benchmark
		require.NoError(b, err)
	}
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		for _, x := range servers {
			x.declare(mode, mode, commands.PolicyPatch{})
		}
		for _, batch := range []int{1, 100} {
			b.Run(fmt.Sprintf("%s/batch=%d", mode, batch), func(b *testing.B) {
				turn := func(x *bench) (took, cpu time.Duration) {
					start := x.costs(b)
					each(workers, cycles, func(worker int) { x.cycle(mode, worker, batch) })
					end := x.costs(b)
					return end.at.Sub(start.at), end.cpu - start.cpu
				}
				for range 5 { // warm up the sessions' plan caches
					turn(servers[0])
					turn(servers[1])
				}
				var took, cpu [2]time.Duration
				for b.Loop() {
					for i, x := range servers {
						t, c := turn(x)
						took[i], cpu[i] = took[i]+t, cpu[i]+c
					}
				}
				b.ReportMetric(took[0].Seconds()/took[1].Seconds(), "throughput-ratio")
				b.ReportMetric(cpu[1].Seconds()/cpu[0].Seconds(), "CPU-ratio")
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}
