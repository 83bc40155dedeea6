package projections

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/supervise"
	"leat/projections/async"
)

// defaultRebuildWait is how long a rebuild waits for open transactions that use the views.
const defaultRebuildWait = 5 * time.Second

// Views maintains the queue views of one database, and rebuilds them from the log if they are lost.
type Views struct {
	pool                *pgxpool.Pool
	logger              *slog.Logger
	recountProgress     recountProgress
	lastIdleSnapshotLag atomic.Pointer[snapshotLag] // the state at which Snapshot last found nothing to do
}

// New makes Views for the pool's database. The pool may go through a transaction pooler.
func New(pool *pgxpool.Pool, logger *slog.Logger) *Views {
	return &Views{pool: pool, logger: logger}
}

// Difference is a message or circuit whose view differs from the log. If MessageID is 0, it is a stream, a replication
// point or a catalog row instead. Log or View is nil if that side lacks the object. For a difference in a view
// snapshot, their JSON field "snapshot" has the snapshot's position.
type Difference struct {
	MessageID domain.MessageID
	ChannelID domain.ChannelID
	Log       json.RawMessage
	View      json.RawMessage
}

const viewsIntactSQL = `-- projections.viewsIntact
select exists (select from leat.views_alive)`

// Alive reports whether the views are complete. During a rebuild they are not.
func (v *Views) Alive(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second) // the connection may hang without an error
	defer cancel()
	var alive bool
	err := v.pool.QueryRow(ctx, viewsIntactSQL).Scan(&alive)
	return alive, err
}

const verifySQL = `-- projections.verify
select message_id, channel_id, log, view
from leat_core.verify_views($1)
union all
select * from leat_core.verify_catalog() where not $1
union all
select * from leat_core.verify_dedup() where not $1
union all
select * from leat_core.verify_lasting()
union all
select * from leat_core.verify_lanes()
union all
select 0, 0, null, jsonb_build_object('move', f.fault || ': ' || f.fix) from leat_core.move_faults() f
order by message_id
limit $2`

// Verify compares every read model with the log, and returns at most limit differences. With
// fromCheckpoint it compares only the queues, and reads the log from the last checkpoint on.
func (v *Views) Verify(ctx context.Context, fromCheckpoint bool, limit int) ([]Difference, error) {
	reportStep(ctx, "comparing the queues with the log")
	rows, err := v.pool.Query(ctx, verifySQL, fromCheckpoint, limit)
	if err != nil {
		return nil, fmt.Errorf("verify queue views: %w", err)
	}
	differences, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Difference])
	if err != nil {
		return nil, fmt.Errorf("verify queue views: %w", err)
	}
	if fromCheckpoint || len(differences) == limit {
		return differences, nil
	}
	reportStep(ctx, "comparing the view snapshots with the log")
	snapshots, err := v.verifySnapshots(ctx, limit-len(differences))
	if differences = append(differences, snapshots...); err != nil || len(differences) == limit {
		return differences, err
	}
	reportStep(ctx, "comparing the statistics with the log")
	counts, err := async.Verify(ctx, v.pool, limit)
	for _, d := range counts[:min(len(counts), limit-len(differences))] {
		differences = append(differences, Difference{ChannelID: d.Channel, Log: d.Log, View: d.View})
	}
	if err != nil {
		return nil, err
	}
	reportStep(ctx, "comparing the key index with the log")
	spans, err := v.keyIndexMismatches(ctx, limit-len(differences))
	for _, s := range spans {
		differences = append(differences, Difference{Log: s.Log, View: s.View})
	}
	return differences, err
}

// reportStep reports a step whose progress is not known, because its statements cannot tell.
func reportStep(ctx context.Context, name string) { progress.Report(ctx, progress.Step{Name: name}) }

