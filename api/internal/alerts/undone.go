package alerts

import (
	"context"
	"fmt"
	"strings"
	"time"

	"leat/eventstore/literal"
	"leat/queries"
)

// These conditions find work that does not get done, although no message waits for a consumer.

func failingQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if p := s.Progress[b.Queue]; p.Outage > noProgressThreshold {
			detail := fmt.Sprintf("every attempt in queue %s has failed for at least %s (%s)", b.Queue, formatDuration(p.Outage), s.formatFailing(&b, &p))
			found = append(found, finding{queueLabels(&b), p.Outage.Seconds(), withError(detail, p.Error), failuresFix(&b)})
		}
	}
	return found
}

func partlyFailingQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if p := s.Progress[b.Queue]; p.PartlyFailing > noProgressThreshold {
			detail := fmt.Sprintf("%s of queue %s kept failing for at least %s", s.formatMessageCount(p.FailingMessages, "message"), b.Queue, formatDuration(p.PartlyFailing))
			if b.ForwardsDead && !p.Looping {
				detail = fmt.Sprintf("messages of queue %s kept failing for at least %s (%s)", b.Queue, formatDuration(p.PartlyFailing), s.formatFailing(&b, &p))
			}
			found = append(found, finding{queueLabels(&b), p.PartlyFailing.Seconds(), withError(detail, p.Error), failuresFix(&b)})
		}
	}
	return found
}

// formatFailing counts failures where it cannot tell how often the same message has come back.
func (s *State) formatFailing(b *queries.Backlog, p *Progress) string {
	if b.ForwardsDead && !p.Looping {
		return s.formatMessageCount(p.FailingMessages, "failure")
	}
	return s.formatMessageCount(p.FailingMessages, "message")
}

func withError(detail, commonest string) string {
	if commonest == "" {
		return detail
	}
	return fmt.Sprintf("%s; the commonest error is %q", detail, commonest)
}

// failuresFix does not begin with the retry, which would use up attempts while the cause lasts.
func failuresFix(b *queries.Backlog) string {
	if b.ForwardsDead && b.Retrying == 0 {
		return shellCommand("failures", b.Queue) + " -- fix the cause. The queue forwards its dead letters: a retry loop brings them back by itself, and an error queue keeps them"
	}
	if retried(b) == 0 {
		return shellCommand("dead-letters count", b.Queue) + " -- fix the cause, then recover the dead letters"
	}
	return shellCommand("failures", b.Queue) + " -- fix the cause, then end the backoff with " + shellCommand("retry", b.Queue)
}

func forwardingQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if p := s.Progress[b.Queue]; p.Forwarded > 0 {
			detail := fmt.Sprintf("queue %s has forwarded %s to its dead-letter target in the last %s, and acked %d",
				b.Queue, pluralize(p.Forwarded, "failed message"), formatDuration(Recent), p.Acked)
			fix := shellCommand("failures", b.Queue) + " -- fix the cause, then send them back from the error queue with leat dead-letters return"
			found = append(found, finding{queueLabels(&b), float64(p.Forwarded), detail, fix})
		}
	}
	return found
}

func expiringQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if p := s.Progress[b.Queue]; p.Expiring > noProgressThreshold {
			detail := fmt.Sprintf("messages of queue %s have been expiring for at least %s, and none was acked", b.Queue, formatDuration(p.Expiring))
			fix := shellCommand("consumers", b.Queue) + " -- start or repair a consumer, or give the messages a longer TTL"
			if b.Paused {
				detail += ", because the queue is paused"
				fix = pauseFix(b.Queue)
			}
			found = append(found, finding{queueLabels(&b), p.Expiring.Seconds(), detail, fix})
		}
	}
	return found
}

func droppingQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		p := s.Progress[b.Queue]
		if p.Dropped() == 0 {
			continue
		}
		var fates []string
		add := func(n int64, fate string) {
			if n > 0 {
				fates = append(fates, fmt.Sprint(n, " ", fate))
			}
		}
		add(p.Expired, "expired")
		add(p.Overflowed, "dropped at its limit")
		add(p.Discarded, "discarded by consumers")
		detail := fmt.Sprintf("most messages have left queue %s unprocessed in the last %s: %s, %d acked", b.Queue, formatDuration(Recent), strings.Join(fates, ", "), p.Acked)
		found = append(found, finding{queueLabels(&b), float64(p.Dropped()), detail, shellCommand("consumers", b.Queue)})
	}
	return found
}

func droppingExchanges(s *State) (found []finding) {
	for _, x := range s.Exchanges {
		if !x.Dropping {
			continue
		}
		f := finding{labels: map[string]string{"exchange": x.Exchange}, magnitude: float64(x.Unroutable)}
		f.detail = fmt.Sprintf("exchange %s got %s in the last %s, and %d reached no queue", x.Exchange, pluralize(x.Published, "message"), formatDuration(Recent), x.Unroutable)
		if x.VHost == "" {
			f.fix = linksCommand(x.Exchange) + " -- add or correct a link, or correct the publisher"
		} else {
			f.labels["vhost"] = x.VHost
			f.fix = "-- declare the queue, or correct the routing key or the virtual host of the AMQP publisher"
		}
		if x.LastID != 0 {
			f.fix += fmt.Sprintf("; leat message %d shows the last unroutable message", x.LastID)
		}
		if x.Queue != "" {
			f.detail += fmt.Sprintf("; the last was for the missing queue %q in the virtual host %q", x.Queue, x.VHost)
		}
		found = append(found, f)
	}
	return found
}

