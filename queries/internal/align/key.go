package align

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
)

// KeyExtent says which messages of a routing key belong in a read model now.
type KeyExtent struct {
	Partition int           // of the stored offsets. Below is valid only while the caller holds the lock on that row
	Below     domain.Offset // the projector has yet to apply the key's messages from this offset on, and no earlier one
	Mismatch  string        // why the stored offsets cannot tell
}

const keyPartitionsSQL = `-- align.keyPartitions
select leat_core.partition_of($1, $2), leat_core.partition_of($1, $3)`

// ExtentOfKey finds the offset up to which a read model is complete in the partition of a key. That is after the stored
// offset, or later if the point has parked or skipped the messages that follow it.
func ExtentOfKey(ctx context.Context, pool *pgxpool.Pool, stream, point, key string, offsets []domain.StoredOffset) (KeyExtent, error) {
	a := aligner{pool: pool, stream: stream, point: point, request: domain.AlignRequest{Offsets: offsets}}
	if err := checkAlignRequest(a.request); err != nil {
		return KeyExtent{}, err
	}
	if err := a.loadPointState(ctx); err != nil {
		return KeyExtent{}, err
	}
	for i, row := range a.appliedOffsets {
		if a.IDs[i] > row.MessageID || row.Offset >= a.End {
			return KeyExtent{Mismatch: otherMessages}, nil
		}
	}
	// After a split, the stored offsets keep their partitions until a projector converts them.
	stored := int(a.storedOffset(progressRowNumber(0)).MessageID)
	if stored == 0 || len(a.Cursors)%stored != 0 {
		return KeyExtent{Mismatch: "The read model has no stored offsets for the partitions of point " + point + ". Start its projector first."}, nil
	}
	partition, err := query[struct{ Stored, Now int }](ctx, &a, keyPartitionsSQL, key, stored, len(a.Cursors))
	if err != nil {
		return KeyExtent{}, err
	}
	passed, err := a.firstUnapplied(ctx, partition.Now, a.completeBelowOffset(partition.Stored))
	return KeyExtent{Partition: partition.Stored, Below: max(passed, a.storedOffset(partition.Stored).Offset+1)}, err
}

// firstUnapplied returns the cursor of a partition, unless the read model lacks an earlier message from low on, as after a
// restore. The point will then go back to that one.
func (a *aligner) firstUnapplied(ctx context.Context, partition int, low domain.Offset) (domain.Offset, error) {
	gaps := make([]unappliedRange, len(a.Cursors))
	for cursor := a.Cursors[partition]; low < cursor; {
		gaps[partition] = unappliedRange{low, cursor}
		found, err := a.findFirstMissing(ctx, gaps)
		if err != nil || found.Missing != noOffset {
			return found.Missing, err
		}
		low = found.searchedUpTo
	}
	return a.Cursors[partition], nil
}
