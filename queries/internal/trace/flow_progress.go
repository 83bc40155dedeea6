package trace

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// Statuses of a FlowStep.
const (
	StepFailed  = "failed"
	StepPending = "pending"
	StepDelayed = "delayed" // delayed on purpose, so waiting for the flow ignores it
)

// FlowProgress says what is left of the work that a message has set off.
type FlowProgress struct {
	Steps []FlowStep
	// Unconfirmed says that the message may have more descendants, which a later call will find.
	Unconfirmed bool
	// TooLarge means that the descendants exceed the size limits of a flow.
	TooLarge bool
}

// FlowStep is a message that its queue, or a replication point of its stream, has not finished.
type FlowStep struct {
	ID      domain.MessageID
	Channel string
	Point   string
	Status  string
	State   record.State // of the message in its queue; "" for a point
	Error   string       // why the message or its last attempt failed, or why the replication point is paused

	Forwarded *Forwarded // set if it has failed, and its queue has moved it to an error queue

	// These say what keeps a ready message from its consumers.
	Behind      domain.MessageID // an earlier message of its FIFO key that is delayed or in flight
	BehindUntil *time.Time       // when that message is due; nil if it is in flight
	Paused      string           // why the queue is paused

	pointWillRetry bool // the replication point will try the message again
	parked         bool // the replication point has parked the message
}

func (p *FlowProgress) onlyDelayedStepsLeft() bool {
	return !p.Unconfirmed && !p.TooLarge && !slices.ContainsFunc(p.Steps, func(s FlowStep) bool { return s.Status != StepDelayed })
}

// ConfirmedProgress reports the unfinished work of a message and its descendants, with or without replication points.
func ConfirmedProgress(ctx context.Context, log *history.Log, id domain.MessageID, allow func(string) error, points bool) (FlowProgress, error) {
	progress, found, err := flowProgress(ctx, log, id, allow, points)
	if err == nil && progress.onlyDelayedStepsLeft() {
		// Traversing the descendants takes several snapshots, so it can see a handler's ack or commit but miss what the
		// handler published before it. A second traversal starts after all those acks, and so sees everything.
		var foundAgain map[domain.MessageID]bool
		progress, foundAgain, err = flowProgress(ctx, log, id, allow, points)
		progress.Unconfirmed = progress.Unconfirmed || !maps.Equal(found, foundAgain)
	}
	return progress, stmt.Wrap(err, "examine the flow of message %d", id)
}

// flowProgress walks the descendants once, and returns their ids too.
func flowProgress(
	ctx context.Context, log *history.Log, id domain.MessageID, allow func(string) error, points bool,
) (progress FlowProgress, found map[domain.MessageID]bool, err error) {
	var (
		streamed []record.Creation
		deciding []Member
	)
	ready := map[int]*record.Creation{} // by the index of its step
	err = log.ReadOnPrimary(ctx, func(v *history.View) error {
		start, err := findFlowStart(ctx, v, id, allow)
		if err != nil {
			return err
		}
		w := newFlowWalk(v, FlowFilter{Scope: FlowDescendants, Limit: maxFlowMessages}, flowSortKey{})
		members, err := w.descendants(ctx, start)
		if err != nil {
			return err
		}
		progress = FlowProgress{Unconfirmed: w.causesIndexLags, TooLarge: w.limitReached}
		found = w.visited
		streamed, deciding = nil, nil
		clear(ready)
		for _, r := range withoutSpentCopies(members) {
			m := r.currentState
			t := r.failures
			if r.State == "" { // the state is unknown, because only the start of a long history was read
				if m, err = ReplayMessage(ctx, v, r.ID, nil, nil); err != nil {
					return err
				}
				t = failureDetails{inRetryBackoff: m.Attempts > 0, lastFailureReason: failureText(m.Reason, m.ErrorClass, m.Detail)}
				progress.TooLarge = progress.TooLarge || m.State == record.Redriven // a redrive made a copy that the traversal did not reach
			} else {
				m.State = r.State
			}
			deciding = append(deciding, Member{ID: r.ID, ParentID: r.ParentID, Cause: r.Cause, State: m.State, Forwarded: r.Forwarded})
			if m.State == record.Streamed || m.State == record.Trimmed {
				streamed = append(streamed, r.creation)
			} else if step, open := queueFlowStep(&m, t, r.Forwarded); open {
				if step.State == record.Ready && len(ready) < maxBlockerLookups {
					ready[len(progress.Steps)] = &r.creation
				}
				progress.Steps = append(progress.Steps, step)
			}
		}
		return nil
	})
	if err == nil && len(ready) > 0 {
		err = log.ReadCurrentState(func(db *history.Database) error { return fillDeliveryBlockers(ctx, db, progress.Steps, ready) })
	}
	if err != nil || !points || len(streamed) == 0 {
		return progress, found, err
	}
	err = log.ReadCurrentState(func(db *history.Database) error {
		steps, err := unfinishedPointSteps(ctx, db, streamed, deciding)
		progress.Steps = append(progress.Steps, steps...)
		return err
	})
	return progress, found, err
}

