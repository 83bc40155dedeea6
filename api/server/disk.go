package server

import (
	"context"
	"log/slog"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/supervise"
	"leat/projections"
)

const (
	diskCheckInterval = time.Second
	sizeCheckInterval = 5 * time.Second // less frequent: measuring the database size makes PostgreSQL stat every file
	// Bounds on the disk space that is kept free. The lower bound leaves room for a private PostgreSQL's WAL and for
	// growth between two checks. On a very small disk, a quarter of the disk is the lower bound instead.
	minDiskReserve = 1 << 30
	maxDiskReserve = 4 << 30
)

// diskMonitor monitors the free space of the database. While space is low, it makes all brokers and SQL callers reject
// publishes, which leaves room for acks and for PostgreSQL itself.
type diskMonitor struct {
	store            *eventstore.Store
	views            *projections.Views
	logger           *slog.Logger
	maxDatabaseBytes int64                                 // size limit of the database in bytes; 0: the whole disk
	reservePercent   int                                   // percentage of the space to keep free
	measureSpace     func() (total, free int64, err error) // measures the disk of a private PostgreSQL; nil for another server
	mayUnderstate    bool                                  // measureSpace may report too little, so only maxDatabaseBytes can refuse publishes

	lowOnSpace bool // space was low at the last check
	hasWarned  bool // space seemed low at the last check, but publishes went on
}

// isSpaceKnown reports whether the broker can tell how much space is left.
func (d *diskMonitor) isSpaceKnown() bool { return d.maxDatabaseBytes > 0 || d.measureSpace != nil }

// State returns the size of the log, and the space that is left.
func (d *diskMonitor) State(ctx context.Context) (state api.Disk, err error) {
	size, err := d.store.Size(ctx)
	if err != nil {
		return state, err
	}
	state = api.Disk{LogBytes: size.Bytes, LogBytesPerDay: size.PerDay}
	if state.Low, err = d.views.RefusesPublishes(ctx); err != nil {
		return state, err
	}
	if state.TotalBytes, state.FreeBytes, err = d.capacity(size.Database); err != nil {
		return state, err
	}
	if !d.mayUnderstate || d.maxDatabaseBytes > 0 {
		state.ReserveBytes = d.minFree(state.TotalBytes)
	}
	if state.TotalBytes > 0 && size.PerDay > 0 {
		days := float64(state.FreeBytes) / float64(size.PerDay)
		if days < 3650 {
			full := time.Now().UTC().Add(time.Duration(days * float64(24*time.Hour)))
			state.FullAt = &full
		}
	}
	return state, nil
}

// capacity returns the space for the database, and how much of it is free. used is the size of the
// database.
func (d *diskMonitor) capacity(used int64) (total, free int64, err error) {
	if d.measureSpace != nil {
		if total, free, err = d.measureSpace(); err != nil {
			return 0, 0, err
		}
	}
	if d.maxDatabaseBytes > 0 {
		left := max(d.maxDatabaseBytes-used, 0)
		if total > 0 {
			left = min(left, free) // other files may have filled the disk
		}
		return d.maxDatabaseBytes, left, nil
	}
	return total, free, nil
}

// minFree returns how much of the space must be free for publishes.
func (d *diskMonitor) minFree(total int64) int64 {
	reserve := min(total/100*int64(d.reservePercent), maxDiskReserve)
	if d.measureSpace != nil && d.maxDatabaseBytes == 0 {
		reserve = max(reserve, min(minDiskReserve, total/4))
	}
	return reserve
}

// checkInterval returns how often to check the disk.
func (d *diskMonitor) checkInterval() time.Duration {
	if d.measureSpace == nil || d.maxDatabaseBytes > 0 {
		return sizeCheckInterval
	}
	return diskCheckInterval
}

var clearBlockTask = supervise.DeclareWork("disk block", `exists (select from leat.views_alive v where v.low_until is not null)`)

// check blocks publishes on all brokers if space is low. The block expires after three check intervals unless it is
// renewed.
func (d *diskMonitor) check(ctx context.Context) error {
	span := 3 * d.checkInterval()
	var used int64
	if d.maxDatabaseBytes > 0 {
		var err error
		if used, err = d.store.DatabaseSize(ctx); err != nil {
			return err
		}
	}
	total, free, err := d.capacity(used)
	if err != nil {
		return err
	}
	seemsLow := free < d.minFree(total)
	low := seemsLow
	if d.mayUnderstate {
		low = d.maxDatabaseBytes > 0 && d.maxDatabaseBytes-used < d.minFree(total)
	}
	warn := seemsLow && !low
	if warn && !d.hasWarned {
		d.logger.Warn("the disk of the database is almost full: PostgreSQL stops if it runs out of space", "freeBytes", free, "totalBytes", total)
	}
	d.hasWarned = warn
	if !low {
		if !d.lowOnSpace && supervise.Idle(ctx, clearBlockTask) { // there is no block to clear
			return nil
		}
		span = 0
	}
	if err := d.views.RefusePublishes(ctx, span); err != nil {
		return err
	}
	switch {
	case low && !d.lowOnSpace:
		d.logger.Error("the disk of the database is almost full: publishes are refused until it has more room", "freeBytes", free, "neededBytes", d.minFree(total), "totalBytes", total)
	case d.lowOnSpace && !low:
		d.logger.Info("the disk of the database has room again: publishes go on", "freeBytes", free, "totalBytes", total)
	}
	d.lowOnSpace = low
	return nil
}
