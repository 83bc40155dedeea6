package cli

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// By default, the garbage collector lets the heap grow to twice its live size. That would double the manifest of an old archive
// and the caches of its reader, which never become garbage.
const (
	heapTargetBytes = 360 << 20 // with the rest of the process, below 0.5 GB
	minGCPercent    = 20        // unlike a memory limit, this bounds the collector's work if the live heap is larger than the target
	maxGCPercent    = 100
)

// gcPercent returns the value of GOGC that lets a live heap grow to the target.
func gcPercent(live uint64) int {
	return int(min(max(100*heapTargetBytes/max(live, 1), 100+minGCPercent), 100+maxGCPercent)) - 100
}

// paceCollector adjusts the garbage collector after each of its cycles until ctx ends, unless the environment configures it.
func paceCollector(ctx context.Context) {
	if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	afterCycle := func(struct{}) {
		if ctx.Err() != nil {
			debug.SetGCPercent(maxGCPercent)
			return
		}
		now := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
		metrics.Read(now)
		if percent := gcPercent(now[0].Value.Uint64()); uint64(percent) != now[1].Value.Uint64() { // setting it stops the world
			debug.SetGCPercent(percent)
		}
		paceCollector(ctx)
	}
	runtime.AddCleanup(new(*byte), afterCycle, struct{}{}) // the next cycle frees the object
}