func linksCommand(source string) string {
	return shellCommand("link list --source=" + literal.ShellWord(source))
}

// ScheduleMissed reports whether the last run of a schedule was unroutable. It is false while the schedule is paused,
// because no run is expected then.
func ScheduleMissed(s *queries.Schedule) bool { return s.Unroutable && s.Paused == "" }

// ExpiredIn returns the queue in which a run of a schedule has expired. It is "" if none has, or the schedule is paused.
func (s *State) ExpiredIn(schedule *queries.Schedule) string {
	if schedule.Paused != "" {
		return ""
	}
	return s.ExpiredRuns[schedule.Name]
}

func missedSchedules(s *State) (found []finding) {
	for _, schedule := range s.Schedules {
		if ScheduleMissed(&schedule) {
			found = append(found, finding{
				labels: map[string]string{"schedule": schedule.Name},
				detail: fmt.Sprintf("the last run of schedule %s was unroutable: no link of exchange %s took it", schedule.Name, schedule.Channel),
				fix:    linksCommand(schedule.Channel) + " -- add or correct a link, then repeat the run with " + shellCommand("schedule run", schedule.Name),
			})
		}
	}
	return found
}

func expiredSchedules(s *State) (found []finding) {
	for _, schedule := range s.Schedules {
		if queue := s.ExpiredIn(&schedule); queue != "" {
			found = append(found, finding{
				labels: map[string]string{"schedule": schedule.Name, "queue": queue},
				detail: fmt.Sprintf("a run of schedule %s has expired in queue %s, and none has succeeded since", schedule.Name, queue),
				fix:    shellCommand("consumers", queue) + " -- start or repair a consumer. If the run is still wanted, repeat it with " + shellCommand("schedule run", schedule.Name),
			})
		}
	}
	return found
}

// ReadBlocked returns, by schedule, how long it has skipped its runs behind a failing one. That reads the history of the run, so it
// leaves out the schedules that have not skipped for long enough to raise the alert.
func ReadBlocked(ctx context.Context, q *queries.Queries, schedules []queries.Schedule, now time.Time) (_ map[string]time.Duration, err error) {
	blocked := map[string]time.Duration{}
	for _, s := range schedules {
		if s.SkippedSince == nil || now.Sub(*s.SkippedSince) <= noProgressThreshold {
			continue
		}
		if blocked[s.Name], err = q.BlockedFor(ctx, &s, now); err != nil {
			return nil, err
		}
	}
	return blocked, nil
}

// BlockedIn returns the queue of the failing run that blocks a schedule, or "".
func (s *State) BlockedIn(schedule *queries.Schedule) string {
	if s.Blocked[schedule.Name] == 0 {
		return ""
	}
	return schedule.Channel
}

func blockedSchedules(s *State) (found []finding) {
	for _, schedule := range s.Schedules {
		if d := s.Blocked[schedule.Name]; d > noProgressThreshold {
			run := schedule.SkippedFor.String()
			found = append(found, finding{
				map[string]string{"schedule": schedule.Name, "queue": schedule.Channel},
				d.Seconds(),
				fmt.Sprintf("schedule %s has skipped its runs for at least %s, because message %s keeps failing in queue %s", schedule.Name, formatDuration(d), run, schedule.Channel),
				shellCommand("trace", run) + " -- fix the cause, then end the backoff with " + shellCommand("retry", schedule.Channel) +
					". To give the run up instead: " + shellCommand("cancel", schedule.Channel, run),
			})
		}
	}
	return found
}

// ScheduleOverdue returns how long a schedule has been due without any broker trying to run it.
func ScheduleOverdue(s *queries.Schedule, now time.Time) time.Duration {
	if s.Failure != "" || s.Paused != "" {
		return 0
	}
	return max(0, now.Sub(s.NextAt))
}

func lateSchedules(s *State) (found []finding) {
	for _, schedule := range s.Schedules {
		if d := ScheduleOverdue(&schedule, s.Status.Now); d > longWaitThreshold {
			detail := fmt.Sprintf("schedule %s was due %s ago, and no broker has run it", schedule.Name, formatDuration(d))
			found = append(found, finding{map[string]string{"schedule": schedule.Name}, d.Seconds(), detail, shellCommand("status")})
		}
	}
	return found
}

// laggingProjections leaves those that have stopped to stoppedLogReaders.
func laggingProjections(s *State) (found []finding) {
	for _, p := range s.Projections {
		if p.State == "live" && !p.Stopped && p.FailedPosition == nil && p.Lag > longWaitThreshold {
			detail := fmt.Sprintf("projection %s is %s behind, so the figures and alerts that rest on it are out of date", p.Name, formatDuration(p.Lag))
			found = append(found, finding{map[string]string{"projection": p.Name}, p.Lag.Seconds(), detail, shellCommand("projection list")})
		}
	}
	return found
}