const (
	countStreamMismatchesSQL = `-- projections.countStreamMismatches
select count(*)
from leat_core.verify_streams()`
	// These locks block publishes to streams, and offset commits of replication points.
	lockStreamsSQL = `-- projections.lockStreams
lock table leat.points, leat.point_cursors, leat.streams, leat.stream_heads, leat.stream_keys, leat.epochs, leat.republishes in share row exclusive mode`
	clearStreamsSQL = `-- projections.clearStreams
with points as (
    delete from leat.points
), heads as (
    delete from leat.stream_heads
), streams as (
    delete from leat.streams
), epochs as (
    delete from leat.epochs
)
delete from leat.republishes r
where r.id >= coalesce((select b.first_position from leat.log_begin b), 1)`
	restoreStreamsSQL = `-- projections.restoreStreams
with folded as materialized (
    select f.* from leat_core.fold_streams(true) f
), streams as (
    insert into leat.streams (channel_id, first_offset, first_bytes)
    select f.channel_id, f.first_offset, f.first_bytes from folded f
), epochs as (
    insert into leat.epochs (channel_id, epoch, began)
    select f.channel_id, k.key::bigint, k.value::bigint from folded f cross join lateral jsonb_each_text(f.epochs) k
)
insert into leat.stream_heads (channel_id, next_offset, bytes, closed)
select f.channel_id, f.next_offset, f.bytes, f.closed from folded f`
	restorePointsSQL = `-- projections.restorePoints
with folded as materialized (
    select f.* from leat_core.fold_points() f
), points as (
    insert into leat.points (channel_id, name, partitions, created_at, generation, paused, failures, match, single_active, floats_at)
    select f.channel_id, f.name, f.partitions, f.created_at, f.generation, f.paused, f.failures, f.match, f.single_active, f.floats_at
    from folded f
    where f.partition = 0
)
insert into leat.point_cursors (channel_id, name, partition, next_offset, committed_at)
select f.channel_id, f.name, f.partition, f.next_offset, f.committed_at from folded f`
	restoreRepublishesSQL = `-- projections.restoreRepublishes
insert into leat.republishes
select r.*
from leat_core.verify_streams() v
cross join lateral jsonb_populate_record(null::leat.republishes, v.log) r
where v.log ? 'target_id'`
	restoreKeysSQL = `-- projections.restoreKeys
select leat_core.rebuild_keys()`
	restoreDedupSQL = `-- projections.restoreDedup
select leat_core.rebuild_lasting(), leat_core.rebuild_dedup()`
	checkCheckpointSQL = `-- projections.checkCheckpoint
select leat_core.drop_wrong_checkpoint()`
	markViewsLostSQL = `-- projections.markViewsLost
select leat_core.lose_views()`
	rebuildSQL = `-- projections.rebuild
select leat_core.rebuild_views()`
	countQueuedMessagesSQL = `-- projections.countQueuedMessages
select coalesce(sum(cardinality(r.ids)), 0)
from leat.queue_runs r`
)

// Rebuild empties the live views and fills them from the log. It returns the number of
// their messages. It restores the other read models where they differ from the log.
// Polls and settlements can fail with views_rebuilding meanwhile. If the process is killed,
// a broker finishes the rebuild (Keep).
//
// First, Rebuild waits for open transactions that have used the views, as
// eventstore.ExclusiveWithGate does. After wait, which is 5 seconds by default, the error names
// the session.
//
// Rebuild appends no event of its own. RebuildAs does.
func (v *Views) Rebuild(ctx context.Context, wait time.Duration) (int64, error) {
	return v.rebuild(ctx, wait, func(pgx.Tx) error { return nil })
}

// recordRebuildSQL appends nothing to a log that a restore is still loading, or whose release does not know the kind: leat rebuild
// can be pointed at any database.
const recordRebuildSQL = `-- projections.recordRebuild
select leat_core.append(k.kind, null, nullif($1, ''))
from unnest(enum_range(null::leat.event_kind)) k (kind)
where k.kind::text = 'views.rebuild_started' and not exists (select from leat.archive_restore)`

// RebuildAs is like Rebuild, and records the actor in a views.rebuild_started event. That commits with the emptying of
// the views, so an interrupted rebuild is recorded too, and a refused one is not.
func (v *Views) RebuildAs(ctx context.Context, wait time.Duration, actor string) (int64, error) {
	return v.rebuild(ctx, wait, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, recordRebuildSQL, actor)
		return err
	})
}

func (v *Views) rebuild(ctx context.Context, wait time.Duration, record func(pgx.Tx) error) (int64, error) {
	wait = cmp.Or(wait, defaultRebuildWait)
	reportStep(ctx, "checking the catalog and the checkpoint")
	if err := v.repairCatalog(ctx, wait); err != nil {
		return 0, fmt.Errorf("restore the catalog: %w", err)
	}
	alive, err := v.Alive(ctx)
	if err != nil {
		return 0, fmt.Errorf("look at queue views: %w", err)
	}
	if alive {
		if _, err := v.pool.Exec(ctx, checkCheckpointSQL); err != nil {
			return 0, fmt.Errorf("verify the checkpoint: %w", err)
		}
		if err := v.markLost(ctx, wait, record); err != nil {
			return 0, fmt.Errorf("give up queue views: %w", err)
		}
	} else if err := pgx.BeginFunc(ctx, v.pool, record); err != nil {
		return 0, fmt.Errorf("record the rebuild: %w", err)
	}
	reportStep(ctx, "rebuilding the queues")
	messages, err := v.refillLostViews(ctx)
	if err != nil {
		return 0, err
	}
	reportStep(ctx, "checking the streams and the dedup IDs")
	if err := v.repairStreams(ctx, wait); err != nil {
		return 0, fmt.Errorf("restore streams: %w", err)
	}
	if _, err := v.pool.Exec(ctx, restoreDedupSQL); err != nil {
		return 0, fmt.Errorf("restore dedup ids: %w", err)
	}
	reportStep(ctx, "checking the view snapshots")
	if err := v.repairSnapshots(ctx); err != nil {
		return 0, fmt.Errorf("repair view snapshots: %w", err)
	}
	reportStep(ctx, "checking the key index and the statistics")
	if err := v.repairKeyIndex(ctx); err != nil {
		return 0, err
	}
	return messages, async.Repair(ctx, v.pool)
}

