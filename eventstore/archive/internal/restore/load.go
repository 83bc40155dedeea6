package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/logrows"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/wire"
)

const (
	copyBatchBytes = 4 << 20 // bytes of rows loaded per transaction
	partitionSize  = 1 << 23 // in positions; the minimum of leat_core.partition_size
)

const targetDatabaseStateSQL = `-- archive.targetDatabaseState
select (select r.archive from leat.archive_restore r),
       not leat_core.log_is_unused(),
       exists (select from leat.brokers b where b.until > clock_timestamp())`

const beginRestoreSQL = `-- archive.beginRestore
insert into leat.archive_restore (archive) values ($1)`

// forgetUnusedLogSQL removes what brokers have derived from the events of an unused log, whose positions the archive's events take.
const forgetUnusedLogSQL = `-- archive.forgetUnusedLog
with pages as (
    delete from leat.key_pages
), spans as (
    delete from leat.key_spans
)
delete from leat.projections`

// reserveDatabase reserves an empty database for restoring this archive, unless an earlier attempt has done so.
func (r *Restore) reserveDatabase(ctx context.Context, tx pgx.Tx) error {
	var (
		reserved       *string
		filled, served bool
	)
	switch err := tx.QueryRow(ctx, targetDatabaseStateSQL).Scan(&reserved, &filled, &served); {
	case err != nil:
		return err
	case reserved != nil && *reserved == r.archiveFingerprint():
		return nil
	case reserved != nil:
		return errors.New("the database holds an unfinished restore of other archive files: finish that one, or use a new database")
	case filled:
		return errNotEmpty
	case served:
		return errors.New("a broker is running on the database: stop it first")
	}
	if _, err := tx.Exec(ctx, beginRestoreSQL, r.archiveFingerprint()); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, forgetUnusedLogSQL); err != nil {
		return err
	}
	return r.createPartitions(ctx, tx)
}

const dropPartitionsSQL = `-- archive.dropPartitions
do $$
begin
    execute (select 'drop table ' || string_agg(p.oid::regclass::text, ', ') from leat.partitions p);
end
$$`

// addPartitionSQL first moves the sequence to the end of the last partition, so that it creates exactly one more.
const addPartitionSQL = `-- archive.addPartition
select leat_core.make_partitions($2 - setval('leat.position_seq', $1), 1)`

const setSequenceSQL = `-- archive.setSequence
select setval('leat.position_seq', $1)`

// createPartitions creates log partitions that end where archive files end, because retention can only drop whole seals
// (ranges of the hash chain).
func (r *Restore) createPartitions(ctx context.Context, tx pgx.Tx) error {
	batch := &pgx.Batch{}
	batch.Queue(dropPartitionsSQL)
	files := r.manifest.Files
	end := files[0].From - 1
	if end > 0 {
		batch.Queue(addPartitionSQL, 0, end)
	}
	ends := []domain.Position{end}
	for _, f := range files {
		// Partitions get larger as their number grows, as in leat_core.partition_size. Otherwise this transaction would
		// create so many that it runs out of locks.
		if f.To-ends[len(ends)-1] >= partitionSize<<min((len(ends)-1)/16, 8) || f.Kept() {
			ends = append(ends, f.To)
		}
	}
	for _, gap := range r.gaps { // prepareGaps drops these partitions
		ends = append(ends, gap[0]-1, gap[1])
	}
	for _, next := range slices.Sorted(slices.Values(ends)) {
		if next > end {
			batch.Queue(addPartitionSQL, end, next)
			end = next
		}
	}
	last := r.manifest.End().Seal
	batch.Queue(addPartitionSQL, end, last+partitionSize)
	batch.Queue(setSequenceSQL, last)
	if files[0].From > 1 {
		batch.Queue(`drop table leat.events_1`)
	}
	return tx.SendBatch(ctx, batch).Close()
}

// Once the log has been truncated to the restore point, it counts as fully loaded.
const lastLoadedPositionSQL = `-- archive.lastLoadedPosition
select case when r.last_position is null then (select coalesce(max(e.position), 0) from leat.events e) else $1 end
from leat.archive_restore r`

// copyBatch is the input of one COPY.
type copyBatch struct {
	rows        []byte
	eventsSoFar int64 // number of archived events up to the end of this chunk
}

