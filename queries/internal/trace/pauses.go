package trace

import (
	"cmp"
	"context"
	"encoding/json"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// pausesSQL finds the events that paused or resumed queues, plus the first event with each queue's policy. Every
// channel.altered event stores the whole policy, so pauses are detected by comparing consecutive events. A queue's
// declaration is fetched by its position, because a search would open every log partition: temporary queues leave
// declarations in all of them.
const pausesSQL = `-- queries.pauses
select a.channel_id,
       a.position,
       a.at,
       a.kind::text,
       coalesce(a.actor, ''),
       jsonb_build_object('paused', a.paused),
       a.paused
from (
    select e.*,
           e.data ->> 'paused' as paused,
           lag(e.data ->> 'paused') over (partition by e.channel_id order by e.position) as before
    from (
        select e.* from leat.channels c, leat_core.event(c.epoch) e where c.id = any ($1) and e.kind = 'channel.declared'
        union all
        select * from leat_core.rare_events('{channel.altered}', $1, (select min(c.epoch) from leat.channels c where c.id = any ($1)))
    ) e
) a
where a.paused <> a.before or (a.paused is not null and a.before is null)
order by a.position`

func livePauses(ctx context.Context, db *history.Database, list []record.Creation) ([][]pauseStateEvent, error) {
	_, ids, _ := record.MessageParameters(list)
	all, err := stmt.Collect(ctx, db.Pool, scanPauseStateEvent, pausesSQL, slices.Compact(slices.Sorted(slices.Values(ids))))
	channels := map[domain.ChannelID][]pauseStateEvent{}
	for _, e := range all {
		channels[e.ChannelID] = append(channels[e.ChannelID], e)
	}
	pauses := make([][]pauseStateEvent, len(list))
	for i := range list {
		pauses[i] = channels[list[i].ChannelID]
	}
	return pauses, err
}

// prependArchivedPauses puts the archived events of the queue of each message before those in pauses.
func prependArchivedPauses(a *history.Archive, list []record.Creation, pauses [][]pauseStateEvent) error {
	for n := range list {
		c, err := a.Files.Channel(list[n].Channel, list[n].Position)
		if err != nil {
			return err
		}
		if c.Deleted > 0 && c.Deleted < list[n].Position { // an earlier channel of the same name
			continue
		}
		var earlier []pauseStateEvent
		for _, e := range c.Settings {
			var data struct {
				Paused *string `json:"paused"`
			}
			if e.Position <= a.End && json.Unmarshal(e.Data, &data) == nil && data.Paused != nil {
				shown := eventstore.Event{
					Position: e.Position, At: e.At, Kind: domain.Kind(e.Kind), Actor: e.Actor,
					Data: record.JSONBObject{"paused": record.ParseJSONBObject(e.Data)["paused"]}.Marshal(),
				}
				earlier = append(earlier, pauseStateEvent{record.Event{Event: shown}, *data.Paused})
			}
		}
		pauses[n] = append(earlier, pauses[n]...)
	}
	return nil
}

// addPauses adds each queue's pause and resume events to the histories of the lineage's messages in that queue. These
// events delay messages but do not list their IDs, so they need a separate lookup.
func (f *family) addPauses(ctx context.Context) error {
	var queued []record.Creation
	oldest := domain.MessageID(history.Infinity)
	for _, r := range f.members {
		if !r.creation.InExchangeOrStream() {
			queued = append(queued, r.creation)
			oldest = min(oldest, r.ID)
		}
	}
	pauses := make([][]pauseStateEvent, len(queued))
	err := f.view.ReadAll(f.view.ContextOf(oldest), history.Readers{
		InDatabase: func(db *history.Database, _ history.Range) (err error) {
			pauses, err = livePauses(ctx, db, queued)
			return err
		},
		InArchive: func(a *history.Archive, _ history.Range) error { return prependArchivedPauses(a, queued, pauses) },
	})
	if err != nil {
		return err
	}
	for i := range queued {
		f.members[queued[i].ID].addPauses(pauseChanges(pauses[i]))
	}
	return nil
}

// pauseStateEvent is an event that sets a queue's policy, and so may pause or resume the queue.
type pauseStateEvent struct {
	record.Event
	reason string // "": the queue is not paused
}

func scanPauseStateEvent(row pgx.CollectableRow) (e pauseStateEvent, err error) {
	err = row.Scan(&e.ChannelID, &e.Position, &e.At, &e.Kind, &e.Actor, &e.Data, &e.reason)
	return e, err
}

// pauseChanges returns the events that began or ended a pause.
func pauseChanges(all []pauseStateEvent) (list []pauseStateEvent) {
	reason := ""
	for _, e := range all {
		if e.reason != reason {
			list = append(list, e)
			reason = e.reason
		}
	}
	return list
}

// addPauses adds to a message's history the events that paused or resumed its queue while it was there, and any pause
// already in effect when it arrived. pauses must be in order.
func (r *lineageNode) addPauses(pauses []pauseStateEvent) {
	begin, end := domain.Position(r.ID), domain.Position(math.MaxInt64)
	switch r.State {
	case record.Ready, record.Delayed, record.InFlight:
	default:
		end = max(begin, r.lastPosition)
	}
	for i, e := range pauses {
		lasts := e.reason != "" && (i+1 == len(pauses) || pauses[i+1].Position > begin)
		if e.Position < end && (e.Position > begin || lasts) {
			e.Channel = r.Channel
			r.Events = append(r.Events, e.Event)
		}
	}
	slices.SortFunc(r.Events, func(a, b record.Event) int { return cmp.Compare(a.Position, b.Position) })
}
