package server

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/replication"
)

// Timing of readiness checks.
const (
	probeTimeout      = 2 * time.Second // timeout of the database probe
	probeDiskInterval = 5 * time.Second // minimum interval between disk probes, each of which writes a megabyte
)

// readinessChecker checks everything that the broker needs.
type readinessChecker struct {
	database     *databaseCheck
	disk         *cachedDiskCheck
	tail         *replication.Tail
	tailRequired bool         // readiness fails unless the stream tail (change feed) reads the WAL
	postgresErr  func() error // for the private PostgreSQL: why it is down; nil for another server
}

// Ready checks the database, the queue views and the disk. If a setting requires it, it also checks that the tail (the
// feed of new stream messages) reads the WAL.
func (r readinessChecker) Ready(ctx context.Context) []api.Check {
	checks := r.database.Ready(ctx)
	if r.database.isPoolBusy() {
		checks = append(checks, r.disk.lastResult())
	} else {
		checks = append(checks, r.disk.Ready(ctx))
	}
	if r.postgresErr != nil && !checks[0].OK {
		if err := r.postgresErr(); err != nil {
			checks[0].Detail = err.Error() // report the root cause, such as a full disk, instead of the connection error
		}
	}
	if r.tailRequired {
		state := r.tail.State()
		checks = append(checks, api.Check{Name: "tail", OK: state.Mode == replication.ModeWAL, Detail: state.Reason})
	}
	return checks
}

// cachedDiskCheck checks the disk of the database. Checks that come soon after each other share
// one result.
type cachedDiskCheck struct {
	check     func(ctx context.Context) error
	readUsage func(ctx context.Context) (api.Disk, error) // nil if the broker cannot see the disk

	mu     sync.Mutex
	lastAt time.Time
	last   atomic.Pointer[api.Check] // can be read while a check is running
}

// lastResult returns the result of the last check, however old it is.
func (d *cachedDiskCheck) lastResult() api.Check {
	if last := d.last.Load(); last != nil {
		return *last
	}
	return api.Check{Name: "disk", OK: true, Detail: "not checked yet, because all connections are busy"}
}

// Ready fails only if the disk is full. The check of the database reports all other errors.
func (d *cachedDiskCheck) Ready(ctx context.Context) api.Check {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.lastAt.IsZero() && time.Since(d.lastAt) < probeDiskInterval {
		return d.lastResult()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
	defer cancel()
	err := d.check(ctx)
	result := api.Check{Name: "disk", OK: true}
	d.lastAt = time.Now()
	if full, ok := errors.AsType[*domain.Error](err); ok && full.Code == domain.DiskFull {
		result = api.Check{Name: "disk", Detail: full.Message}
	} else if err != nil {
		result.Detail = "unknown: " + err.Error()
	} else if d.readUsage != nil {
		// A nearly full disk must not fail readiness, which would cut off consumers too.
		if state, err := d.readUsage(ctx); err == nil {
			result.Detail = state.String()
		}
	}
	d.last.Store(&result)
	return result
}
