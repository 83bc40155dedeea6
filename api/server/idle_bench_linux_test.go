package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// BenchmarkIdle measures the share of a core that a broker and PostgreSQL use while nothing happens. 1,000 queues
// each have a connected consumer, and 100 streams each have a group with eight partitions. The clients run in the
// broker's process, and count as its CPU time. Run it with -benchtime 60x, which covers the tasks of a whole minute.
// The start-up is not measured.
func BenchmarkIdle(b *testing.B) {
	const queues, groups, partitions = 1000, 100, 8
	pool := dbtest.New(b)
	_, err := pool.Exec(b.Context(), fmt.Sprintf(`
		select leat_core.declare_channel('q' || n, 'queue', 'standard', '{}', 'test') from generate_series(0, %d - 1) n;
		select leat_core.declare_channel('s' || n, 'stream', 'stream', '{"retention_age": "168:00:00"}', 'test') from generate_series(0, %[2]d - 1) n;
		select leat.publish('s' || n, 'x') from generate_series(0, %[2]d - 1) n;
		analyze`, queues, groups))
	require.NoError(b, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	ctx, stop := context.WithCancel(b.Context())
	var parts sync.WaitGroup
	defer parts.Wait()
	defer stop()
	parts.Go(func() {
		config := Config{DatabaseURL: dbtest.URL(pool), Listener: listener, Logger: slog.New(slog.DiscardHandler), Retention: 2160 * time.Hour}
		assert.NoError(b, Run(ctx, config))
	})
	c, err := client.New("http://"+listener.Addr().String(), client.Options{})
	require.NoError(b, err)
	for n := range queues {
		parts.Go(func() {
			_ = c.Consume(ctx, fmt.Sprint("q", n), client.ConsumeConfig{}, func(context.Context, api.Delivery) error { return nil })
		})
	}
	for n := range groups {
		parts.Go(func() {
			config := client.SubscribeConfig{Point: "p", Partitions: partitions}
			_ = c.Subscribe(ctx, fmt.Sprint("s", n), config, func(context.Context, client.Message) error { return nil })
		})
	}
	connected := func() (all bool) {
		return pool.QueryRow(ctx, `select (select count(*) from leat.point_cursors where leased_until = 'infinity') = $1
			and (select sum(consumers) from leat.queue_uses) = $2`, groups*partitions, queues).Scan(&all) == nil && all
	}
	require.Eventually(b, connected, 3*time.Minute, time.Second)
	<-time.After(30 * time.Second) // warm-up: let new sessions plan their statements, and autovacuum visit the new rows

	began, broker := time.Now(), ownCPU(b)
	before, wal := serverUse(b, pool)
	for b.Loop() {
		<-time.After(time.Second)
	}
	took, broker := time.Since(began).Seconds(), ownCPU(b)-broker
	after, walAfter := serverUse(b, pool)
	var postgres time.Duration
	for pid, cpu := range after {
		postgres += cpu - before[pid]
	}
	require.True(b, connected())
	b.ReportMetric(100*broker.Seconds()/took, "broker-%core")
	b.ReportMetric(100*postgres.Seconds()/took, "postgres-%core")
	b.ReportMetric(float64(walAfter-wal)/took, "WAL-B/s")
}

func ownCPU(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// serverUse returns the CPU time of each process of a local PostgreSQL, and the end of its WAL.
func serverUse(b *testing.B, pool *pgxpool.Pool) (cpu map[int]time.Duration, wal int64) {
	b.Helper()
	var pids []int
	require.NoError(b, pool.QueryRow(b.Context(), `select array_agg(pid), (pg_current_wal_insert_lsn() - '0/0')::bigint from pg_stat_activity`).Scan(&pids, &wal))
	cpu = map[int]time.Duration{}
	for _, pid := range pids {
		if stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid)); err == nil { // the process may have exited
			nanoseconds, err := strconv.ParseInt(strings.Fields(string(stat))[0], 10, 64)
			require.NoError(b, err)
			cpu[pid] = time.Duration(nanoseconds)
		}
	}
	require.NotEmpty(b, cpu, "PostgreSQL has to run on this machine")
	return cpu, wal
}
