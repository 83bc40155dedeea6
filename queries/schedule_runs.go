package queries

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/stmt"
)

// runOutcome says what has become of the message of a schedule, and of its copies.
type runOutcome struct {
	expiredIn string // a queue in which one of them has expired
	failed    bool   // one was discarded, removed or unroutable
	open      bool   // one is still in a queue, so the outcome may change
}

// endedRuns remembers the outcomes that cannot change, because the alerts ask for them every few seconds.
type endedRuns struct {
	mu        sync.Mutex
	byMessage map[eventstore.MessageID]runOutcome
}

// runsToCheckSQL leaves out the schedules whose messages cannot have expired, and runs that only the archive has.
const runsToCheckSQL = `-- queries.runsToCheck
with expiring as materialized (
    select t.channel_id from leat.channel_totals t where t.generation = ` + liveStatisticsSQL + ` and t.expired > 0
)
select s.name,
       coalesce((select e.position from leat_core.event(s.message_id) e), 0),
       coalesce((select e.position from leat_core.event(s.previous_message_id) e where s.previous_message_id is not null), 0)
from leat.schedules s
join leat.channels c on c.id = s.channel_id
where s.message_id is not null
  and (c.id in (select x.channel_id from expiring x) or c.linked and exists (select from expiring))`

// ExpiredRuns returns, by schedule, the queue in which its last run has expired. While the last run has not succeeded, an expiry of
// the one before counts too.
func (q *Queries) ExpiredRuns(ctx context.Context) (map[string]string, error) {
	type lastRuns struct {
		Schedule       string
		Last, Previous eventstore.MessageID
	}
	schedules, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[lastRuns], runsToCheckSQL)
	if err != nil {
		return nil, stmt.Wrap(err, "list the runs of schedules")
	}
	var wanted []eventstore.MessageID
	for _, s := range schedules {
		wanted = append(wanted, s.Last, s.Previous)
	}
	outcomes, err := q.runOutcomes(ctx, wanted)
	if err != nil {
		return nil, err
	}
	expired := map[string]string{}
	for _, s := range schedules {
		run := outcomes[s.Last]
		if run.expiredIn == "" && (run.open || run.failed) {
			run = outcomes[s.Previous]
		}
		if run.expiredIn != "" {
			expired[s.Schedule] = run.expiredIn
		}
	}
	return expired, nil
}

// runOutcomes also remembers what it has read before an error, so that a caller with a short timeout gets further each time.
func (q *Queries) runOutcomes(ctx context.Context, runs []eventstore.MessageID) (map[eventstore.MessageID]runOutcome, error) {
	outcomes := q.endedRuns.among(runs)
	defer q.endedRuns.replace(outcomes)
	for _, id := range runs {
		if _, known := outcomes[id]; known || id == 0 {
			continue
		}
		outcome, err := q.readRunOutcome(ctx, id)
		if refusal, ok := errors.AsType[*eventstore.Error](err); ok && !refusal.Code.Temporary() {
			continue // the log has lost a part of the message's history, which must not hide all other alerts
		}
		if err != nil {
			return nil, err
		}
		outcomes[id] = outcome
	}
	return outcomes, nil
}

func (q *Queries) readRunOutcome(ctx context.Context, id eventstore.MessageID) (outcome runOutcome, err error) {
	family, err := q.Lineage(ctx, id, LineageFilter{Limit: MaxLimit})
	if err != nil {
		return outcome, err
	}
	forwarded := map[eventstore.MessageID]bool{} // such a copy stays in its dead-letter channel, even if the message succeeds later
	for _, m := range family.Members {
		forwarded[m.ID] = m.Cause == CauseDeadLetter || forwarded[m.ParentID]
		if forwarded[m.ID] {
			continue
		}
		if m.State == "" { // a lineage does not tell the state after a long history
			message, err := q.Message(ctx, m.ID)
			if err != nil {
				return outcome, err
			}
			m.State = message.State
		}
		switch m.State {
		case Expired:
			outcome.expiredIn = m.Channel
		case Ready, Delayed, InFlight, Dead:
			outcome.open = true
		case Discarded, Purged, Deleted, Unroutable:
			outcome.failed = true
		}
	}
	return outcome, nil
}

func (e *endedRuns) among(runs []eventstore.MessageID) map[eventstore.MessageID]runOutcome {
	e.mu.Lock()
	defer e.mu.Unlock()
	known := map[eventstore.MessageID]runOutcome{}
	for _, id := range runs {
		if outcome, ok := e.byMessage[id]; ok {
			known[id] = outcome
		}
	}
	return known
}

func (e *endedRuns) replace(outcomes map[eventstore.MessageID]runOutcome) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.byMessage = maps.Clone(outcomes)
	maps.DeleteFunc(e.byMessage, func(_ eventstore.MessageID, o runOutcome) bool { return o.open })
}
