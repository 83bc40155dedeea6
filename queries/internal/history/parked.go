package history

import (
	"context"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// parkingEventsSQL groups the messages, so that neighbors in a stream share one search.
const parkingEventsSQL = `-- queries.parkingEvents
select ` + record.EventColumns + `
from (
    select m.channel, array_agg(m.id) as ids, array_agg(m.place) as offsets
    from unnest($1::bigint[], $2::integer[], $3::bigint[]) m (id, channel, place)
    group by m.channel, m.id / ` + lateEventDistanceSQL + `
    having leat_core.may_have_parked(m.channel, min(m.id))
) g
cross join lateral leat_core.parking_events(g.channel, g.ids, g.offsets) e` + joinChannelNameSQL

// parkingEvents returns the events with which replication points have parked messages, by message and in any order. The search for
// a message's other events may find some of them too, but it ends with the transaction that wrote the message to its stream.
func (db *Database) parkingEvents(ctx context.Context, list []record.Creation) (map[domain.MessageID][]record.Event, error) {
	var (
		ids, offsets []int64
		channels     []int32
	)
	for i := range list {
		if b := &list[i]; b.Offset != nil {
			ids = append(ids, int64(b.ID))
			channels = append(channels, int32(b.ChannelID))
			offsets = append(offsets, int64(*b.Offset))
		}
	}
	byMessage := map[domain.MessageID][]record.Event{}
	if len(ids) == 0 {
		return byMessage, nil
	}
	err := stmt.EachWithGenericPlan(ctx, db.Pool, record.ScanEvent, func(e *record.Event) error {
		byMessage[e.MessageIDs[0]] = append(byMessage[e.MessageIDs[0]], *e)
		return nil
	}, parkingEventsSQL, ids, channels, offsets)
	return byMessage, err
}
