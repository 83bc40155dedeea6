package history

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// How many events a page of a filtered log reads at most. If they come from disk, this
// takes a tenth of a second.
const (
	maxWindowEvents      = 50_000 // maximum events scanned per page when searching the whole log
	maxWindowBatchEvents = 10_000 // when scanning only one channel's events that have lists of message IDs
)

const logBoundsSQL = `-- queries.logBounds
select s.last_value,
       coalesce((select b.first_position from leat.log_begin b), 1)
from leat.position_seq s`

// positionRangeFor returns the range of log positions in which a filter's events can lie. It must run as a separate statement
// before the events are read. It rejects a cursor or start position beyond the end of the log.
//
// If open transactions can still add events, the range stops short of them, and the second result is where it will end
// once they finish.
func (db *Database) positionRangeFor(ctx context.Context, f *EventsFilter, after domain.Position) (found Range, to domain.Position, err error) {
	var low, high, drawn, begin domain.Position
	if err = db.Pool.QueryRow(ctx, logBoundsSQL).Scan(&drawn, &begin); err != nil {
		return Range{}, 0, err
	}
	durable := db.Store.DurablePosition
	if f.Follow {
		durable = db.Store.ReplicatedPosition
	}
	if high, err = durable(ctx); err != nil {
		return Range{}, 0, err
	}
	if f.From > drawn+1 || after > drawn {
		return Range{}, 0, domain.NewError(domain.PositionAhead, "The log has not reached this position: its last position is %d.", drawn)
	}
	if f.Kept || f.MessageID != 0 { // ignore the log's start: retention keeps all of a message's history or none
		begin = 1
	}
	if f.startsBeforeLog(begin, after) {
		return Range{}, 0, eventsGoneError(begin)
	}
	low = max(f.From, domain.Position(f.MessageID), begin)
	to = drawn
	if f.To > 0 {
		to = min(to, f.To)
	}
	switch {
	case after == 0:
	case f.Backwards:
		to = min(to, after-1)
	default:
		low = max(low, after+1)
	}
	high = min(high, to)
	if !f.Since.IsZero() {
		if low, err = db.firstPositionSince(ctx, f.Since.Add(-eventstore.ClockSlack), low, high+1); err != nil {
			return Range{}, 0, err
		}
	}
	if !f.Until.IsZero() {
		end, err := db.firstPositionSince(ctx, f.Until.Add(eventstore.ClockSlack), low, high+1)
		if err != nil {
			return Range{}, 0, err
		}
		if end <= high { // no open transaction can still add events to the range
			high = end - 1
			to = end - 1
		}
	}
	return Range{low, high}, to, nil
}

const firstPositionSinceSQL = `-- queries.firstPositionSince
select leat_core.position_at($1, $2, $3)`

// firstPositionSince returns the first position in [low, end) from which events may be at or after the given time. It returns
// end if all events are older.
func (db *Database) firstPositionSince(ctx context.Context, at time.Time, low, end domain.Position) (first domain.Position, err error) {
	err = db.Pool.QueryRow(ctx, firstPositionSinceSQL, at, low, end).Scan(&first)
	return first, err
}

const windowEndSQL = `-- queries.windowEnd
select e.position
from leat.events e
where e.position between $1 and $2
order by e.position
offset $3
limit 1`

const windowEndDescSQL = `-- queries.windowEndDesc
select e.position
from leat.events e
where e.position between $1 and $2
order by e.position desc
offset $3
limit 1`

// batchWindowEndSQL reads one channel at a time, because only then does the index events_batches give the right order. It
// uses a row comparison for the channel, or the planner would scan the whole log by primary key. The lower bound is a
// subquery, because the planner would underestimate the rows after a constant. The condition with "or" is for partition
// pruning, as in leat_core.is_active.
const batchWindowEndSQL = `-- queries.batchWindowEnd
select min(coalesce(w.position, $2))
from unnest($4::integer[]) c (id)
left join lateral (
    select e.position` + fromBatchEventsSQL + `
    order by e.channel_id, e.position
    offset $3
    limit 1
) w on true`

const batchWindowEndDescSQL = `-- queries.batchWindowEndDesc
select max(coalesce(w.position, $1))
from unnest($4::integer[]) c (id)
left join lateral (
    select e.position` + fromBatchEventsSQL + `
    order by e.channel_id desc, e.position desc
    offset $3
    limit 1
) w on true`

const fromBatchEventsSQL = `

    from leat.events e
    where (e.channel_id, e.position) between (c.id, $1) and (c.id, $2)
      and e.position >= (select $1::bigint)
      and (e.position between $1 and $2 or e.position < 0)
      and e.message_ids is not null`

// nextWindow returns the next positions that one statement reads. In reverse order, these
// are the last positions that are left.
func (r *LogReader) nextWindow(ctx context.Context, all Range) (Range, error) {
	sql := windowEndSQL
	size := maxWindowEvents
	switch {
	case r.filter.matchesOnlyBatchEvents() && r.filter.Backwards:
		sql = batchWindowEndDescSQL
		size = maxWindowBatchEvents
	case r.filter.matchesOnlyBatchEvents():
		sql = batchWindowEndSQL
		size = maxWindowBatchEvents
	case r.filter.Backwards:
		sql = windowEndDescSQL
	}
	args := []any{pgx.QueryExecModeCacheDescribe, all.Low, all.High, size - 1}
	if r.filter.matchesOnlyBatchEvents() {
		args = append(args, stmt.Int32s(r.channels))
	}
	var end domain.Position
	err := r.view.db.Pool.QueryRow(ctx, sql, args...).Scan(&end)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return all, nil
	case r.filter.Backwards:
		return Range{end, all.High}, err
	default:
		return Range{all.Low, end}, err
	}
}

const limitPartitionSpanSQL = `-- queries.limitPartitionSpan
select case when $3 then greatest($1, (select c.low from leat.closed_partitions c where c.low <= $2 order by c.high desc offset 7 limit 1)) else $1::bigint end,
       case when $3 then $2::bigint else least($2, (select c.high - 1 from leat.closed_partitions c where c.high > $1 order by c.high offset 7 limit 1)) end`

// LimitPartitionSpan returns a prefix of a position range, or a suffix if end is set, that spans at most eight closed (no longer
// written) log partitions. This limits how many partitions one query opens.
func (db *Database) LimitPartitionSpan(ctx context.Context, all Range, end bool) (part Range, err error) {
	if all.High-all.Low < 8<<23 { // no query needed: 8 log partitions always span at least 8<<23 positions
		return all, nil
	}
	err = db.Pool.QueryRow(ctx, limitPartitionSpanSQL, all.Low, all.High, end).Scan(&part.Low, &part.High)
	return part, err
}
