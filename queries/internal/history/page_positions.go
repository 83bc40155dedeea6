package history

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

const (
	// minNeighbors is the number of messages from which one scan is cheaper than a search for each.
	minNeighbors = 16
	// minLateNeighbors is that number for messages that have not ended within a sweep, whose searches have further to go.
	minLateNeighbors = 3
	// maxSearchesPerStatement keeps statements short, although the search for each message may pass a backlog.
	maxSearchesPerStatement = 50
)

// findPositions finds the events that the database has of each message. It takes them from the sweep if the message has ended
// there, or else from a scan of its channel. What these cannot tell is left to a search for each message.
func (l *pageLoader) findPositions(ctx context.Context, list []*loadedMessage) error {
	all := make([]*neighbor, len(list))
	for i, m := range list {
		all[i] = &neighbor{loadedMessage: m}
	}
	slices.SortFunc(all, func(a, b *neighbor) int { return cmp.Compare(a.ID, b.ID) })
	open, err := l.followSweep(all)
	if err != nil {
		return err
	}
	if err := l.scanChannels(ctx, open); err != nil {
		return err
	}
	var scattered []*loadedMessage
	for _, n := range all {
		if n.irregular {
			l.clearPositions(n.loadedMessage)
			scattered = append(scattered, n.loadedMessage)
		}
	}
	if err := l.addRepublishes(ctx, slices.DeleteFunc(all, func(n *neighbor) bool { return n.irregular })); err != nil {
		return err
	}
	for part := range slices.Chunk(scattered, maxSearchesPerStatement) {
		if err := l.searchEach(ctx, part); err != nil {
			return err
		}
	}
	return l.addParkings(ctx, list)
}

// addParkings adds the events with which replication points have parked the messages.
func (l *pageLoader) addParkings(ctx context.Context, list []*loadedMessage) error {
	parked, err := l.view.db.parkingEvents(ctx, creationsOf(list))
	if err != nil {
		return err
	}
	for _, m := range list {
		for _, e := range parked[m.ID] {
			if err := l.addPosition(m, l.keep(&e).Position); err != nil {
				return err
			}
		}
	}
	return nil
}

// followSweep follows messages through the events of the sweep, and returns those for which a scan of their channel may be cheaper
// than a search.
func (l *pageLoader) followSweep(list []*neighbor) (open []*neighbor, err error) {
	for _, n := range list {
		if err := l.restart(n); err != nil {
			return nil, err
		}
		events, swept := l.swept[n.ID]
		for _, e := range events {
			if err := l.addEvent(n, e); err != nil {
				return nil, err
			}
		}
		// Between consecutive messages lie mostly the events of other channels, which a scan skips.
		n.irregular = n.irregular || !swept && !l.Consecutive
		if !n.isDecided() {
			open = append(open, n)
		}
	}
	return open, nil
}

// scanChannels scans a channel wherever enough of some sorted messages lie in it, and marks the others as irregular.
func (l *pageLoader) scanChannels(ctx context.Context, list []*neighbor) error {
	slices.SortStableFunc(list, func(a, b *neighbor) int { return cmp.Compare(a.ChannelID, b.ChannelID) })
	first := 0
	for i, n := range list {
		if next := i + 1; next < len(list) && list[next].ChannelID == n.ChannelID && list[next].ID-n.ID <= lateEventDistance {
			continue
		}
		group := list[first : i+1]
		first = i + 1
		enough := minNeighbors
		if _, swept := l.swept[n.ID]; swept {
			enough = minLateNeighbors
		}
		if len(group) < enough {
			for _, n := range group {
				n.irregular = true
			}
		} else if err := l.scanToEnd(ctx, slices.Clone(group)); err != nil {
			return err
		}
	}
	return nil
}

// historyPositionsSQL is the search of familyEventsSQL, without its limits for each message.
const historyPositionsSQL = `-- queries.historyPositions
select m.n,
       s.position
from (
    select u.*, u.id as after, null::bigint as most
    from unnest($1::bigint[], $2::integer[], $3::boolean[], $4::bigint[]) with ordinality u (id, channel, unsettled, death, n)
) m
cross join lateral (
    ` + scanNearbyEventsSQL + `
    (` + nearbyEventPositionsSQL + `)
    union all
    (` + lateEventsSQL + `)
    union all
    (` + republishEventsSQL + `)
    union all
    (` + erasureEventSQL + `)
) s
limit $5`

// searchEach searches for the events of each message separately, but in one statement.
func (l *pageLoader) searchEach(ctx context.Context, list []*loadedMessage) error {
	args, err := l.view.db.searchArguments(ctx, creationsOf(list))
	if err != nil {
		return err
	}
	type row struct {
		Ordinal  int
		Position domain.Position
	}
	return stmt.EachWithGenericPlan(ctx, l.view.db.Pool, pgx.RowToStructByPos[row], func(r *row) error {
		return l.addPosition(list[r.Ordinal-1], r.Position)
	}, historyPositionsSQL, append(args, l.eventsLeft()+1)...)
}

func (l *pageLoader) addPosition(m *loadedMessage, p domain.Position) error {
	m.positions = append(m.positions, p)
	return l.reserve(record.DecodedEventBytes)
}

// clearPositions discards the result of a search that has to be repeated.
func (l *pageLoader) clearPositions(m *loadedMessage) {
	l.bytes -= len(m.positions) * record.DecodedEventBytes
	m.positions = nil
}
