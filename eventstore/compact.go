package eventstore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// errNoCompaction rolls back a compaction that has nothing to do, or that another session has outdated.
var errNoCompaction = errors.New("nothing to compact")

// compaction replaces expired partitions by their needed events, in one transaction.
type compaction struct {
	tx           pgx.Tx
	state        *logState
	previousDrop logDroppedData
	nextDrop     logDroppedData
	replacements []replacementPartition

	uncheckedRanges []string // multiranges of the positions whose archive files must be checked first

	segments              []expiredSegment  // Merkle segments that change
	neededResealPositions []domain.Position // log.resealed events that will be dropped, although kept events need them
	erasureRecords        []tree.Stored     // contents of the dropped log.resealed events, to be appended again
}

// replacementPartition describes a compacted partition to build: its position range and the events that it keeps. It is a row of
// leat_core.plan_compaction.
type replacementPartition struct {
	Low, High domain.Position
	Positions []int64 // positions of the events to keep, in order
	Forgotten *string
}

// keepsAnyInRange reports whether the compaction keeps any event between from and to.
func (r *replacementPartition) keepsAnyInRange(from, to domain.Position) bool {
	i, _ := slices.BinarySearch(r.Positions, int64(from))
	return i < len(r.Positions) && r.Positions[i] <= int64(to)
}

