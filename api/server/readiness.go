package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/projections"
	"leat/replication"
)

// Timing of readiness checks.
const (
	probeTimeout      = 2 * time.Second // timeout of the database probe
	probeDiskInterval = 5 * time.Second // minimum interval between disk probes, each of which writes a megabyte
)

// readinessChecker checks everything that the broker needs.
type readinessChecker struct {
	views        *projections.Views
	disk         *cachedDiskCheck
	tail         *replication.Tail
	tailRequired bool         // readiness fails unless the stream tail (change feed) reads the WAL
	postgresErr  func() error // for the private PostgreSQL: why it is down; nil for another server
}

// Ready checks the database, the queue views and the disk. If a setting requires it, it also checks that the tail (the
// feed of new stream messages) reads the WAL.
func (r readinessChecker) Ready(ctx context.Context) []api.Check {
	checks := append(checkViewsReady(ctx, r.views), r.disk.Ready(ctx))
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
	last   api.Check
	lastAt time.Time
}

// Ready fails only if the disk is full. The check of the database reports all other errors.
func (d *cachedDiskCheck) Ready(ctx context.Context) api.Check {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.lastAt.IsZero() && time.Since(d.lastAt) < probeDiskInterval {
		return d.last
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
	defer cancel()
	err := d.check(ctx)
	d.last = api.Check{Name: "disk", OK: true}
	d.lastAt = time.Now()
	if full, ok := errors.AsType[*eventstore.Error](err); ok && full.Code == eventstore.DiskFull {
		d.last = api.Check{Name: "disk", Detail: full.Message}
	} else if err != nil {
		d.last.Detail = "unknown: " + err.Error()
	} else if d.readUsage != nil {
		// A nearly full disk must not fail readiness, which would cut off consumers too.
		if state, err := d.readUsage(ctx); err == nil {
			d.last.Detail = state.String()
		}
	}
	return d.last
}

// checkViewsReady checks the database and the queue views.
func checkViewsReady(ctx context.Context, v *projections.Views) []api.Check {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	alive, err := v.Alive(ctx)
	database := api.Check{Name: "database", OK: err == nil}
	views := api.Check{Name: "views", OK: alive}
	switch {
	case err != nil:
		database.Detail = err.Error()
		views.Detail = "unknown while the database is unavailable"
	case !alive:
		views.Detail = "being rebuilt from the log"
	}
	return []api.Check{database, views}
}
