package httpapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// runOutcomes are the values of api.ScheduleRun.Outcome, the worst first.
var runOutcomes = strings.Fields("unroutable dead expired discarded removed retrying unknown waiting running acked streamed routed")

// lastRun says how the last run of a schedule has ended. It is nil if there was none, or the caller may not read it.
func (s *server) lastRun(c *call, schedule *queries.Schedule) (*api.ScheduleRun, error) {
	if schedule.MessageID == 0 || schedule.DueAt == nil || !s.hasRight(c, access.Read, schedule.Channel) {
		return nil, nil
	}
	unknown := api.ScheduleRun{At: schedule.DueAt.UTC(), Outcome: "unknown", MessageID: schedule.MessageID, Channel: schedule.Channel}
	family, err := s.Queries.FamilyHistory(c.ctx(), schedule.MessageID, queries.MaxLimit)
	if err != nil { // retention has dropped the message, or the archive is out of reach; neither may hide the schedule itself
		s.Logger.DebugContext(c.ctx(), "look up the last run of a schedule", "schedule", schedule.Name, "error", err)
		return &unknown, c.ctx().Err()
	}
	origin := family.Members[0]
	if !s.hasRight(c, access.Read, origin.Channel) { // the schedule had another channel then
		return nil, nil
	}
	runs, err := s.outcomesOf(c, &family)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(family.Members, func(m queries.Member) bool { return m.NextCopies != "" }) {
		runs = append(runs, unknown)
	}
	worst := slices.MinFunc(runs, func(a, b api.ScheduleRun) int {
		return slices.Index(runOutcomes, a.Outcome) - slices.Index(runOutcomes, b.Outcome)
	})
	// The history begins with the pause of the queue, if the message arrived during one.
	i := slices.IndexFunc(origin.Events, func(e queries.Event) bool { return e.Kind == eventstore.MessagePublished })
	if i < 0 {
		return &unknown, nil
	}
	published := origin.Events[i]
	worst.At = published.At.UTC()
	worst.Actor = published.Actor
	worst.Manual = !strings.HasSuffix(published.Actor, "schedule:"+schedule.Name)
	return &worst, nil
}

// scheduleWithRuns is scheduleOf, with what has become of the schedule's runs.
func (s *server) scheduleWithRuns(c *call, schedule *queries.Schedule) (_ api.Schedule, err error) {
	response := scheduleOf(schedule)
	if response.LastRun, err = s.lastRun(c, schedule); err != nil {
		return response, err
	}
	response.HeldMessageID = s.heldRun(c, &response)
	return response, nil
}

// heldRun returns an unfinished run that a circuit holds, or 0. After a run by hand, the run that causes the skips is not the last.
func (s *server) heldRun(c *call, schedule *api.Schedule) domain.MessageID {
	var candidates []domain.MessageID
	if schedule.SkippedFor != 0 {
		candidates = append(candidates, schedule.SkippedFor)
	}
	if run := schedule.LastRun; run != nil && run.Outcome == "dead" && run.MessageID != schedule.SkippedFor {
		candidates = append(candidates, run.MessageID)
	}
	for _, id := range candidates {
		m, err := s.Queries.Message(c.ctx(), id)
		if err != nil { // as for the last run, this must not hide the schedule itself
			s.Logger.DebugContext(c.ctx(), "look up an unfinished run of a schedule", "schedule", schedule.Schedule, "error", err)
			continue
		}
		if m.DeadKind == "held" && s.hasRight(c, access.Read, m.Channel) {
			return id
		}
	}
	return 0
}

// outcomesOf returns the outcome of each member of a family that the caller may read. It leaves out the copies that stay in an
// error queue, because they say nothing about the run: it has failed even if they are acked, and may succeed while they wait.
func (s *server) outcomesOf(c *call, family *queries.Lineage) (runs []api.ScheduleRun, err error) {
	retryOf := map[domain.MessageID]*api.Forwarded{} // by message, the last failure that a retry loop is repeating
	for _, m := range family.Members {
		retryOf[m.ID] = retryOf[m.ParentID]
		if m.SideCopy || !s.hasRight(c, access.Read, m.Channel) {
			continue
		}
		run, err := s.outcomeOfMember(c, &m)
		if err != nil {
			return nil, err
		}
		forwarded := s.forwardedOf(c, m.Forwarded)
		switch retry := retryOf[m.ID]; {
		case forwarded != nil && forwarded.Outcome == queries.ForwardFailed:
			run.Outcome = "dead"
			run.Forwarded = forwarded
		case forwarded != nil && forwarded.Outcome == queries.ForwardRetrying:
			retryOf[m.ID] = forwarded
		case retry != nil && run.Outcome == "waiting":
			run.Outcome = "retrying"
			run.Error = cmp.Or(retry.Error, retry.Reason)
			run.Forwarded = retry
		}
		runs = append(runs, run)
	}
	return runs, nil
}

// outcomeOfMember also looks up the state of a message with a long history, which a lineage does not tell.
func (s *server) outcomeOfMember(c *call, m *queries.Member) (api.ScheduleRun, error) {
	if m.State != "" {
		return outcomeOf(m), nil
	}
	message, err := s.Queries.Message(c.ctx(), m.ID)
	m.State = message.State
	run := outcomeOf(m)
	if m.State == queries.Redriven { // the lineage lacks its copies
		run.Outcome = "unknown"
	}
	return run, err
}

func outcomeOf(m *queries.Member) api.ScheduleRun {
	run := api.ScheduleRun{MessageID: m.ID, Channel: m.Channel, Outcome: string(m.State)}
	for _, e := range m.Events {
		// kinds: fails + message.discarded
		switch e.Kind {
		case eventstore.MessageRetried, eventstore.MessageLeaseExpired, eventstore.MessageDeadLettered, eventstore.MessageDiscarded:
			run.Error = failureSummary(&e)
		}

		if e.Kind == domain.Kind("message."+m.State) || m.State == queries.Dead && e.Kind == eventstore.MessageDeadLettered {
			run.EndedAt = new(e.At.UTC())
		}
	}
	switch m.State {
	case queries.Ready, queries.Delayed:
		run.Outcome = "waiting"
		if run.Error != "" {
			run.Outcome = "retrying"
		}
	case queries.InFlight:
		run.Outcome = "running"
	case queries.Acked:
		run.Error = ""
	case queries.Purged, queries.Deleted:
		run.Outcome = "removed"
	case queries.Trimmed:
		run.Outcome = "streamed"
	case queries.Redriven:
		run.Outcome = "routed"
	}
	return run
}

// failureSummary returns what the consumer said about a failure, or else what the broker knows.
func failureSummary(e *queries.Event) string {
	var failure struct{ Reason, ErrorClass, Detail string }
	_ = json.Unmarshal(e.Data, &failure) // a failure need not have data
	if failure.ErrorClass != "" && failure.Detail != "" {
		return failure.ErrorClass + ": " + failure.Detail
	}
	if e.Kind == eventstore.MessageLeaseExpired {
		return "its lease expired"
	}
	return cmp.Or(failure.Detail, failure.ErrorClass, failure.Reason, "the consumer gave no reason")
}
