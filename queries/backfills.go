package queries

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Backfill is background work that derives something from the existing log, such as an index. Queries give the same
// results before it has finished, but may take longer.
type Backfill struct {
	Name string
	Progress
}

// backfills lists the possible backfills. Each statement returns done and total, in positions of the log, while its
// backfill is behind. It returns no row if only the usual lag behind the end of the log remains.
var backfills = []struct{ name, sql string }{
	{"view snapshots", snapshotBackfillSQL},
	{"key index", keyBackfillSQL},
}

// snapshotBackfillSQL reports the progress of view snapshots if they lag the log by more than twice the snapshot
// interval, counted in positions. A smaller lag is normal. leat_core.span_end defines the interval.
const snapshotBackfillSQL = `-- queries.snapshotBackfill
select coalesce(s.position, 0), l.settled
from leat_core.snapshot_before(null) s, leat_core.settled_position() l (settled)
where l.settled - coalesce(s.position, 0) > 4 * (32768 << coalesce(s.stretch, 0))`

// backfills returns the backfills that have not caught up.
func (q *Queries) backfills(ctx context.Context) (behind []Backfill, err error) {
	for _, b := range backfills {
		rows, err := collect(ctx, q.pool, pgx.RowToStructByPos[Progress], b.sql)
		if err != nil {
			return nil, wrap(err, "read the progress of the backfill %q", b.name)
		}
		for _, progress := range rows {
			behind = append(behind, Backfill{b.name, progress})
		}
	}
	return behind, nil
}
