package history

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

const (
	// minNeighbors is the number of messages from which one scan of their channel is cheaper than a search for each.
	minNeighbors = 16
	// maxNeighborDistance is the number of positions that a scan passes for the cost of one message's search.
	maxNeighborDistance = 64
	// maxSearchesPerStatement keeps statements short, although the search for each message may pass a backlog.
	maxSearchesPerStatement = 50
)

// findPositions finds the events that the database has of each message.
func (l *pageLoader) findPositions(ctx context.Context, list []*loadedMessage) error {
	var scattered []*loadedMessage
	for _, group := range l.groupNeighbors(list) {
		if len(group) < minNeighbors {
			scattered = append(scattered, group...)
			continue
		}
		irregular, err := l.scanNeighbors(ctx, group)
		if err != nil {
			return err
		}
		scattered = append(scattered, irregular...)
	}
	for part := range slices.Chunk(scattered, maxSearchesPerStatement) {
		if err := l.searchEach(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// groupNeighbors groups the messages that lie close together in one channel. Each group is sorted by ID.
func (l *pageLoader) groupNeighbors(list []*loadedMessage) (groups [][]*loadedMessage) {
	distance := eventstore.MessageID(maxNeighborDistance)
	if l.Consecutive { // the positions between them are mostly those of other channels, which a scan skips
		distance = lateEventDistance
	}
	list = slices.SortedFunc(slices.Values(list), func(a, b *loadedMessage) int {
		return cmp.Or(cmp.Compare(a.ChannelID, b.ChannelID), cmp.Compare(a.ID, b.ID))
	})
	first := 0
	for i, m := range list {
		if next := i + 1; next == len(list) || list[next].ChannelID != m.ChannelID || list[next].ID-m.ID > distance {
			groups = append(groups, list[first:next])
			first = next
		}
	}
	return groups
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
		Position eventstore.Position
	}
	return stmt.EachWithGenericPlan(ctx, l.view.db.Pool, pgx.RowToStructByPos[row], func(r *row) error {
		return l.addPosition(list[r.Ordinal-1], r.Position)
	}, historyPositionsSQL, append(args, l.eventsLeft()+1)...)
}

func (l *pageLoader) addPosition(m *loadedMessage, p eventstore.Position) error {
	m.positions = append(m.positions, p)
	return l.reserve(record.DecodedEventBytes)
}

// clearPositions discards the result of a search that has to be repeated.
func (l *pageLoader) clearPositions(m *loadedMessage) {
	l.bytes -= len(m.positions) * record.DecodedEventBytes
	m.positions = nil
}
