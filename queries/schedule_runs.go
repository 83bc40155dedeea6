package queries

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// maxRereadRuns is how many provisional outcomes one call of ExpiredRuns reads again.
const maxRereadRuns = 20

// runOutcome says what has become of the message of a schedule, and of its copies.
type runOutcome struct {
	expiredIn   string // a queue in which one of them has expired
	unfinished  bool   // one has failed, was removed or unroutable, or is still in a queue
	provisional bool   // the outcome may change
	readAt      time.Time
}

// knownRuns remembers outcomes, because the alerts ask for them every few seconds.
type knownRuns struct {
	mu        sync.Mutex
	byMessage map[domain.MessageID]runOutcome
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
		Last, Previous domain.MessageID
	}
	schedules, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[lastRuns], runsToCheckSQL)
	if err != nil {
		return nil, stmt.Wrap(err, "list the runs of schedules")
	}
	var wanted []domain.MessageID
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
		if run.expiredIn == "" && run.unfinished {
			run = outcomes[s.Previous]
		}
		if run.expiredIn != "" {
			expired[s.Schedule] = run.expiredIn
		}
	}
	return expired, nil
}

// runOutcomes also remembers what it has read before an error, so that a caller with a short timeout gets further each time.
func (q *Queries) runOutcomes(ctx context.Context, runs []domain.MessageID) (map[domain.MessageID]runOutcome, error) {
	outcomes := q.knownRuns.among(runs)
	defer q.knownRuns.replace(outcomes)
	for _, id := range runsToRead(runs, outcomes) {
		outcome, err := q.readRunOutcome(ctx, id)
		if refusal, ok := errors.AsType[*domain.Error](err); ok && !refusal.Code.Temporary() {
			outcome = runOutcome{provisional: true} // the log has lost a part of the message's history, which must not hide all other alerts
		} else if err != nil {
			return nil, err
		}
		outcome.readAt = time.Now()
		outcomes[id] = outcome
	}
	return outcomes, nil
}

// runsToRead returns the new runs, and those provisional ones that were read longest ago.
func runsToRead(runs []domain.MessageID, known map[domain.MessageID]runOutcome) []domain.MessageID {
	var unknown, provisional []domain.MessageID
	for _, id := range runs {
		switch outcome, ok := known[id]; {
		case !ok && id != 0:
			unknown = append(unknown, id)
		case outcome.provisional:
			provisional = append(provisional, id)
		}
	}
	slices.SortStableFunc(provisional, func(a, b domain.MessageID) int { return known[a].readAt.Compare(known[b].readAt) })
	return append(unknown, provisional[:min(len(provisional), maxRereadRuns)]...)
}

func (q *Queries) readRunOutcome(ctx context.Context, id domain.MessageID) (outcome runOutcome, err error) {
	family, err := q.Lineage(ctx, id, LineageFilter{Limit: MaxLimit})
	if err != nil {
		return outcome, err
	}
	ended := map[domain.MessageID]bool{} // the dead-letter copies of these do not count: they stay, even if the message succeeds later
	forwarded := map[domain.MessageID]bool{}
	ignored := map[domain.MessageID]bool{}
	for _, m := range family.Members {
		ignored[m.ID] = ignored[m.ParentID] || m.Cause == CauseDeadLetter && ended[m.ParentID] || m.SideCopy && forwarded[m.ParentID]
		forwarded[m.ID] = m.Forwarded != nil
		if ignored[m.ID] {
			continue
		}
		if m.State == "" { // a lineage does not tell the state after a long history
			message, err := q.Message(ctx, m.ID)
			if err != nil {
				return outcome, err
			}
			m.State = message.State
		}
		state, err := q.stateInRun(ctx, &family, &m)
		if err != nil {
			return outcome, err
		}
		ended[m.ID] = state != Routed
		switch state {
		case Expired:
			outcome.expiredIn = m.Channel
		case Ready, Delayed, InFlight, Dead, Discarded, Purged, Deleted, Unroutable:
			outcome.unfinished = true
		}
		switch m.State {
		case Ready, Delayed, InFlight, Dead:
			outcome.provisional = true
		case Redriven: // it may be returned, or its queue may turn out to be no delay queue
			outcome.provisional = outcome.provisional || state != Redriven
		}
	}
	return outcome, nil
}

// stateInRun returns what the state of a message means for its run. A dead letter, kept or forwarded, is Routed if its copy is on
// its way, and otherwise Expired if that is why it died, or else Dead.
func (q *Queries) stateInRun(ctx context.Context, family *Lineage, m *Member) (State, error) {
	hasCopy := func(causes ...string) bool {
		return slices.ContainsFunc(family.Members, func(c Member) bool { return c.ParentID == m.ID && slices.Contains(causes, c.Cause) })
	}
	if m.State != Dead && m.State != Redriven || hasCopy(record.CauseRedrive, CauseCorrection) { // an operator's copy decides
		return m.State, nil
	}
	if m.Forwarded != nil && m.Forwarded.Outcome != ForwardFailed {
		return Routed, nil
	}
	reason, err := q.reasonOfDeath(ctx, m)
	if err != nil || reason != "expired" {
		return Dead, err
	}
	if m.Forwarded != nil || !hasCopy(CauseDeadLetter) {
		return Expired, nil
	}
	if delays, err := q.MayDelay(ctx, m.Channel); err != nil || delays { // a delay queue may keep what it has passed on
		return Routed, err
	}
	return Expired, nil
}

// reasonOfDeath returns why a message was last dead-lettered.
func (q *Queries) reasonOfDeath(ctx context.Context, m *Member) (reason string, err error) {
	events := m.Events
	next := m.NextEvents
	for {
		for _, e := range events {
			if e.Kind == eventstore.MessageDeadLettered {
				reason, _, _ = record.FailureOf(e.Data)
			}
		}
		if next == "" {
			return reason, nil
		}
		var page History
		if page, next, err = q.History(ctx, m.ID, HistoryFilter{Cursor: next, Limit: MaxLimit}); err != nil {
			return "", err
		}
		events = page.Events
	}
}

func (k *knownRuns) among(runs []domain.MessageID) map[domain.MessageID]runOutcome {
	k.mu.Lock()
	defer k.mu.Unlock()
	known := map[domain.MessageID]runOutcome{}
	for _, id := range runs {
		if outcome, ok := k.byMessage[id]; ok {
			known[id] = outcome
		}
	}
	return known
}

func (k *knownRuns) replace(outcomes map[domain.MessageID]runOutcome) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.byMessage = maps.Clone(outcomes)
}