// load copies the events that the log lacks. Decoding and writing overlap.
func (r *Restore) load(ctx context.Context) error {
	var loaded domain.Position
	err := r.runLockedStep(ctx, func(ctx context.Context, tx pgx.Tx) error {
		return tx.QueryRow(ctx, lastLoadedPositionSQL, r.manifest.Last()).Scan(&loaded)
	})
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	chunks := make(chan copyBatch)
	group.Go(func() error {
		defer close(chunks)
		return r.encodeCopyBatches(ctx, loaded, chunks)
	})
	group.Go(func() error {
		for c := range chunks {
			err := r.runLockedStep(ctx, func(ctx context.Context, tx pgx.Tx) error {
				_, err := tx.Conn().PgConn().CopyFrom(ctx, bytes.NewReader(c.rows), logrows.CopySQL)
				return err
			})
			if err != nil {
				return err
			}
			r.config.Progress("loading", c.eventsSoFar, r.eventCount)
		}
		return nil
	})
	return group.Wait()
}

func (r *Restore) encodeCopyBatches(ctx context.Context, loaded domain.Position, chunks chan<- copyBatch) error {
	rows := logrows.Rows{Data: []byte(logrows.CopyHeader)}
	done := int64(0)
	flush := func() error {
		select {
		case chunks <- copyBatch{append(rows.Data, logrows.CopyTrailer...), done}:
			rows.Data = append(make([]byte, 0, min(cap(rows.Data), 2*copyBatchBytes)), logrows.CopyHeader...)
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for _, f := range r.readableFiles {
		if f.To <= loaded {
			done += f.Events
			continue
		}
		last := f.From - 1
		channelOf, err := r.channelResolverFor(&f)
		if err != nil {
			return err
		}
		err = f.Each(r.dir, func(e *wire.Event, _ []byte) error {
			if e.Position <= last || e.Position > f.To {
				return fmt.Errorf("%s has position %d out of order", f.Name, e.Position)
			}
			last = e.Position
			done++
			if e.Position <= loaded {
				return nil
			}
			e.Kind = eventdata.CurrentKind(e)
			rows.Add(e, channelOf(e))
			if len(rows.Data) < copyBatchBytes {
				return nil
			}
			return flush()
		})
		if err != nil {
			return err
		}
	}
	return flush()
}

// insertLogOriginSQL stores the archived log's origin (its name in signed checkpoints). The next checkpoint gets a new origin,
// and refers to this one as its predecessor.
const insertLogOriginSQL = `-- archive.insertLogOrigin
insert into leat.log_origin (origin, restored) values ($1, -1)`

// loadTree stores the Merkle tree segments of all files. The seals (log digests) of this release cannot be verified
// without them.
func (r *Restore) loadTree(ctx context.Context, tx pgx.Tx) error {
	origin := ""
	named := map[domain.ChannelID]bool{}
	for i := range r.readableFiles {
		t, _, err := r.readableFiles[i].OpenTree(r.dir)
		if err != nil {
			return err
		}
		r.tailSeals = r.tailSeals[:0]
		for position, seal := range t.Seals {
			seal.Position = position
			r.tailSeals = append(r.tailSeals, seal)
		}
		for _, s := range t.Segments {
			for id, name := range s.Channels {
				if len(r.gaps) > 0 && !named[id] {
					named[id] = true
					r.treeFileChannels = append(r.treeFileChannels, &logrows.Channel{Name: name, ID: id, First: s.To})
				}
			}
			if err := eventstore.ImportSegmentTx(ctx, tx, &s); err != nil {
				return err
			}
			if c, err := evidence.ParseCheckpoint(s.Checkpoint); err == nil {
				origin = c.Origin
			}
		}
	}
	if origin == "" {
		return nil
	}
	_, err := tx.Exec(ctx, insertLogOriginSQL, origin)
	return err
}

// dropSegmentsSQL deletes the Merkle tree segments of the sealed ranges that end at or after $1. It spares those before
// $2, which cover events preserved by retention and belong to no sealed range.
const dropSegmentsSQL = `-- archive.dropSegments
delete from leat.tree_segments s where s.last_position >= $1 and s.last_position >= $2`

// dropSegments removes the Merkle tree segments of the sealed ranges that end at or after a position.
func (r *Restore) dropSegments(ctx context.Context, tx pgx.Tx, from domain.Position) error {
	_, err := tx.Exec(ctx, dropSegmentsSQL, from, r.result.From)
	return err
}