func (c *compaction) run(ctx context.Context, tx pgx.Tx) error {
	c.tx = tx
	for _, step := range []func(context.Context) error{c.lock, c.plan, c.requireArchiveChecks, c.planTree, c.verify, c.addKeptToTree, c.stagePartitions, c.pruneSegments, c.swapPartitions} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Takes the locks of a compaction. They block erasures, whose edits the copied events would miss. If the log has no
// hash chain yet ($1), they also block its first seal.
const lockCompactionSQL = `-- eventstore.lockCompaction
select case
    when not pg_catalog.pg_try_advisory_xact_lock(leat_core.lock_class('drop'), 1) then false
    when pg_catalog.pg_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1)::text = ''
        then not $1 or pg_catalog.pg_try_advisory_xact_lock(leat_core.lock_class('seal'), 1)
end`

const logUnchangedSQL = `-- eventstore.logUnchanged
select coalesce((select b.first_position from leat.log_begin b), 1) = $1 and exists (` + newestSealSQL + `) = $2`

func (c *compaction) lock(ctx context.Context) (err error) {
	var ours, same bool
	batch := &pgx.Batch{}
	batch.Queue(lockCompactionSQL, !c.state.hasHashChain).QueryRow(func(row pgx.Row) error { return row.Scan(&ours) })
	batch.Queue(logUnchangedSQL, c.state.Begin, c.state.hasHashChain).QueryRow(func(row pgx.Row) error { return row.Scan(&same) })
	if err := c.tx.SendBatch(ctx, batch).Close(); err != nil || !ours || !same {
		return cmp.Or(err, errNoCompaction)
	}
	c.previousDrop, err = readLogDroppedEvent(ctx, c.tx, nil)
	c.nextDrop.Digest = cmp.Or(c.nextDrop.Digest, new(c.previousDrop.chainStart().Digest))
	return err
}

const planCompactionSQL = `-- eventstore.planCompaction
select p.low, p.high, p.positions, p.forgotten from leat_core.plan_compaction($1) p`

func (c *compaction) plan(ctx context.Context) error {
	rows, err := c.tx.Query(ctx, planCompactionSQL, c.nextDrop.To)
	if err != nil {
		return err
	}
	if c.replacements, err = pgx.CollectRows(rows, pgx.RowToStructByPos[replacementPartition]); err != nil || len(c.replacements) == 0 {
		return cmp.Or(err, errNoCompaction)
	}
	c.nextDrop.Forgotten = c.replacements[0].Forgotten
	c.nextDrop.Kept = slices.DeleteFunc(slices.Clone(c.previousDrop.Kept), func(b domain.Block) bool { return c.replacesPartitionOf(b.To) })
	return nil
}

func (c *compaction) replacesPartitionOf(p domain.Position) bool {
	return slices.ContainsFunc(c.replacements, func(r replacementPartition) bool { return p >= r.Low && p < r.High })
}

func (c *compaction) keepsAnyInRange(from, to domain.Position) bool {
	return slices.ContainsFunc(c.replacements, func(r replacementPartition) bool { return r.keepsAnyInRange(from, to) }) ||
		slices.ContainsFunc(c.neededResealPositions, func(p domain.Position) bool { return p >= from && p <= to })
}

// verify checks the events to copy against their current digests, so that the new digests cannot hide tampering.
func (c *compaction) verify(ctx context.Context) error {
	if !c.state.hasHashChain {
		return nil
	}
	check := chainCheck{End: c.previousDrop.chainStart()}
	for _, block := range c.previousDrop.keptBlocks() {
		if c.keepsAnyInRange(block.from, block.To) {
			if _, err := check.verifyBlocks(ctx, c.tx, []sealedBlock{block}); err != nil {
				return err
			}
		}
	}
	for c.keepsAnyInRange(check.End.To+1, c.nextDrop.To) {
		check = chainCheck{Begin: check.End, End: check.End, Faults: check.Faults}
		if err := check.verifyUpTo(ctx, c.tx, nil, c.nextDrop.To); err != nil {
			return err
		}
		if check.End == check.Begin {
			check.addFault(domain.ChainFault{From: check.End.To + 1, To: c.nextDrop.To, Detail: "they have no valid seal"})
			break
		}
	}
	for _, f := range check.Faults {
		if c.keepsAnyInRange(f.From, f.To) {
			return fmt.Errorf("positions %d to %d have needed events, but differ from their seal (see leat verify --chain): %s", f.From, f.To, f.Detail)
		}
	}
	return nil
}

// minEventsPerPartition is the number of events below which a compacted partition is merged with the next. Otherwise a few dead
// letters a day would keep every partition of the log alive.
const minEventsPerPartition = 10_000

// mergedPartitions returns the compacted partitions to create. It omits empty ones, and merges a small one with the next unless a
// partition that is not being replaced lies between them.
func (c *compaction) mergedPartitions() (tables []replacementPartition) {
	for _, part := range c.replacements {
		if len(part.Positions) == 0 {
			continue
		}
		if n := len(tables) - 1; n >= 0 && len(tables[n].Positions) < minEventsPerPartition && !c.keepsPartitionBetween(tables[n].High, part.Low) {
			tables[n].High = part.High
			tables[n].Positions = slices.Concat(tables[n].Positions, part.Positions)
		} else {
			tables = append(tables, part)
		}
	}
	return tables
}

func (c *compaction) keepsPartitionBetween(low, high domain.Position) bool {
	return slices.ContainsFunc(c.state.Partitions, func(p domain.LogPartition) bool { return p.Low >= low && p.Low < high && !c.replacesPartitionOf(p.Low) })
}

func (c *compaction) stagePartitions(ctx context.Context) error {
	for _, table := range c.mergedPartitions() {
		if err := c.stagePartition(ctx, table); err != nil {
			return err
		}
		if _, err := c.tx.Exec(ctx, packPartitionSQL, table.Low); err != nil {
			return err
		}
	}
	slices.SortFunc(c.nextDrop.Kept, func(a, b domain.Block) int { return cmp.Compare(a.To, b.To) })
	return nil
}

const packPartitionSQL = `-- eventstore.packPartition
select leat_core.pack_partition($1)`

const stagePartitionSQL = `-- eventstore.stagePartition
select leat_core.stage_partition($1, $2)`

func (c *compaction) stagePartition(ctx context.Context, part replacementPartition) error {
	var table string
	if err := c.tx.QueryRow(ctx, stagePartitionSQL, part.Low, part.High).Scan(&table); err != nil {
		return err
	}
	d, err := loadBlockDigester(ctx, c.tx, part.Low-1, part.High-1)
	if err != nil {
		return err
	}
	var b blockHasher
	for rest := part.Positions; len(rest) > 0; {
		var last domain.Position
		err := c.copyEvents(ctx, table, rest[:min(len(rest), maxEventsPerBlock)], func(row [][]byte) (err error) {
			if last, err = positionOf(row); err != nil || int64(last) != rest[0] {
				return cmp.Or(err, fmt.Errorf("event %d is missing", rest[0]))
			}
			d.add(&b, last, row) // any fault is left for verification to report
			rest = rest[1:]
			// Avoid ending a hash chain block inside a Merkle tree segment: archive files are split at block
			// boundaries, and must contain whole segments.
			s := d.segments.At(last)
			if len(rest) == 0 || (b.blockEvents >= maxEventsPerSeal || b.totalBytes >= maxBytesPerSeal) && (s == nil || domain.Position(rest[0]) > s.To) {
				c.nextDrop.Kept = append(c.nextDrop.Kept, b.finishBlock(last))
				b.totalBytes = 0
			}
			return nil
		})
		if err != nil || last == 0 {
			return cmp.Or(err, errors.New("needed events are missing"))
		}
	}
	return nil
}

const keptEventsSQL = `-- eventstore.keptEvents
select ` + canonicalColumns + `
from (
    select e.*, sum(octet_length(e.payload)) over (order by e.position rows between unbounded preceding and 1 preceding) as before
    from leat.events e
    where e.position = any ($1) and e.position between $2 and $3
) e
where coalesce(e.before, 0) < 4194304
order by e.position`

// copyEvents copies the events at the given positions into table, and calls visit for each. It stops after about 4 MiB,
// so it may copy only a prefix.
//
// COPY FREEZE makes the rows visible to all snapshots. Otherwise a reader whose snapshot is older than this transaction
// would find the new partition empty.
func (c *compaction) copyEvents(ctx context.Context, table string, positions []int64, visit func(row [][]byte) error) error {
	rows, err := c.tx.Query(ctx, keptEventsSQL, pgx.QueryExecModeCacheDescribe, pgx.QueryResultFormats{pgx.BinaryFormatCode},
		positions, positions[0], positions[len(positions)-1])
	if err != nil {
		return err
	}
	defer rows.Close()
	data := []byte("PGCOPY\n\xff\r\n\x00\x00\x00\x00\x00\x00\x00\x00\x00")
	for rows.Next() {
		if err := visit(rows.RawValues()); err != nil {
			return err
		}
		data = binary.BigEndian.AppendUint16(data, columnCount)
		for _, value := range rows.RawValues() {
			size := len(value)
			if value == nil {
				size = -1
			}
			data = append(binary.BigEndian.AppendUint32(data, uint32(size)), value...)
		}
	}
	if err := rows.Err(); err != nil {
		return err
	}
	sql := fmt.Sprintf("copy %s (%s) from stdin (format binary, freeze)", table, strings.ReplaceAll(canonicalColumns, "e.", ""))
	_, err = c.tx.Conn().PgConn().CopyFrom(ctx, bytes.NewReader(append(data, 0xff, 0xff)), sql)
	return err
}

const dropLogSQL = `-- eventstore.dropLog
select leat_core.drop_log($1, $2, $3, $4::jsonb || $5::jsonb)`

// pauseScansSQL waits for the running seal and verifications, and keeps new ones from starting. Under load they overlap, so
// the log would never be free for long enough to swap in the compacted partitions.
const pauseScansSQL = `-- eventstore.pauseScans
select pg_catalog.pg_advisory_xact_lock(leat_core.lock_class('drop'), 2) from set_config('lock_timeout', '30s', true)`

// pauseSnapshotsSQL does the same for view snapshots, whose backfill runs long transactions on the log back to back.
const pauseSnapshotsSQL = `-- eventstore.pauseSnapshots
select pg_catalog.pg_advisory_xact_lock(leat_core.lock_class('snapshots'), 1)`

// swapPartitions replaces the expired partitions with the compacted ones. It is the only step that locks the log.
func (c *compaction) swapPartitions(ctx context.Context) error {
	var base string // state at the log's new start; read after planning, to cover all dropped trimmed messages
	if err := c.tx.QueryRow(ctx, logBaseSQL, c.nextDrop.To).Scan(&base); err != nil {
		return err
	}
	var lows []int64
	tables := []string{"leat.events"}
	for _, p := range c.state.Partitions {
		if c.replacesPartitionOf(p.Low) {
			c.nextDrop.Bytes += p.Bytes
			lows = append(lows, int64(p.Low))
			tables = append(tables, "leat."+p.Name)
		}
	}
	data, err := json.Marshal(c.nextDrop)
	if err != nil {
		return err
	}
	if _, err := c.tx.Exec(ctx, pauseSnapshotsSQL); err != nil {
		return err
	}
	if _, err := c.tx.Exec(ctx, pauseScansSQL); err != nil {
		return fmt.Errorf("wait for seals and verifications: %w", err)
	}
	return withExclusiveLock(ctx, c.tx, retentionLockWait, tables, func(tx pgx.Tx) error {
		var event *domain.Position
		if err := tx.QueryRow(ctx, dropLogSQL, c.nextDrop.To, c.state.settledBeforePins, lows, string(data), base).Scan(&event); err != nil || event == nil {
			return cmp.Or(err, errNoCompaction)
		}
		return c.reappendErasures(ctx, tx)
	})
}