// descendants returns a message and all its descendants, in the order of their ids, and judges their forwards.
func (w *flowWalk) descendants(ctx context.Context, start *record.Creation) ([]*lineageNode, error) {
	w.creationByID[start.ID] = start
	line, err := w.addAncestors(ctx, start.ID)
	if err == nil {
		err = w.addDescendants(ctx, line)
	}
	if err != nil {
		return nil, err
	}
	members, err := w.loadNodes(ctx, slices.Sorted(maps.Keys(w.visited)))
	if err != nil {
		return nil, err
	}
	return members, w.judgeForwards(ctx, members)
}

// withoutSpentCopies leaves out the copies of a failure that stayed in other error queues when one was returned, because the
// returned message decides. Parents must precede their copies.
func withoutSpentCopies(members []*lineageNode) (deciding []*lineageNode) {
	returned := map[domain.MessageID]*Forwarded{}
	spent := map[domain.MessageID]bool{}
	for _, r := range members {
		if parent := returned[r.ParentID]; spent[r.ParentID] || parent != nil && r.isSideCopy(parent) {
			spent[r.ID] = true
			continue
		}
		if r.Forwarded != nil && r.Forwarded.Outcome == ForwardReturned {
			returned[r.ID] = r.Forwarded
		}
		deciding = append(deciding, r)
	}
	return deciding
}

// failureDetails holds the details of a message's failures and retries, collected from its events.
type failureDetails struct {
	lastFailureReason  string    // why its last attempt failed, or why it was dead-lettered
	inRetryBackoff     bool      // the due time is a retry backoff, not set by a publisher, a snooze or an operator
	retryAt            time.Time // when the retry backoff ends
	removedByRetention bool      // it was a dead letter until deadLetterRetention removed it
}

// applyEvent updates the failure details from the message's next event.
func (t *failureDetails) applyEvent(e *eventstore.Event) {
	reason, detail, class := record.FailureOf(e.Data)
	switch e.Kind {
	case eventstore.MessageRetried:
		t.recordBackoff(e, failureText(class, detail))
	case eventstore.MessageLeaseExpired:
		t.recordBackoff(e, failureText("its lease expired", class, detail))
	case eventstore.MessageDeadLettered:
		*t = failureDetails{lastFailureReason: failureText(reason, class, detail)}
	case eventstore.MessagePurged:
		t.removedByRetention = reason == "retention"
	default: // a change of only the priority keeps the due time
		t.inRetryBackoff = t.inRetryBackoff && e.DueAt != nil && e.DueAt.Equal(t.retryAt)
	}
}

func (t *failureDetails) recordBackoff(e *eventstore.Event, failure string) {
	*t = (failureDetails{lastFailureReason: failure})
	if e.DueAt != nil {
		t.inRetryBackoff = true
		t.retryAt = *e.DueAt
	}
}

func failureText(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), ": ")
}

func queueFlowStep(m *record.Message, t failureDetails, forwarded *Forwarded) (step FlowStep, open bool) {
	step = FlowStep{ID: m.ID, Channel: m.Channel, Status: StepPending, State: m.State, Error: t.lastFailureReason}
	switch {
	case m.State == record.Dead || t.removedByRetention:
		step.Status = StepFailed
	case forwarded != nil && forwarded.Outcome == ForwardFailed:
		step.Status = StepFailed
		step.Forwarded = forwarded
	case m.State == record.Delayed && !t.inRetryBackoff:
		step.Status = StepDelayed
	case m.State != record.Ready && m.State != record.InFlight && m.State != record.Delayed:
		return step, false
	}
	return step, true
}

// maxBlockerLookups is the number of ready messages whose obstacles are looked up. A response lists no more steps than that.
const maxBlockerLookups = 100

// deliveryBlockersSQL finds what keeps ready messages from being delivered: a pause of the queue, or in a FIFO queue the key's
// first waiting message if that is delayed, or else a message of the key that is in flight.
const deliveryBlockersSQL = `-- queries.deliveryBlockers
select m.step, c.paused, coalesce(b.first_id, 0), b.due_at
from unnest($1::integer[], $2::integer[], $3::text[], $4::bigint[]) m (step, channel, key, id)
cross join lateral (select c.paused, c.mode from leat.channels c where c.id = m.channel offset 0) c
left join lateral (
    select l.head_id, l.in_flight
    from leat.lanes l
    where c.mode = 'fifo' and l.channel_id = m.channel and l.routing_key = m.key
    order by l.turn desc
    limit 1
) l on true
left join lateral (
    select r.first_id, r.due_at
    from (select * from leat_core.lane_runs(m.channel, m.key, l.head_id) where l.head_id is not null limit 1) r
    where r.first_id < m.id and r.due_at > statement_timestamp()
    union all
    select r.first_id, null
    from leat.queue_runs r
    where l.in_flight > 0 and r.channel_id = m.channel and r.state = ` + stmt.InFlight + ` and r.first_id > 0 and r.routing_key = m.key
      and r.first_id <> m.id
    limit 1
) b on true`

