package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// Finds the first restore that may have undone the event before a position.
const restoreAcrossSQL = `-- queries.restoreAcross
select coalesce(min(e.position), 0)
from leat_core.log_notes('log.restored', $1::bigint - 1) e
where (select h.restored from leat.home h) >= $1
  and (e.data ->> 'lastPosition')::bigint < $1 - 1`

// findRestore looks for a log.restored event that a follower must get although its filter excludes it, because
// the follower has read past the last event that survived.
func (r *LogReader) findRestore(ctx context.Context) error {
	if f := &r.filter; !f.Follow || f.Backwards || (!f.selective() && f.MessageID == 0) {
		return nil
	}
	var at eventstore.Position
	if err := r.primary.pool.QueryRow(ctx, restoreAcrossSQL, pgx.QueryExecModeCacheDescribe, r.all.low).Scan(&at); err != nil || at == 0 {
		return err
	}
	unfiltered := LogReader{queries: r.primary, window: reach{at, at}, most: chunkMost}
	_, err := unfiltered.read(ctx, 1, func(e *Event) {
		if r.filter.MessageID != 0 || !r.filter.matches(e, r.channels) {
			r.restore = new(e.clone())
		}
	})
	return err
}

// tellRestore visits the event that findRestore has found, if it lies before next.
func (r *LogReader) tellRestore(next eventstore.Position, visit func(*Event)) {
	if r.restore != nil && r.restore.Position < next {
		visit(r.restore)
		r.restore = nil
	}
}
