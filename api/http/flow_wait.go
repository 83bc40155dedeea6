package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/eventstore/supervise"
	"leat/queries"
)

const (
	maxUnfinishedSteps = 100
	// flowPollBackoffFactor is the minimum ratio of the pause between checks to the duration of a check, so that waiting for a large
	// flow does not monopolize a database connection.
	flowPollBackoffFactor = 2
)

// awaitFlow waits until the descendants of a message are finished or one has failed, and fills in the result.
func (s *server) awaitFlow(c *call, wait time.Duration, ignorePoints bool, flow *api.Flow) error {
	ctx, release := s.openResponses.register(c.ctx(), func() {})
	defer release()
	allow := func(channel string) error { return s.authorizeHidingNames(c, access.Read, channel) }
	examine := s.Queries.FlowProgress
	if ignorePoints {
		examine = s.Queries.FlowProgressInQueues
	}
	backoff := supervise.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond}
	for deadline, pause := time.Now().Add(wait), time.Duration(0); ; {
		began := time.Now()
		progress, err := examine(c.ctx(), flow.MessageID, allow)
		if err != nil {
			return err
		}
		s.setFlowOutcome(c, progress, flow)
		if flow.Outcome != api.FlowPending {
			return nil
		}
		s.flushPointCommits(c.ctx(), progress.Steps) // flush auto-commits even on timeout, for the next poll
		if time.Now().After(deadline) {
			return nil
		}
		pause = backoff.Next(pause)
		if !supervise.Sleep(ctx, min(max(pause, flowPollBackoffFactor*time.Since(began)), time.Until(deadline))) {
			return context.Cause(ctx)
		}
	}
}

// flushPointCommits writes the pending auto-commits of the replication points that the given steps are waiting for.
func (s *server) flushPointCommits(ctx context.Context, steps []queries.FlowStep) {
	flushed := map[[2]string]bool{}
	for _, step := range steps {
		if point := [2]string{step.Channel, step.Point}; step.Point != "" && !flushed[point] {
			flushed[point] = true
			s.Points.Flush(ctx, step.Channel, step.Point)
		}
	}
}

// setFlowOutcome decides whether a flow is finished, failed or pending. Messages in
// channels that the caller may not read count, but are not named.
func (s *server) setFlowOutcome(c *call, progress queries.FlowProgress, flow *api.Flow) {
	flow.Unfinished = nil
	hidden := map[string]bool{}
	for _, status := range []string{queries.StepFailed, queries.StepPending, queries.StepDelayed} {
		for _, step := range progress.Steps {
			switch {
			case step.Status != status:
			case !s.hasRight(c, access.Read, step.Channel):
				hidden[status] = true
			case len(flow.Unfinished) < maxUnfinishedSteps:
				flow.Unfinished = append(flow.Unfinished, s.flowStepOf(c, step))
			}
		}
	}
	first := func(status string) int {
		return slices.IndexFunc(flow.Unfinished, func(step api.FlowStep) bool { return step.Status == status })
	}
	const foreign = "A message in a channel that the user may not read "
	switch failed, pending := first(queries.StepFailed), first(queries.StepPending); {
	case failed >= 0:
		flow.Outcome = api.FlowFailed
		flow.Summary = stepSummary(flow.Unfinished[failed])
	case hidden[queries.StepFailed]:
		flow.Outcome = api.FlowFailed
		flow.Summary = foreign + "has failed."
	case progress.TooLarge:
		flow.Outcome = api.FlowFailed
		flow.Summary = "The flow is too large to judge, although no failure was found in it: wait for some of its later messages."
	case pending >= 0:
		flow.Outcome = api.FlowPending
		flow.Summary = stepSummary(flow.Unfinished[pending])
	case hidden[queries.StepPending]:
		flow.Outcome = api.FlowPending
		flow.Summary = foreign + "is not finished."
	case progress.Unconfirmed:
		flow.Outcome = api.FlowPending
		flow.Summary = "The flow may have more messages: it still grows, a transaction that has published is open, or the projection causes is far behind."
	default:
		flow.Outcome = api.FlowFinished
		flow.Summary = "The flow is finished."
	}
}

func (s *server) flowStepOf(c *call, step queries.FlowStep) api.FlowStep {
	return api.FlowStep{
		MessageID: step.ID, Channel: step.Channel, Point: step.Point, Status: step.Status, State: stateName(step.State), Error: step.Error,
		Behind: step.Behind, BehindUntil: utcOrNil(step.BehindUntil), Paused: step.Paused, Forwarded: s.forwardedOf(c, step.Forwarded),
	}
}

// stepSummary says why the processing of one message in a flow has failed or is pending.
func stepSummary(step api.FlowStep) string {
	message := fmt.Sprintf("Message %d in %s", step.MessageID, step.Channel)
	switch failed := step.Status == queries.StepFailed; {
	case step.Point != "" && failed:
		return fmt.Sprintf("%s was not processed by point %s: %s", message, step.Point, step.Error)
	case step.Point != "" && step.Error != "":
		return fmt.Sprintf("%s waits for point %s, which is %s", message, step.Point, step.Error)
	case step.Point != "":
		return fmt.Sprintf("%s waits for point %s.", message, step.Point)
	case step.Forwarded != nil:
		to := cmp.Or(strings.Join(step.Forwarded.To, ", "), "a channel that the user may not read")
		return fmt.Sprintf("%s has failed, and was moved to %s: %s", message, to, step.Error)
	case failed && step.State != stateName(queries.Dead):
		return fmt.Sprintf("%s was a dead letter until its retention ended: %s", message, step.Error)
	case failed:
		return fmt.Sprintf("%s is a dead letter: %s", message, step.Error)
	case step.BehindUntil != nil:
		message += fmt.Sprintf(" waits behind message %d of its key, which is delayed until %s.", step.Behind, step.BehindUntil.Format(time.RFC3339))
	case step.Behind != 0:
		message += fmt.Sprintf(" waits behind message %d of its key, which is in flight.", step.Behind)
	case step.Paused != "":
		message += fmt.Sprintf(" waits because its queue is paused (%s).", step.Paused)
	case step.State == stateName(queries.Ready):
		message += " waits for a consumer."
	case step.State == stateName(queries.InFlight):
		message += " is in flight."
	default:
		message += " has failed, and waits for its next attempt."
	}
	if step.Error != "" {
		message += " Last error: " + step.Error
	}
	return message
}

// parseFlowWait returns the parameter wait, or 0.
func (s *server) parseFlowWait(q *queryValues) time.Duration {
	wait := q.duration("wait")
	if wait > maxPointWait {
		q.addError("wait", "must be at most %v: repeat the request while the outcome is pending", maxPointWait)
	} else if wait > 0 && s.Commands == nil {
		q.addError("wait", "needs a broker: an archive does not change")
	}
	return wait
}
