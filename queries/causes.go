package queries

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// causedMessageFinder returns the messages caused by any of the given messages, in ID order, up to limit.
type causedMessageFinder = func(ctx context.Context, causes []eventstore.MessageID, limit int) ([]eventstore.MessageID, error)

// maxRecentCauseEvents is the maximum number of events that a reader scans itself when the projection lags.
const maxRecentCauseEvents = 100_000

const causesGenerationSQL = `(select p.generation from leat.projections p where p.name = 'causes' and p.state = 'live')`

// recentCausesSQL scans the log for causedBy links that the "causes" projection has not processed yet. It returns the
// causing and the caused message IDs, and whether the scan was complete.
const recentCausesSQL = `-- queries.recentCauses
with checkpoint as materialized (
    select coalesce(max(p.position), 0) as position from leat.projections p where p.name = 'causes' and p.state = 'live'
)
select array_agg(c.id) filter (where c.id is not null),
       array_agg(e.position) filter (where c.id is not null),
       coalesce(max(e.n), 0) < $1 and not exists (
           select from checkpoint p, leat_core.next_event(p.position + 1) n where n.position < leat_core.active_from())
from (
    select e.position, e.data -> 'causedBy' as causes, row_number() over (order by e.position) as n
    from leat_core.active_events() e
    where e.position > (select p.position from checkpoint p)
    order by e.position
    limit $1::bigint
) e
cross join lateral (select unnest(leat_core.cause_ids(e.causes) || null::bigint)) c (id)
where e.causes is not null or e.n = $1`

const causedMessagesSQL = `-- queries.causedMessages
select distinct e.effect
from unnest($1::bigint[]) c (id)
cross join lateral (
    select m.effect from leat.message_causes m
    where m.generation = ` + causesGenerationSQL + ` and m.cause = c.id
    order by m.effect
    limit $2
) e
order by 1
limit $2`

// newCausedMessageFinder returns a function that finds the messages caused by given messages. It combines the "causes" projection
// with a scan of newer events. complete is false if the projection lags too far to scan them all.
func newCausedMessageFinder(ctx context.Context, v *logView) (find causedMessageFinder, complete bool, err error) {
	recent := map[eventstore.MessageID][]eventstore.MessageID{}
	complete = true
	err = v.readCurrentState(func(db *database) error {
		_, err := queryWithGenericPlan(ctx, db.pool, func(row pgx.CollectableRow) (none struct{}, err error) {
			var causes, effects []eventstore.MessageID
			err = row.Scan(&causes, &effects, &complete)
			for i, effect := range effects {
				recent[causes[i]] = append(recent[causes[i]], effect)
			}
			return none, err
		}, recentCausesSQL, maxRecentCauseEvents)
		return err
	})
	return func(ctx context.Context, causes []eventstore.MessageID, limit int) ([]eventstore.MessageID, error) {
		var effects []eventstore.MessageID
		later := positionRange{infinitePosition, infinitePosition} // a message is always newer than its cause
		for _, id := range causes {
			effects = append(effects, recent[id]...)
			later.low = min(later.low, eventstore.Position(id))
		}
		add := func(more []eventstore.MessageID, err error) error {
			effects = append(effects, more...)
			return err
		}
		err := v.readAll(later, partReaders{
			inDatabase: func(db *database, _ positionRange) error {
				return add(queryWithGenericPlan(ctx, db.pool, pgx.RowTo[eventstore.MessageID], causedMessagesSQL, int64s(causes), limit))
			},
			inArchive: func(a *archivedLog, _ positionRange) error { return add(a.archive.Effects(causes, a.end, limit)) },
		})
		slices.Sort(effects)
		effects = slices.Compact(effects)
		return effects[:min(len(effects), limit)], err
	}, complete, err
}

// readEffects returns the messages caused by any of the given messages, in ID order, up to limit.
func readEffects(ctx context.Context, log *eventLog, causes []eventstore.MessageID, limit int) (effects []eventstore.MessageID, err error) {
	err = log.runOnPrimaryOrArchive(ctx, func(v *logView) error {
		find, complete, err := newCausedMessageFinder(ctx, v)
		if err != nil {
			return err
		}
		if !complete {
			if why, _ := v.causesLagReason(ctx); why == lagReasonTransaction {
				return eventstore.NewError(eventstore.Busy, "Not all effects can be found while a transaction that has published is open. leat doctor names it.")
			}
			return eventstore.NewError(eventstore.Busy, "The projection causes is too far behind to find all effects. leat projection list shows its lag.")
		}
		effects, err = find(ctx, causes, limit)
		return err
	})
	return effects, wrapPgError(err, "find the effects of messages")
}
