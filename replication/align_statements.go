package replication

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

const pointStateSQL = `-- replication.pointState
select p.channel_id, p.generation, s.first_offset, s.end_offset,
       array(select c.next_offset from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name order by c.partition),
       a.ids, a.keys
from leat_core.find_start($1) s
join leat.points p on p.channel_id = s.channel_id and p.name = $2
cross join lateral (
    select array_agg(coalesce(m.message_id, 0) order by o.n) as ids,
           array_agg(coalesce(case when m.stream_offset = o.place then m.routing_key end, '') order by o.n) as keys
    from unnest($3::bigint[]) with ordinality o (place, n)
    left join lateral leat_core.stream_messages(p.channel_id, least(o.place, s.end_offset - 1), 1) m on true
) a`

// pointState is a point, and the messages that its stream has at the applied offsets.
type pointState struct {
	Channel    eventstore.ChannelID
	Generation eventstore.Position
	First, End eventstore.Offset
	Cursors    []eventstore.Offset
	IDs        []eventstore.MessageID // beyond the end, that of the last message; 0 if it has left the log
	Keys       []string
}

func (a *aligner) load(ctx context.Context) (err error) {
	var offsets []int64
	for _, row := range a.request.Offsets {
		if row.Partition >= 0 && row.Offset >= 0 {
			a.applied, offsets = append(a.applied, row), append(offsets, int64(row.Offset))
		}
	}
	a.pointState, err = queryStruct[pointState](ctx, a.points.pool, pointStateSQL, a.stream, a.point, offsets)
	return a.orNotFound(err)
}

func (a *aligner) orNotFound(err error) error {
	if errors.Is(err, pgx.ErrNoRows) {
		return eventstore.NewError(eventstore.PointNotFound, "Stream %s has no point %s.", a.stream, a.point)
	}
	return err
}

const pointHistorySQL = `-- replication.pointHistory
select coalesce((array_agg(d.next order by e.position desc) filter (where e.kind = 'point.created'))[1], 0),
       coalesce((array_agg(d.next order by e.position desc))[1], 0),
       coalesce((array_agg(d.partitions order by e.position desc) filter (where d.partitions <> $3))[1], 0)
from leat_core.rare_events('{point.created,point.reset}', array[$1::integer], 0) e
cross join lateral jsonb_to_record(e.data) d (point text, next bigint, partitions integer)
where d.point = $2`

// pointHistory is what the log still has about the points of one name.
type pointHistory struct {
	Created    eventstore.Offset // where the point began
	Placed     eventstore.Offset // the same, or where its last reset put it
	Partitions int               // of the last deleted point that had another number; 0 if there is none
}

func (a *aligner) history(ctx context.Context) (pointHistory, error) {
	return queryStruct[pointHistory](ctx, a.points.pool, pointHistorySQL, a.Channel, a.point, len(a.Cursors))
}

const firstMissingSQL = `-- replication.firstMissing
select coalesce(m.place, -1), coalesce(case when m.place is not null then leat_core.partition_at(p, m.place) end, 0)
from leat.points p
cross join lateral leat_core.first_missing(p, array(select int8range(g.low, g.high) from unnest($3::bigint[], $4::bigint[]) g (low, high)), $5, $6) m (place)
where p.channel_id = $1 and p.name = $2`

// finding is the result of a search for a missing message.
type finding struct {
	Missing   eventstore.Offset // nothing if there is none
	Partition int

	reached eventstore.Offset // the end of the page
	more    bool              // the gaps continue after it
}

// search examines the first page of the gaps, which are indexed by partition.
func (a *aligner) search(ctx context.Context, gaps []gap) (finding, error) {
	var lows, highs []int64
	all := gap{low: a.End}
	for _, g := range gaps {
		if lows, highs = append(lows, int64(min(g.low, g.high))), append(highs, int64(g.high)); g.low < g.high {
			all = gap{min(all.low, g.low), max(all.high, g.high)}
		}
	}
	if all.low >= all.high {
		return finding{Missing: nothing}, nil
	}
	end := min(all.high, all.low+alignPage)
	found, err := queryStruct[finding](ctx, a.points.pool, firstMissingSQL, a.Channel, a.point, lows, highs, all.low, end)
	found.reached, found.more = end, end < all.high
	return found, a.orNotFound(err)
}

const alignPointSQL = `-- replication.alignPoint
select leat_core.align_point($1, $2, $3, $4, nullif($5, ''))`

func (a *aligner) move(ctx context.Context, to eventstore.Offset) error {
	return a.points.change(ctx, alignPointSQL, a.stream, a.point, a.Generation, to, a.actor)
}
