package server

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"leat/api"
)

// busyProbeWait is how long a readiness check waits for its probe on a busy pool, before another statement may stand in for it.
const busyProbeWait = 250 * time.Millisecond

// databaseCheck checks the database and the queue views. Concurrent checks share one probe.
//
// The probe waits for a connection like any statement, and a long wait says nothing about the database. So any other statement
// that succeeds during the check proves the database too.
type databaseCheck struct {
	viewsIntact func(ctx context.Context) (bool, error)
	isPoolBusy  func() bool
	nextSuccess func() <-chan struct{}

	probes      singleflight.Group
	probeQueued atomic.Bool // the pool was busy before the last probe, and not only because of it
	viewsLost   atomic.Bool // the result of the last probe that succeeded
}

// Ready returns the checks of the database and of the views, within probeTimeout.
func (d *databaseCheck) Ready(ctx context.Context) []api.Check {
	success := d.nextSuccess()
	err := d.awaitEvidence(ctx, success)
	database := api.Check{Name: "database", OK: true}
	views := api.Check{Name: "views"}
	switch {
	case err == nil && d.viewsLost.Load():
		views.Detail = "being rebuilt from the log"
	case err == nil:
		views.OK = true
	case errors.Is(err, context.DeadlineExceeded) && isClosed(success):
		views.Detail = "no response in time; they may be locked by a rebuild"
	default:
		database = api.Check{Name: "database", Detail: err.Error()}
		views.Detail = "unknown while the database is unavailable"
	}
	return []api.Check{database, views}
}

// awaitEvidence waits until a probe has ended or, if the probe gets no connection, until another statement has succeeded.
func (d *databaseCheck) awaitEvidence(ctx context.Context, success <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	ticker := time.NewTicker(busyProbeWait)
	defer ticker.Stop()
	var probe <-chan singleflight.Result
	failure := context.DeadlineExceeded
	for ctx.Err() == nil {
		if probe == nil {
			probe = d.startProbe(ctx)
		}
		select {
		case result := <-probe:
			switch {
			case errors.Is(result.Err, context.DeadlineExceeded): // if an earlier check had started it, this one has time left
				probe = nil
			case refusesOnlyNewSessions(result.Err): // the pool cannot grow, but its sessions may work
				failure = result.Err
			default:
				return result.Err
			}
		case <-ticker.C:
		case <-ctx.Done():
		}
		waitsForConnection := d.probeQueued.Load() && d.isPoolBusy()
		if isClosed(success) && (waitsForConnection || refusesOnlyNewSessions(failure)) {
			return nil
		}
	}
	return failure
}

// startProbe starts a probe, or joins the running one. It goes on when its check has ended, for the sake of the next.
func (d *databaseCheck) startProbe(ctx context.Context) <-chan singleflight.Result {
	return d.probes.DoChan("", func() (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
		defer cancel()
		d.probeQueued.Store(d.isPoolBusy())
		intact, err := d.viewsIntact(ctx)
		if err == nil {
			d.viewsLost.Store(!intact)
		}
		return intact, err
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
