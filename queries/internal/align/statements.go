package align

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

const pointStateSQL = `-- align.pointState
select p.channel_id, p.generation, s.first_offset, s.end_offset,
       array(select c.next_offset from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name order by c.partition),
       a.ids, a.keys, p.failures -> 'uncheckedReset', coalesce(p.failures ->> 'parkIn', ''), leat_core.holds_keys(p) and p.failures ? 'offset'
from leat_core.find_start($1) s
join leat.points p on p.channel_id = s.channel_id and p.name = $2
cross join lateral (
    select array_agg(coalesce(m.message_id, 0) order by o.n) as ids,
           array_agg(coalesce(case when m.stream_offset = o.place then m.routing_key end, '') order by o.n) as keys
    from unnest($3::bigint[]) with ordinality o (place, n)
    left join lateral leat_core.stream_messages(p.channel_id, least(o.place, s.end_offset - 1), 1) m on true
) a`

// pointState holds a replication point's cursors, and the IDs and routing keys of the stream's messages at the offsets
// that the read model reports as applied.
type pointState struct {
	Channel    domain.ChannelID
	Generation domain.Position
	First, End domain.Offset
	Cursors    []domain.Offset
	IDs        []domain.MessageID // ID at each applied offset, clamped to the stream's end; 0 if no longer in the log
	Keys       []string
	Reset      *uncheckedReset // nil if there is none
	ParkIn     string
	MayHold    bool // the point holds keys, and a message has failed at it
}

func (a *aligner) loadPointState(ctx context.Context) (err error) {
	var offsets []int64
	for _, row := range a.request.Offsets {
		if row.Partition >= 0 && row.Offset >= 0 {
			a.appliedOffsets = append(a.appliedOffsets, row)
			offsets = append(offsets, int64(row.Offset))
		}
	}
	a.pointState, err = query[pointState](ctx, a, pointStateSQL, a.stream, a.point, offsets)
	return err
}

// query runs a statement that returns one row if the point exists.
func query[T any](ctx context.Context, a *aligner, sql string, args ...any) (T, error) {
	rows, _ := a.pool.Query(ctx, sql, args...)
	row, err := pgx.CollectExactlyOneRow(rows, pgx.RowToStructByPos[T])
	if errors.Is(err, pgx.ErrNoRows) {
		return row, domain.NewError(domain.PointNotFound, "Stream %s has no point %s.", a.stream, a.point)
	}
	return row, err
}

const pointHistorySQL = `-- align.pointHistory
select coalesce((array_agg(d.next order by e.position desc) filter (where e.kind = 'point.created'))[1], 0),
       coalesce((array_agg(d.next order by e.position desc))[1], 0),
       coalesce((array_agg(d.partitions order by e.position desc) filter (where d.partitions <> $3))[1], 0),
       array(
           select n from generate_series(1, $6::integer) n
           where not exists (
               select from unnest($4::integer[], $5::text[]) r (partition, key)
               where r.partition >= n or r.key <> '' and leat_core.partition_of(r.key, n) <> r.partition))
from leat_core.rare_events('{point.created,point.reset}', array[$1::integer], 0) e
cross join lateral jsonb_to_record(e.data) d (point text, next bigint, partitions integer)
where d.point = $2`

// pointHistory is what the log still has about the points of one name.
type pointHistory struct {
	Created    domain.Offset // the offset at which the point was created
	Placed     domain.Offset // the offset set by the point's creation or latest reset
	Partitions int           // latest different partition count of a deleted point with this name; 0 if none
	Fitting    []int         // partition counts under which all known applied keys hash to their stored partitions
}

func (a *aligner) loadPointHistory(ctx context.Context) (pointHistory, error) {
	var partitions []int32
	for _, row := range a.appliedOffsets {
		partitions = append(partitions, int32(row.Partition))
	}
	return query[pointHistory](ctx, a, pointHistorySQL, a.Channel, a.point, len(a.Cursors), partitions, a.Keys, maxPartitions)
}

