package projections

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

const (
	snapshotLagSQL = `-- projections.snapshotLag
select leat_core.settled_position(), (select coalesce(max(s.position), 0) from leat.snapshots s)`
	takeSnapshotSQL = `-- projections.takeSnapshot
select leat_core.take_snapshot() is not null`
)

// snapshotLag is the part of the log that has no snapshot yet.
type snapshotLag struct{ settled, lastSnapshot domain.Position }

// Snapshot takes the view snapshots that are due, from which point-in-time queries start. Each is a short transaction,
// and many brokers may share the work. It starts no new snapshot after the time limit; 0 means no limit. Call it every
// few seconds.
func (v *Views) Snapshot(ctx context.Context, limit time.Duration) error {
	var lag snapshotLag
	err := v.pool.QueryRow(ctx, snapshotLagSQL).Scan(&lag.settled, &lag.lastSnapshot)
	if idle := v.lastIdleSnapshotLag.Load(); idle != nil && *idle == lag { // nothing has changed, so do not reread the events since the last snapshot
		return nil
	}
	more := true
	for began := time.Now(); err == nil && more && (limit == 0 || time.Since(began) < limit); {
		err = v.pool.QueryRow(ctx, takeSnapshotSQL).Scan(&more)
	}
	if err != nil {
		return fmt.Errorf("take a view snapshot: %w", err)
	}
	if !more {
		v.lastIdleSnapshotLag.Store(&lag)
	}
	return nil
}

// The checkpoint is compared with the snapshots, so it can be judged only if they are right.
const verifySnapshotsSQL = `-- projections.verifySnapshots
with wrong as materialized (
    select 'snapshots' as name, d.* from leat_core.verify_snapshots() d limit $1
)
select d.message_id, d.channel_id, d.log || n.name, d.view || n.name
from (
    table wrong
    union all
    select 'checkpoints', d.* from leat_core.verify_checkpoint() d where not exists (table wrong)
) d, jsonb_build_object('table', d.name, 'snapshot', d.snapshot) n (name)
order by d.message_id
limit $1`

// verifySnapshots returns the differences of the oldest wrong snapshot, or else those of the checkpoint.
func (v *Views) verifySnapshots(ctx context.Context, limit int) (differences []Difference, err error) {
	err = v.withLogLocked(ctx, func(tx pgx.Tx) error {
		rows, err := tx.Query(ctx, verifySnapshotsSQL, limit)
		if err == nil {
			differences, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Difference])
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("verify view snapshots: %w", err)
	}
	return differences, nil
}

// withLogLocked calls run in a transaction that locks the log, so that retention cannot replace partitions while view
// snapshots are compared with it. An MVCC snapshot alone would not prevent that.
func (v *Views) withLogLocked(ctx context.Context, run func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, v.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "lock table only leat.events in access share mode"); err != nil {
			return err
		}
		return run(tx)
	})
}

const (
	firstInvalidSnapshotSQL = `-- projections.firstInvalidSnapshot
select d.snapshot from leat_core.verify_snapshots() d limit 1`
	dropSnapshotsSQL = `-- projections.dropSnapshots
select leat_core.drop_snapshots($1)`
	dropCheckpointSQL = `-- projections.dropCheckpoint
with wrong as (
    delete from leat.checkpoints c where c.position = (select d.snapshot from leat_core.verify_checkpoint() d limit 1) returning c.position
)
delete from leat.checkpoint_runs r where r.checkpoint = (table wrong)`
)

// repairSnapshots retakes the snapshots, starting at the oldest wrong one. If that does not help, it retakes all of
// them, which loses their record of messages that retention has dropped.
func (v *Views) repairSnapshots(ctx context.Context) error {
	for _, all := range []bool{false, true} {
		var first domain.Position
		err := v.withLogLocked(ctx, func(tx pgx.Tx) error { return tx.QueryRow(ctx, firstInvalidSnapshotSQL).Scan(&first) })
		if errors.Is(err, pgx.ErrNoRows) {
			break
		} else if err != nil {
			return err
		}
		v.logger.Warn("a view snapshot differs from the log, and is taken again", "position", first)
		if all {
			first = 0
		}
		if _, err := v.pool.Exec(ctx, dropSnapshotsSQL, first); err != nil {
			return err
		}
		v.lastIdleSnapshotLag.Store(nil)
		if err := v.Snapshot(ctx, 0); err != nil {
			return err
		}
	}
	return v.withLogLocked(ctx, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, dropCheckpointSQL)
		return err
	})
}
