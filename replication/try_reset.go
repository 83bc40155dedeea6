package replication

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
)

const cursorsSQL = `-- replication.cursors
select array(
    select c.next_offset from leat.point_cursors c where c.channel_id = s.channel_id and c.name = $2 order by c.partition)
from leat_core.find_start($1) s`

// TryReset does what ResetWith would do, and rolls it back. So it fails where that would. It returns the offsets of the
// point's partitions before and after.
func (p *Points) TryReset(
	ctx context.Context, actor, stream, point string, start domain.Start, mode ResetMode,
) (before, after []domain.Offset, err error) {
	sql, args, err := resetStatement(actor, stream, point, start, mode)
	if err != nil {
		return nil, nil, err
	}
	tx, err := p.pool.Begin(ctx)
	if err != nil {
		return nil, nil, eventstore.FromPg(err)
	}
	defer func() { _ = tx.Rollback(ctx) }() // if that fails, the connection is closed, which rolls back too
	var batch pgx.Batch
	batch.Queue(cursorsSQL, stream, point).QueryRow(func(row pgx.Row) error { return row.Scan(&before) })
	batch.Queue(sql, slices.Concat([]any{stream, point}, args)...)
	batch.Queue(cursorsSQL, stream, point).QueryRow(func(row pgx.Row) error { return row.Scan(&after) })
	err = tx.SendBatch(ctx, &batch).Close()
	return before, after, eventstore.FromPg(err)
}