// fillDeliveryBlockers adds to the steps of ready messages what they wait for, apart from a consumer.
func fillDeliveryBlockers(ctx context.Context, db *history.Database, steps []FlowStep, ready map[int]*record.Creation) error {
	var (
		indexes, channels []int32
		keys              []string
		ids               []int64
	)
	for i, b := range ready {
		indexes = append(indexes, int32(i))
		channels = append(channels, int32(b.ChannelID))
		keys = append(keys, b.RoutingKey)
		ids = append(ids, int64(b.ID))
	}
	_, err := stmt.WithGenericPlan(ctx, db.Pool, func(row pgx.CollectableRow) (i int, err error) {
		var found FlowStep
		if err = row.Scan(&i, &found.Paused, &found.Behind, &found.BehindUntil); err == nil {
			steps[i].Paused = found.Paused
			steps[i].Behind = found.Behind
			steps[i].BehindUntil = found.BehindUntil
		}
		return i, err
	}, deliveryBlockersSQL, indexes, channels, keys, ids)
	return err
}

// unfinishedPointStepsSQL finds the replication points that have not finished with the messages. It ignores a point whose
// filter omits the message, however far it lags. It looks up a failure reason only if the point has parked the message
// (set it aside), or a partition's latest failure was on that message.
const unfinishedPointStepsSQL = `-- queries.unfinishedPointSteps
select m.n::integer,
       p.name,
       o.outcome = 'parked',
       p.paused,
       case when o.outcome = 'parked' or jsonb_path_exists(p.failures, '$.** ? (@.offset == $place && @.generation == $generation)',
           jsonb_build_object('place', m.place, 'generation', p.generation))
       then (
           select e.data ->> 'reason'
           from leat_core.rare_events('{point.altered}', array[m.channel], m.position) e
           where e.data ->> 'point' = p.name and e.data ->> 'outcome' in ('retry', 'parked', 'stopped')
             and (e.data #>> '{failures,offset}')::bigint = m.place
           order by e.position desc
           limit 1) end
from unnest($1::integer[], $2::bigint[], $3::bigint[]) with ordinality m (channel, place, position, n)
join leat.points p on p.channel_id = m.channel
cross join lateral (select leat_core.outcome_at(p, m.place) offset 0) o (outcome)
where case o.outcome
    when 'pending' then p.match is null or exists (select from leat_core.matching_messages(m.channel, p.match, m.place, 1))
    else o.outcome = 'parked'
end
order by m.n, p.name`

// unfinishedPointSteps returns a FlowStep for each replication point that has yet to process one of the given stream messages,
// or has parked it (set it aside after a failure), unless members show that it has been applied since.
func unfinishedPointSteps(ctx context.Context, db *history.Database, list []record.Creation, members []Member) ([]FlowStep, error) {
	channels := make([]int32, len(list))
	offsets := make([]int64, len(list))
	positions := make([]int64, len(list))
	for i, b := range list {
		channels[i] = int32(b.ChannelID)
		offsets[i] = int64(*b.Offset)
		positions[i] = int64(b.Position)
	}
	steps, err := stmt.WithGenericPlan(ctx, db.Pool, func(row pgx.CollectableRow) (step FlowStep, err error) {
		var (
			n      int
			point  eventstore.Point
			reason pgtype.Text
		)
		if err := row.Scan(&n, &step.Point, &step.parked, &point.Paused, &reason); err != nil {
			return step, err
		}
		step.ID = list[n-1].ID
		step.Channel = list[n-1].Channel
		step.Status = StepPending
		switch _, stopped := point.StoppedAt(); {
		case step.parked:
			step.Status = StepFailed
			step.Error = failureText("parked", reason.String)
		case stopped:
			step.Status = StepFailed
			step.Error = point.Paused
		case point.Paused != "":
			step.Error = failureText("paused", point.Paused)
		case reason.Valid:
			step.Error = failureText("retrying", reason.String)
			step.pointWillRetry = true
		}
		return step, nil
	}, unfinishedPointStepsSQL, channels, offsets, positions)
	if err != nil {
		return nil, err
	}
	return withoutRepairedSteps(ctx, db, steps, members)
}
