package projections

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// recountInterval is how often all queues are recounted. This catches SQL callers whose snapshot predates a queue's limit.
const recountInterval = 24 * time.Hour

// recountProgress remembers which queues need no recount. A size goes wrong only through a transaction that is
// open while its queue gets a limit. So a queue is recounted until those transactions have ended.
type recountProgress struct {
	mu              sync.Mutex
	lastFullRecount time.Time // when all queues were last recounted
	// Log positions that track the recounts. Channel changes up to recountedTo need no further recount. nextRecountedTo is its next
	// value, which takes effect after a recount that started once all transactions writing positions up to lastAssignedPosition had
	// ended.
	recountedTo, nextRecountedTo, lastAssignedPosition domain.Position

	failing eventstore.FailingChannels
}

const (
	lockSizesSQL = `-- projections.lockSizes
select pg_try_advisory_xact_lock(leat_core.lock_class('sizes'), 1), leat_core.settled_position(), s.last_value
from leat.position_seq s`
	// recountSizesSQL recounts all queues if it is given no position.
	recountSizesSQL = `-- projections.recountSizes
with limited as materialized (
    select array(select c.id from leat.channels c where c.limit_messages + c.limit_bytes > 0 and c.deleted_at is null) as ids
)
select leat_core.mend_sizes(q.id, $2)
from (
    select null::integer as id where $1::bigint is null
    union
    select e.channel_id from limited l, leat_core.rare_events('{channel.altered}', l.ids, $1) e where $1 is not null and l.ids <> '{}'
) q`
	// lockQueuesToMergeSQL tries to take the append lock of each queue with several rows in leat.queue_sizes, and returns the
	// queues that it locked, with their lowest position. This keeps publishers out, so the next statement sees all rows to merge.
	lockQueuesToMergeSQL = `-- projections.lockQueuesToMerge
select array_agg(s.channel_id), array_agg(s.lowest)
from (select s.channel_id, min(s.position) as lowest from leat.queue_sizes s where leat_core.in_scope(s.channel_id, $1) group by 1 having count(*) > 1 offset 0) s
where leat_core.try_append_lock(leat_core.append_lock(s.channel_id, ''))`
	mergeSizesSQL = `-- projections.mergeSizes
select leat_core.merge_sizes($1, $2)`
)

// MendSizes corrects the recorded sizes of queues with a limit, and merges each queue's delta rows in leat.queue_sizes,
// as a publish would. The first call recounts all such queues, and later calls those whose policy has changed recently.
func (v *Views) MendSizes(ctx context.Context) error {
	c := &v.recountProgress
	c.mu.Lock()
	defer c.mu.Unlock()
	after := &c.recountedTo
	if time.Since(c.lastFullRecount) > recountInterval {
		after = nil
	}
	r, err := v.recount(ctx, after, c.failing.Others())
	if err == nil && r.alone {
		if after == nil {
			c.lastFullRecount = time.Now()
		}
		if r.settled >= c.lastAssignedPosition {
			c.recountedTo = c.nextRecountedTo
			c.nextRecountedTo = r.settled
			c.lastAssignedPosition = r.drawn
		}
	}
	return c.failing.Check(ctx, v.pool, err, func(ctx context.Context, scope eventstore.Scope) error {
		_, err := v.recount(ctx, nil, scope)
		return err
	})
}

// recountStart is the state in which a recount began.
type recountStart struct {
	alone          bool // false: another broker was recounting, so this one did nothing
	settled, drawn domain.Position
}

// recount mends and merges the sizes of the queues in a scope. Unless after is nil, it mends only those whose policy has changed since.
func (v *Views) recount(ctx context.Context, after *domain.Position, scope eventstore.Scope) (r recountStart, err error) {
	err = pgx.BeginFunc(ctx, v.pool, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, lockSizesSQL).Scan(&r.alone, &r.settled, &r.drawn); err != nil || !r.alone {
			return err
		}
		if _, err := tx.Exec(ctx, recountSizesSQL, after, scope); err != nil {
			return err
		}
		var (
			queues []int32
			lowest []int64
		)
		if err := tx.QueryRow(ctx, lockQueuesToMergeSQL, scope).Scan(&queues, &lowest); err != nil || len(queues) == 0 {
			return err
		}
		_, err := tx.Exec(ctx, mergeSizesSQL, queues, lowest)
		return err
	})
	return r, err
}
