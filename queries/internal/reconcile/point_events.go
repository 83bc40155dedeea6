package reconcile

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/stmt"
)

// These functions find out where the points of a stream stood at the cutoff. A later offset would not do, because the
// effects of the messages up to it may have come after the cutoff.

// pointData has the members of a point's events that say what it gets, and where it stands.
type pointData struct {
	Point      string                `json:"point"`
	Partitions int                   `json:"partitions"`
	Match      json.RawMessage       `json:"match"`
	Next       *domain.Offset        `json:"next"`      // after a creation or a reset
	Offset     *domain.Offset        `json:"offset"`    // the last one committed
	Positions  map[int]domain.Offset `json:"positions"` // the same, by partition
}

// nextOf returns the next offset of a partition, if the event has set it.
func (d *pointData) nextOf(partition int) (next domain.Offset, isSet bool) {
	switch last, has := d.Positions[partition]; {
	case has:
		return last + 1, true
	case d.Offset != nil && partition == 0:
		return *d.Offset + 1, true
	case d.Next != nil:
		return *d.Next, true
	default:
		return 0, false
	}
}

// soughtCursors has the partitions, by point, whose offsets at the cutoff have to come from the log. Their events are read
// backwards from there. A partition without one since the start of the page has passed none of its messages, and stays at 0.
type soughtCursors map[string][]int

func (sought soughtCursors) learn(s *streamProgress, d *pointData) {
	sought[d.Point] = slices.DeleteFunc(sought[d.Point], func(partition int) bool {
		next, isSet := d.nextOf(partition)
		s.points[d.Point].next[partition] = next
		return isSet
	})
	if len(sought[d.Point]) == 0 {
		delete(sought, d.Point)
	}
}

// streamPointsSQL returns the present cursors of a stream's points, and whether an event after the position $2 may have moved them,
// or even have moved them back.
const streamPointsSQL = `-- queries.streamPoints
with changed as materialized (
    select e.data ->> 'point' as name, bool_or(e.kind = 'point.created' or e.kind = 'point.reset') as restarted
    from leat_core.rare_events('{point.created,point.committed,point.reset,point.altered}', array[$1::integer], $2) e
    group by 1
)
select p.name, p.match, p.name in (select x.name from changed x), p.name in (select x.name from changed x where x.restarted),
       array(select c.next_offset from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name order by c.partition),
       (select s.first_offset from leat.streams s where s.channel_id = p.channel_id)
from leat.points p
where p.channel_id = $1`

// pointEventsPageSize is the limit of earlierPointEventsSQL.
const pointEventsPageSize = 256

// earlierPointEventsSQL returns the last events of some points in a range of positions, the newest first.
const earlierPointEventsSQL = `-- queries.earlierPointEvents
select e.position, e.data
from unnest('{point.created,point.committed,point.reset,point.altered}'::leat.event_kind[]) k (kind)
cross join lateral (
    select e.position, e.data
    from leat.events e
    where e.kind = k.kind and e.channel_id = $3 and e.position between $1 and $2 and e.data is not null and leat_core.is_rare(e.kind, e.data)
      and e.data ->> 'point' = any ($4::text[])
    order by e.position desc
    limit $5
) e
order by e.position desc
limit $5`

func (l *liveEffectLog) streamProgress(ctx context.Context, c *channelIncarnation, cutoff domain.Position) (*streamProgress, error) {
	s := &streamProgress{points: map[string]*pointProgress{}}
	sought := soughtCursors{}
	_, err := stmt.WithGenericPlan(ctx, l.db.Pool, func(row pgx.CollectableRow) (name string, err error) {
		var p pointProgress
		err = row.Scan(&name, &p.match, &p.changedSince, &p.restartedSince, &p.next, &s.firstOffset)
		if p.changedSince {
			clear(p.next)
			sought[name] = allPartitions(&p)
		}
		s.points[name] = &p
		return name, err
	}, streamPointsSQL, c.id, cutoff)
	for _, part := range slices.Backward(l.partitionRanges) {
		for high := min(part.High, cutoff); err == nil && len(sought) > 0 && high >= part.Low; {
			var positions []domain.Position
			positions, err = stmt.WithCustomPlan(ctx, l.db.Pool, func(row pgx.CollectableRow) (p domain.Position, err error) {
				var d pointData
				if err = row.Scan(&p, &d); err == nil {
					sought.learn(s, &d)
				}
				return p, err
			}, earlierPointEventsSQL, part.Low, high, c.id, slices.Collect(maps.Keys(sought)), pointEventsPageSize)
			if len(positions) < pointEventsPageSize {
				break
			}
			high = positions[len(positions)-1] - 1
		}
	}
	return s, err
}

func allPartitions(p *pointProgress) (all []int) {
	for partition := range p.next {
		all = append(all, partition)
	}
	return all
}

// streamProgress is called only for an archive alone, which has no cursors but those in its events.
func (a *archivedEffectLog) streamProgress(_ context.Context, c *channelIncarnation, cutoff domain.Position) (s *streamProgress, err error) {
	var stream *archive.Channel
	for found, known := range a.channels {
		if known == c {
			stream = found
		}
	}
	s = &streamProgress{points: map[string]*pointProgress{}}
	if s.firstOffset, err = a.Files.FirstOffset(stream); err != nil {
		return nil, err
	}
	scan := func(low domain.Position, backwards bool, kinds []domain.Kind, visit func(domain.Kind, *pointData) (more bool)) error {
		return a.Files.Scan(&archive.Query{Kinds: kinds}, max(low, stream.Declared), cutoff, backwards, func(e *wire.Event) (bool, error) {
			if e.Channel != c.name || !slices.Contains(kinds, domain.Kind(e.Kind)) {
				return true, nil
			}
			var d pointData
			if err := json.Unmarshal(e.Data, &d); err != nil {
				return false, err
			}
			return visit(domain.Kind(e.Kind), &d), nil
		})
	}
	// If retention had dropped the stream's declaration before the archive began, only their commits reveal the older points.
	kinds := []domain.Kind{eventstore.PointCreated, eventstore.PointAltered, eventstore.PointDeleted}
	if stream.Declared < a.Files.First {
		kinds = append(kinds, eventstore.PointCommitted)
	}
	if err := scan(a.Files.First, false, kinds, s.applySettings); err != nil || len(s.points) == 0 {
		return s, err
	}
	sought := soughtCursors{}
	for name, p := range s.points {
		sought[name] = allPartitions(p)
	}
	kinds = []domain.Kind{eventstore.PointCreated, eventstore.PointCommitted, eventstore.PointReset, eventstore.PointAltered}
	return s, scan(a.Low, true, kinds, func(_ domain.Kind, d *pointData) bool {
		sought.learn(s, d)
		return len(sought) > 0
	})
}

// applySettings follows the points' existence, partitions and filters through their events, in order.
func (s *streamProgress) applySettings(kind domain.Kind, d *pointData) (more bool) {
	if kind == eventstore.PointDeleted {
		delete(s.points, d.Point)
		return true
	}
	p := cmp.Or(s.points[d.Point], &pointProgress{})
	s.points[d.Point] = p
	partitions := max(1, d.Partitions, len(p.next))
	for partition := range d.Positions {
		partitions = max(partitions, partition+1)
	}
	if partitions > len(p.next) {
		p.next = make([]domain.Offset, partitions)
	}
	if d.Match != nil {
		var match *spec.Match
		_ = json.Unmarshal(d.Match, &match) // the broker has checked it; null removes the filter
		p.match = match
	}
	return true
}
