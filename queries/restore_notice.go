package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// restoreAcrossSQL finds the first log.restored event whose database restore may have lost the event just before
// position $1.
const restoreAcrossSQL = `-- queries.restoreAcross
select coalesce(min(e.position), 0)
from leat_core.log_notes('log.restored', $1::bigint - 1) e
where (select h.restored from leat.home h) >= $1
  and (e.data ->> 'lastPosition')::bigint < $1 - 1`

// findRestore checks whether a reader that tails the log has read events that a database restore has since lost. If so,
// it saves the log.restored event, so that the reader gets it even though its filter excludes it.
func (r *LogReader) findRestore(ctx context.Context) error {
	if f := &r.filter; !f.Follow || f.Backwards || (!f.selective() && f.MessageID == 0) {
		return nil
	}
	var at eventstore.Position
	if err := r.primary.pool.QueryRow(ctx, restoreAcrossSQL, pgx.QueryExecModeCacheDescribe, r.remaining.low).Scan(&at); err != nil || at == 0 {
		return err
	}
	unfiltered := LogReader{queries: r.primary, window: positionRange{at, at}, maxBytes: maxChunkBytes}
	_, err := unfiltered.read(ctx, 1, func(e *Event) {
		if r.filter.MessageID != 0 || !r.filter.matches(e, r.channels) {
			r.restore = new(e.clone())
		}
	})
	return err
}

// tellRestore passes the pending database restore event, if any, to visit once, provided that it precedes the given
// position.
func (r *LogReader) tellRestore(next eventstore.Position, visit func(*Event)) {
	if r.restore != nil && r.restore.Position < next {
		visit(r.restore)
		r.restore = nil
	}
}