// streamTables are the tables that repairStreams writes.
var streamTables = []string{"leat.points", "leat.point_cursors", "leat.streams", "leat.stream_heads", "leat.stream_keys", "leat.epochs", "leat.republishes"}

// repairStreams repairs the stream tables where they differ from the log. It checks first, so that it waits for open
// transactions only if a repair is needed.
func (v *Views) repairStreams(ctx context.Context, wait time.Duration) error {
	var wrong int64
	if err := v.pool.QueryRow(ctx, countStreamMismatchesSQL).Scan(&wrong); err != nil || wrong == 0 {
		return err
	}
	return eventstore.Exclusive(ctx, v.pool, wait, streamTables, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, lockStreamsSQL); err != nil {
			return err
		}
		if err := tx.QueryRow(ctx, countStreamMismatchesSQL).Scan(&wrong); err != nil || wrong == 0 {
			return err
		}
		v.logger.Warn("streams, replication points or republishes differ from the log, and are restored", "differences", wrong)
		for _, sql := range []string{clearStreamsSQL, restoreStreamsSQL, restoreKeysSQL, restorePointsSQL, restoreRepublishesSQL} {
			if _, err := tx.Exec(ctx, sql); err != nil {
				return err
			}
		}
		return nil
	})
}

// viewTables are the tables that a rebuild empties. Publishes, polls and acks lock the first one before the others.
var viewTables = []string{"leat.views_alive", "leat.queue_runs", "leat.lanes", "leat.queue_sizes"}

func (v *Views) markLost(ctx context.Context, wait time.Duration, record func(pgx.Tx) error) error {
	return eventstore.ExclusiveWithGate(ctx, v.pool, wait, viewTables, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, markViewsLostSQL); err != nil {
			return err
		}
		return record(tx)
	})
}

// refillLostViews refills lost views, and returns how many messages they hold. Only one broker does this at a time. If the
// views are complete by then, it only counts.
func (v *Views) refillLostViews(ctx context.Context) (int64, error) {
	var messages int64
	err := pgx.BeginFunc(ctx, v.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "select pg_advisory_xact_lock(leat_core.lock_class('views'), 1)"); err != nil {
			return err
		}
		var alive bool
		if err := tx.QueryRow(ctx, viewsIntactSQL).Scan(&alive); err != nil {
			return err
		}
		sql := rebuildSQL
		if alive {
			sql = countQueuedMessagesSQL
		}
		return tx.QueryRow(ctx, sql).Scan(&messages)
	})
	if err != nil {
		return 0, fmt.Errorf("rebuild queue views: %w", err)
	}
	return messages, nil
}

const takeCheckpointSQL = `-- projections.checkpoint
select leat_core.checkpoint()`

// Checkpoint copies the views, so that a rebuild can start from the copy. It returns the copy's position, or nil if the
// log has not grown enough.
func (v *Views) Checkpoint(ctx context.Context) (*domain.Position, error) {
	var position *domain.Position
	if err := v.pool.QueryRow(ctx, takeCheckpointSQL).Scan(&position); err != nil {
		return nil, fmt.Errorf("checkpoint queue views: %w", err)
	}
	return position, nil
}

// The condition of the task that calls Keep.
var _ = supervise.DeclareWork("views", `not exists (select from leat.views_alive)`)

// Keep rebuilds the views if they are lost: a rebuild was interrupted, or PostgreSQL crashed before the upgrade from
// a release with unlogged views. Call it every second.
func (v *Views) Keep(ctx context.Context) error {
	alive, err := v.Alive(ctx)
	if err != nil || alive {
		return err
	}
	began := time.Now()
	v.logger.Warn("queue views are lost, rebuilding them from the log")
	messages, err := v.refillLostViews(ctx)
	if err != nil {
		return err
	}
	v.logger.Info("queue views rebuilt", "messages", messages, "took", time.Since(began).Round(time.Millisecond))
	return nil
}

const (
	// catalogNeedsRebuildSQL reports whether the catalog needs a rebuild, and lists its tables. One without channels always
	// does, because it may have been recreated, and its sequences must then be restored.
	catalogNeedsRebuildSQL = `-- projections.catalogNeedsRebuild
select not exists (select from leat.channels) or exists (select from leat_core.verify_catalog()),
       array(select 'leat.' || t.name from leat_core.catalog_tables() t)`
	rebuildCatalogSQL = `-- projections.rebuildCatalog
select leat_core.rebuild_catalog()`
)

// repairCatalog rebuilds the catalog tables if they are empty or differ from the log. Only then does it wait for open
// transactions.
func (v *Views) repairCatalog(ctx context.Context, wait time.Duration) error {
	var (
		wrong  bool
		tables []string
		rows   int64
	)
	if err := v.pool.QueryRow(ctx, catalogNeedsRebuildSQL).Scan(&wrong, &tables); err != nil || !wrong {
		return err
	}
	err := eventstore.Exclusive(ctx, v.pool, wait, tables, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, rebuildCatalogSQL).Scan(&rows)
	})
	if err == nil && rows > 0 {
		v.logger.Warn("the catalog differed from the log, and was restored", "rows", rows)
	}
	return err
}
