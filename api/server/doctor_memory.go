package server

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
)

// Estimates of a PostgreSQL session's memory: a fixed amount that includes Leat's cached query plans, plus cached
// metadata for each log partition that it has opened.
const (
	memoryPerSession      = 16 << 20
	memoryPerLogPartition = 64 << 10
)

// memoryUse is the input of the memory check. A limit of 0 means unknown.
type memoryUse struct {
	heap, heapLimit                   int64  // this broker's heap size and memory limit
	sharedBuffers, postgresHostMemory int64  // PostgreSQL's shared_buffers, and the memory of its machine
	maxSessions, logPartitions        int64  // maximum sessions of all brokers, and the number of log partitions
	halveBuffers                      string // advice on how to halve shared_buffers
}

const memorySQL = `-- server.memory
select pg_size_bytes(current_setting('shared_buffers')),
       least($1 * greatest((select count(*) from leat.brokers b where b.until > clock_timestamp()), 1), current_setting('max_connections')::integer),
       (select count(*) from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass),
       leat_core.setting_advice('shared_buffers', quote_literal(pg_size_bytes(current_setting('shared_buffers')) / 2048 || 'kB'))`

// serverMemorySQL reads the memory size of PostgreSQL's machine or container from /proc and /sys, since SQL offers no
// other way to get it. It works for a superuser, on Linux.
const serverMemorySQL = `-- server.serverMemory
select coalesce(pg_read_file('/proc/meminfo', 0, 100, true), ''), coalesce(pg_read_file('/sys/fs/cgroup/memory.max', 0, 100, true), '')`

const mayReadFilesSQL = `-- server.mayReadFiles
select has_function_privilege('pg_read_file(text, bigint, bigint, boolean)', 'execute') and pg_has_role('pg_read_server_files', 'usage')`

var memTotalPattern = regexp.MustCompile(`MemTotal:\s+(\d+) kB`)

// checkMemory warns before the broker or PostgreSQL runs out of memory.
func (d *doctor) checkMemory(ctx context.Context) {
	var (
		use             memoryUse
		may             bool
		machine, cgroup string
	)
	err := d.pool.QueryRow(ctx, memorySQL, int64(d.pool.Config().MaxConns)).Scan(&use.sharedBuffers, &use.maxSessions, &use.logPartitions, &use.halveBuffers)
	if err != nil {
		d.fail("memory", "", "%v", err)
		return
	}
	if d.pool.QueryRow(ctx, mayReadFilesSQL).Scan(&may) == nil && may && d.pool.QueryRow(ctx, serverMemorySQL).Scan(&machine, &cgroup) == nil {
		use.postgresHostMemory = serverMemory(machine, cgroup)
	}
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 && len(d.tasks.List()) > 0 { // only in a broker, not in a standalone leat doctor
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(live)
		use.heap = int64(live[0].Value.Uint64())
		use.heapLimit = limit
	}
	d.reportMemoryUse(use)
}

// serverMemory returns the lower limit of /proc/meminfo and a cgroup's memory.max, or 0.
func serverMemory(meminfo, cgroup string) (limit int64) {
	if match := memTotalPattern.FindStringSubmatch(meminfo); match != nil {
		limit, _ = strconv.ParseInt(match[1], 10, 64)
		limit <<= 10
	}
	if capped, err := strconv.ParseInt(strings.TrimSpace(cgroup), 10, 64); err == nil && (limit == 0 || capped < limit) {
		return capped
	}
	return limit
}

func (d *doctor) reportMemoryUse(use memoryUse) {
	need := use.sharedBuffers + use.maxSessions*(memoryPerSession+use.logPartitions*memoryPerLogPartition)
	needs := fmt.Sprintf("PostgreSQL needs about %d MiB for shared_buffers, %d sessions and %d partitions", need>>20, use.maxSessions, use.logPartitions)
	checks := len(d.checks)
	if use.heapLimit > 0 && use.heap > use.heapLimit/5*4 {
		d.fail("memory", "", "the broker holds %d MiB of its limit of %d MiB: it slows down, and may be killed. "+
			"Raise its memory limit or GOMEMLIMIT, or lower --input-budget", use.heap>>20, use.heapLimit>>20)
	}
	if use.postgresHostMemory > 0 && need > use.postgresHostMemory/5*4 {
		if use.sharedBuffers <= use.postgresHostMemory/4 { // the usual share, so the sessions are the cause
			use.halveBuffers = ""
		}
		d.fail("memory", use.halveBuffers, "%s, and has %d MiB: when it runs out, statements fail or the server restarts. "+
			"Add memory, lower pool_max_conns in the database URL, or lower shared_buffers", needs, use.postgresHostMemory>>20)
	}
	switch {
	case len(d.checks) > checks:
	case use.postgresHostMemory > 0:
		d.pass("memory", "%s, and has %d MiB", needs, use.postgresHostMemory>>20)
	default:
		d.pass("memory", "%s; this role cannot see how much it has", needs)
	}
}
