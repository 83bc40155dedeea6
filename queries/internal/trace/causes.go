package trace

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/stmt"
)

// causedMessageFinder returns the messages caused by any of the given messages, in ID order, up to limit.
type causedMessageFinder = func(ctx context.Context, causes []domain.MessageID, limit int) ([]domain.MessageID, error)

// maxRecentCauseEvents is the maximum number of events that a reader scans itself when the projection lags.
const maxRecentCauseEvents = 100_000

// CausesGenerationSQL selects the generation of the "causes" projection that queries read.
const CausesGenerationSQL = `(select p.generation from leat.projections p where p.name = 'causes' and p.state = 'live')`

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
    where m.generation = ` + CausesGenerationSQL + ` and m.cause = c.id
    order by m.effect
    limit $2
) e
order by 1
limit $2`

// newCausedMessageFinder returns a function that finds the messages caused by given messages. It combines the "causes" projection
// with a scan of newer events. complete is false if the projection lags too far to scan them all.
func newCausedMessageFinder(ctx context.Context, v *history.View) (find causedMessageFinder, complete bool, err error) {
	recent := map[domain.MessageID][]domain.MessageID{}
	complete = true
	err = v.ReadCurrentState(func(db *history.Database) error {
		_, err := stmt.WithGenericPlan(ctx, db.Pool, func(row pgx.CollectableRow) (none struct{}, err error) {
			var causes, effects []domain.MessageID
			err = row.Scan(&causes, &effects, &complete)
			for i, effect := range effects {
				recent[causes[i]] = append(recent[causes[i]], effect)
			}
			return none, err
		}, recentCausesSQL, maxRecentCauseEvents)
		return err
	})
	return func(ctx context.Context, causes []domain.MessageID, limit int) ([]domain.MessageID, error) {
		var effects []domain.MessageID
		later := history.Range{Low: history.Infinity, High: history.Infinity} // a message is always newer than its cause
		for _, id := range causes {
			effects = append(effects, recent[id]...)
			later.Low = min(later.Low, domain.Position(id))
		}
		add := func(more []domain.MessageID, err error) error {
			effects = append(effects, more...)
			return err
		}
		err := v.ReadAll(later, history.Readers{
			InDatabase: func(db *history.Database, _ history.Range) error {
				return add(stmt.WithGenericPlan(ctx, db.Pool, pgx.RowTo[domain.MessageID], causedMessagesSQL, stmt.Int64s(causes), limit))
			},
			InArchive: func(a *history.Archive, _ history.Range) error { return add(a.Files.Effects(causes, a.End, limit)) },
		})
		slices.Sort(effects)
		effects = slices.Compact(effects)
		return effects[:min(len(effects), limit)], err
	}, complete, err
}

// ReadEffects returns the messages caused by any of the given messages, in ID order, up to limit.
func ReadEffects(ctx context.Context, log *history.Log, causes []domain.MessageID, limit int) (effects []domain.MessageID, err error) {
	err = log.ReadOnPrimary(archive.AsScan(ctx), func(v *history.View) error {
		find, complete, err := newCausedMessageFinder(ctx, v)
		if err != nil {
			return err
		}
		if !complete {
			if why, _ := v.CausesLagReason(ctx); why == history.LagReasonTransaction {
				return domain.NewError(domain.Busy, "Not all effects can be found while a transaction that has published is open. leat doctor names it.")
			}
			return domain.NewError(domain.Busy, "The projection causes is too far behind to find all effects. leat projection list shows its lag.")
		}
		effects, err = find(ctx, causes, limit)
		return err
	})
	return effects, stmt.Wrap(err, "find the effects of messages")
}
