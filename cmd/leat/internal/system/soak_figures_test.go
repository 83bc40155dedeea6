//go:build linux

package system

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// soakFigures describe one period of a soak. CPU and memory are those of the broker and PostgreSQL together.
type soakFigures struct {
	throughput float64 // messages per second
	p50, p99   time.Duration
	cpu        time.Duration // CPU time per message
	memory     float64       // MiB, on average
	disk       float64       // MiB of tables, indexes and WAL, on average
	filled     int64         // log partitions filled since the start
	partitions int64         // current number of log partitions
}

const soakHeader = "messages/s       p50       p99  CPU/message  memory MiB  disk MiB  partitions filled  in the log"

func (f soakFigures) String() string {
	return fmt.Sprintf("%10.1f %9v %9v %12v %11.0f %9.0f %18d %11d", f.throughput, f.p50.Round(10*time.Microsecond),
		f.p99.Round(10*time.Microsecond), f.cpu.Round(time.Microsecond), f.memory, f.disk, f.filled, f.partitions)
}

// requireLike fails if a figure is more than 20 % worse than it was.
func (f soakFigures) requireLike(t *testing.T, early soakFigures) {
	t.Helper()
	assert.GreaterOrEqual(t, f.throughput/early.throughput, 0.8, "throughput")
	assert.LessOrEqual(t, f.p99.Seconds()/early.p99.Seconds(), 1.2, "p99 latency")
	assert.LessOrEqual(t, f.cpu.Seconds()/early.cpu.Seconds(), 1.2, "CPU per message")
	assert.LessOrEqual(t, f.memory/early.memory, 1.2, "memory")
	assert.LessOrEqual(t, f.disk/early.disk, 1.2, "disk")
}

// measure samples the running soak test for one period, and returns the results.
func (s *soak) measure() (f soakFigures) {
	const mib = 1 << 20
	began, handled := time.Now(), s.done()
	cpu, _ := usage(s.T, s.postgres, s.broker)
	samples := int(max(s.period/(10*time.Second), 1))
	for i := range samples {
		pauseFor(s.Context(), time.Until(began.Add(s.period*time.Duration(i+1)/time.Duration(samples))))
		used, memory := usage(s.T, s.postgres, s.broker)
		disk := s.number(`select pg_database_size(current_database()) + (select sum(size)::bigint from pg_ls_waldir())`)
		f.cpu = used - cpu
		f.memory += float64(memory) / mib / float64(samples)
		f.disk += float64(disk) / mib / float64(samples)
	}
	s.mu.Lock()
	latencies := s.latencies
	s.latencies, handled = nil, s.handled-handled
	s.mu.Unlock()
	f.throughput = float64(handled) / time.Since(began).Seconds()
	if slices.Sort(latencies); len(latencies) > 0 {
		f.p50, f.p99 = latencies[len(latencies)/2], latencies[len(latencies)*99/100]
	}
	f.cpu /= time.Duration(max(handled, 1))
	f.filled = s.number(`select last_value / leat_core.partition_size() from leat.position_seq`)
	f.partitions = s.number(`select count(*) from pg_inherits where inhparent = 'leat.events'::regclass`)
	return f
}

// usage returns the CPU time and the memory of the broker, the postmaster and its children. Memory that they share
// counts once. See proc(5).
func usage(t *testing.T, postgres *pgserver.Server, broker *process) (cpu time.Duration, memory int64) {
	t.Helper()
	const tick = 10 * time.Millisecond
	postmaster := strconv.Itoa(postgres.PID())
	entries, err := os.ReadDir("/proc")
	require.NoError(t, err)
	for _, entry := range entries {
		pid := entry.Name()
		stat := wordsAfter("/proc/"+pid+"/stat", ") ")
		if len(stat) < 15 || (pid != postmaster && stat[1] != postmaster && pid != strconv.Itoa(broker.Cmd.Process.Pid)) {
			continue
		}
		for _, word := range stat[11:15] { // in user and kernel mode, also of children that have ended
			ticks, err := strconv.ParseInt(word, 10, 64)
			require.NoError(t, err)
			cpu += time.Duration(ticks) * tick
		}
		if pss := wordsAfter("/proc/"+pid+"/smaps_rollup", "\nPss:"); len(pss) > 0 {
			kib, err := strconv.ParseInt(pss[0], 10, 64)
			require.NoError(t, err)
			memory += kib << 10
		}
	}
	require.Positive(t, memory)
	return cpu, memory
}

// wordsAfter returns the words of a file after a marker, or none if the file is gone with its process.
func wordsAfter(file, marker string) []string {
	text, _ := os.ReadFile(file)
	_, rest, _ := strings.Cut(string(text), marker)
	return strings.Fields(rest)
}