const firstMissingSQL = `-- align.firstMissing
select coalesce(m.place, -1), coalesce(case when m.place is not null then leat_core.partition_at(p, m.place) end, 0)
from leat.points p
cross join lateral leat_core.first_missing(p, array(select int8range(g.low, g.high) from unnest($3::bigint[], $4::bigint[]) g (low, high)), $5, $6, $7, $8) m (place)
where p.channel_id = $1 and p.name = $2`

// searchResult is the result of a search for a missing message.
type searchResult struct {
	Missing   domain.Offset // first offset that the read model lacks; -1 if there is none
	Partition int

	searchedUpTo domain.Offset // the offset at which this search stopped
	hasMore      bool          // more offsets remain to be searched
}

// findFirstMissing looks for a message that the read model lacks, in the first maxMessagesPerSearch offsets of gaps, which has one range per
// partition.
func (a *aligner) findFirstMissing(ctx context.Context, gaps []unappliedRange) (searchResult, error) {
	return a.searchGaps(ctx, gaps, false)
}

// searchGaps is findFirstMissing. With undone, it ignores the unchecked resets.
func (a *aligner) searchGaps(ctx context.Context, gaps []unappliedRange, undone bool) (searchResult, error) {
	var lows, highs []int64
	all := unappliedRange{low: a.End}
	for _, g := range gaps {
		lows = append(lows, int64(min(g.low, g.high)))
		highs = append(highs, int64(g.high))
		if g.low < g.high {
			all = unappliedRange{min(all.low, g.low), max(all.high, g.high)}
		}
	}
	if all.low >= all.high {
		return searchResult{Missing: noOffset}, nil
	}
	end := min(all.high, all.low+maxMessagesPerSearch)
	found, err := query[searchResult](ctx, a, firstMissingSQL, a.Channel, a.point, lows, highs, all.low, end, len(a.appliedOffsets) == 0, undone)
	found.searchedUpTo = end
	found.hasMore = end < all.high
	return found, err
}

const firstGivenUpSQL = `-- align.firstGivenUp
select coalesce((
    select o.place
    from unnest(leat_core.given_up_offsets(p, $4)) r (offsets), generate_series(lower(r.offsets), least(upper(r.offsets), $5) - 1) o (place)
    where leat_core.partition_at(p, o.place) = $3
    limit 1), -1)
from leat.points p
where p.channel_id = $1 and p.name = $2`

// findFirstGivenUp returns the first offset of a partition in [low, high) that the point has parked or skipped, or -1.
func (a *aligner) findFirstGivenUp(ctx context.Context, partition int, low, high domain.Offset) (domain.Offset, error) {
	found, err := query[struct{ Offset domain.Offset }](ctx, a, firstGivenUpSQL, a.Channel, a.point, partition, low, high)
	return found.Offset, err
}

const firstRepairedSQL = `-- align.firstRepaired
select coalesce(leat_core.first_repaired(p, $3, $4), -1)
from leat.points p
where p.channel_id = $1 and p.name = $2`

// findFirstRepaired returns the first offset below a bound whose parked copy was acked after the read model's newest message
// was published, or -1.
func (a *aligner) findFirstRepaired(ctx context.Context, below domain.Offset) (domain.Offset, error) {
	found, err := query[struct{ Offset domain.Offset }](ctx, a, firstRepairedSQL, a.Channel, a.point, a.newestApplied().MessageID, below)
	return found.Offset, err
}

const isAheadSQL = `-- align.isAhead
select exists (
    select from leat.points p
    join leat.point_cursors c on c.channel_id = p.channel_id and c.name = p.name and c.partition = leat_core.partition_at(p, $3)
    where p.channel_id = $1 and p.name = $2 and c.next_offset <= $3)`

// isAhead reports whether the point has gone back to before a parked message, for a read model that was restored. The copy has to
// wait then: it would overtake the earlier messages of its key, and its ack would let the point deliver the original too.
func (a *aligner) isAhead(ctx context.Context, parked domain.Offset) (bool, error) {
	if parked < slices.Min(a.Cursors) || parked < a.First {
		return false, nil
	}
	found, err := query[struct{ IsAhead bool }](ctx, a, isAheadSQL, a.Channel, a.point, parked)
	return found.IsAhead, err
}
