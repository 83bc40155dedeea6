package alerts

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/literal"
	"leat/queries"
)

// MoreSpace is the fix for a full disk.
const MoreSpace = "leat log partitions -- shows what keeps the log. Set a shorter --log-retention, or give the disk more space and raise any --disk-budget"

const takeoverCommand = "leat archive --takeover"

// WithAlertWait returns the backlog with the wait that counts for LeatNoConsumers and LeatMessagesWait.
func WithAlertWait(b queries.Backlog) *queries.Backlog {
	if b.AlertOldest != 0 {
		b.Oldest = b.AlertOldest
		b.Wait = b.AlertWait
	}
	return &b
}

// QueueUnattended returns how long a queue has had a ready message and no consumer. A polling consumer has no
// connection, so the time restarts whenever it takes or settles a message.
//
// In a buffer that drops its oldest messages, none may ever wait long. LeatMessagesDropped then tells that the consumer is gone. Where
// that alert is expected, the wait of the dropped messages counts here instead.
func (s *State) QueueUnattended(b *queries.Backlog) time.Duration {
	wait := b.Wait
	if wait > 0 && slices.Contains(s.Expectations[b.Queue].Alerts, "LeatMessagesDropped") {
		wait = max(wait, s.Progress[b.Queue].Overflowing)
	}
	switch {
	case b.Paused || b.Consumers > 0 || b.InFlight > 0:
		return 0
	case b.Idle == nil:
		return wait
	default:
		return max(0, min(wait, *b.Idle))
	}
}

// PointUnattended returns how long a replication point has had messages and no reader. For a reader without a
// subscription, the time restarts at each commit.
func PointUnattended(p *eventstore.Point, now time.Time) time.Duration {
	if p.Paused != "" || len(p.Members) > 0 {
		return 0
	}
	unattended := p.Age
	for _, partition := range p.Partitions {
		unattended = min(unattended, now.Sub(partition.CommittedAt))
	}
	return max(0, unattended)
}

func unattendedQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if d := s.QueueUnattended(WithAlertWait(b)); d > s.waitThreshold(b.Queue, unattendedThreshold) {
			found = append(found, finding{
				queueLabels(&b), d.Seconds(), fmt.Sprintf("queue %s has %s, and has had no consumer for %s", b.Queue, s.formatMessageCount(b.Ready, "ready message"), formatDuration(d)),
				shellCommand("consumers", b.Queue),
			})
		}
	}
	return found
}

func longWaitQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		b = *WithAlertWait(b)
		if b.Wait <= s.waitThreshold(b.Queue, longWaitThreshold) {
			continue
		}
		f := finding{queueLabels(&b), b.Wait.Seconds(), fmt.Sprintf("a message in queue %s has waited for %s", b.Queue, formatDuration(b.Wait)), shellCommand("trace", b.Oldest.String())}
		if b.Paused {
			f.detail += ", because the queue is paused"
			f.fix = pauseFix(b.Queue)
		}
		if s.Progress[b.Queue].Throttled {
			f.detail += fmt.Sprintf(", because its deliveryRate allows only %g per second", b.DeliveryRate)
			f.fix = shellCommand("channel show", b.Queue) + " -- raise the rate if the consumers can take more; adding consumers does not help"
		}
		found = append(found, f)
	}
	return found
}

// pauseFix does not begin with the resume, because somebody has paused the queue for a reason.
func pauseFix(queue string) string {
	return shellCommand("channel show", queue) + " -- says why it is paused; once that is over, " + shellCommand("resume", queue)
}

func longInFlightQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if b.InFlightFor > b.ProcessingTimeout+processingTimeoutGrace {
			found = append(found, finding{
				queueLabels(&b), b.InFlightFor.Seconds(), fmt.Sprintf("a consumer of queue %s has held a message for %s", b.Queue, formatDuration(b.InFlightFor)),
				shellCommand("consumers", b.Queue),
			})
		}
	}
	return found
}

func almostFullQueues(s *State) (found []finding) {
	for _, b := range s.Queues {
		if b.Full != nil && *b.Full > almostFullRatio {
			found = append(found, finding{
				queueLabels(&b), *b.Full, fmt.Sprintf("queue %s has used %.0f%% of its limit", b.Queue, *b.Full*100), shellCommand("channel show", b.Queue),
			})
		}
	}
	return found
}

func newDeadLetters(s *State) (found []finding) {
	for _, b := range s.Queues {
		if b.NewDead > 0 {
			found = append(found, finding{
				queueLabels(&b), float64(b.NewDead), fmt.Sprintf("queue %s has %s from the last %s", b.Queue, s.formatMessageCount(b.NewDead, "dead letter"), formatDuration(Recent)),
				shellCommand("dead-letters count", b.Queue),
			})
		} else if b.Dead > 0 && s.expectsDeadLetters(b.Queue) { // instead of OldDeadLetters
			found = append(found, finding{labels: queueLabels(&b), detail: fmt.Sprintf("queue %s has %s", b.Queue, s.formatMessageCount(b.Dead, "dead letter"))})
		}
	}
	return found
}

func (s *State) expectsDeadLetters(queue string) bool {
	return slices.Contains(s.Expectations[queue].Alerts, "LeatDeadLetters")
}

// OldDeadLetters describes the dead letters of the queues that LeatDeadLetters no longer names, or returns "". They are work that is
// not done, but no rule reports them, because it would fire for as long as a queue keeps any.
func (s *State) OldDeadLetters() string {
	var most queries.Backlog
	var queues int64
	for _, b := range s.Queues {
		if b.Dead == 0 || b.NewDead > 0 || s.expectsDeadLetters(b.Queue) {
			continue
		}
		queues++
		if b.Dead > most.Dead {
			most = b
		}
	}
	if queues == 0 {
		return ""
	}
	text := fmt.Sprintf("queue %s still has %s", most.Queue, s.formatMessageCount(most.Dead, "dead letter"))
	if queues > 1 {
		text += ", and there are more in " + pluralize(queues-1, "other queue")
	}
	return text
}

func openCircuits(s *State) (found []finding) {
	for _, b := range s.Queues {
		if b.OpenCircuits > 0 {
			found = append(found, finding{
				queueLabels(&b), float64(b.OpenCircuits), fmt.Sprintf("queue %s has %s", b.Queue, pluralize(b.OpenCircuits, "blocked routing key")),
				shellCommand("circuit list --queue=" + literal.ShellWord(b.Queue)),
			})
		}
	}
	return found
}

func unattendedPoints(s *State) (found []finding) {
	for _, p := range s.Points {
		if d := PointUnattended(&p, s.Status.Now); d > s.pointThreshold(&p, unattendedThreshold) {
			found = append(found, finding{
				pointLabels(&p), d.Seconds(),
				fmt.Sprintf("point %s of stream %s is %s behind, and has had no reader for %s", p.Name, p.Stream, pluralize(p.Lag, "message"), formatDuration(d)),
				shellCommand("point show", p.Stream, p.Name),
			})
		}
	}
	return found
}

func laggingPoints(s *State) (found []finding) {
	for _, p := range s.Points {
		if p.Age > s.pointThreshold(&p, longWaitThreshold) {
			found = append(found, finding{
				pointLabels(&p), p.Age.Seconds(), fmt.Sprintf("point %s of stream %s is %s behind", p.Name, p.Stream, formatDuration(p.Age)),
				shellCommand("point show", p.Stream, p.Name),
			})
		}
	}
	return found
}

func laggingMirrors(s *State) (found []finding) {
	for _, m := range s.Mirrors {
		if m.Age > longWaitThreshold {
			found = append(found, finding{
				map[string]string{"mirror": m.Name}, m.Age.Seconds(), fmt.Sprintf("mirror %s is %s behind", m.Name, formatDuration(m.Age)), shellCommand("mirror show", m.Name),
			})
		}
	}
	return found
}

func lostMessages(s *State) (found []finding) {
	for _, p := range s.Points {
		if p.Lost > 0 {
			found = append(found, finding{
				pointLabels(&p), float64(p.Lost),
				fmt.Sprintf("retention has removed %s of stream %s that point %s had not committed: its readers get offset_gone", pluralize(p.Lost, "message"), p.Stream, p.Name),
				lostMessagesFix(&p),
			})
		}
	}
	for _, m := range s.Mirrors {
		if m.Lost > 0 {
			found = append(found, finding{
				labels: map[string]string{"mirror": m.Name}, magnitude: float64(m.Lost),
				detail: fmt.Sprintf("retention has removed %s that the target of mirror %s lacks: stop and declare the mirror to accept the gap", pluralize(m.Lost, "message"), m.Name),
			})
		}
	}
	return found
}

// lostMessagesFix moves a point to the first message that its stream still has. In a group, a plain reset would also rewind the
// partitions that have lost nothing.
func lostMessagesFix(p *eventstore.Point) string {
	if len(p.Partitions) <= 1 {
		return literal.ShellCommand("leat point reset", []string{p.Stream, p.Name}, "--from", "earliest")
	}
	return literal.ShellCommand("leat point reset", []string{p.Stream, p.Name}, "--from", "earliest", "--keep-ahead") +
		" -- accepts the loss, and moves only the partitions that retention has overtaken"
}

func stoppedPoints(s *State) (found []finding) {
	for _, p := range s.Points {
		if offset, stopped := p.StoppedAt(); stopped {
			found = append(found, finding{
				pointLabels(&p), p.Age.Seconds(), fmt.Sprintf("point %s of stream %s has stopped: %s", p.Name, p.Stream, p.Paused),
				shellCommand("resume", p.Stream, p.Name) + " -- once its handler is fixed; or " + shellCommand("point skip", p.Stream, p.Name, offset.String()),
			})
		}
	}
	return found
}

func stoppedLogReaders(s *State) (found []finding) {
	add := func(kind, name, failure, verb string) {
		if failure != "" {
			found = append(found, finding{
				labels: map[string]string{kind: name}, detail: fmt.Sprintf("%s %s has stopped: %s", kind, name, failure), fix: shellCommand(kind+" "+verb, name),
			})
		}
	}
	for _, p := range s.Projections {
		switch {
		case p.State != "live":
		case p.FailedPosition != nil:
			add("projection", p.Name, fmt.Sprintf("event %d fails: %s", *p.FailedPosition, p.Error), "retry")
		case p.Stopped:
			add("projection", p.Name, "an operator has stopped it", "start")
		}
	}
	for _, r := range s.Relays {
		add("relay", r.Name, r.Failure, "show")
	}
	for _, m := range s.Mirrors {
		add("mirror", m.Name, m.Failure, "show")
		if which := s.Status.Copy; which != nil && which.NeedsTakeover && strings.Contains(m.Failure, takeoverCommand) {
			found[len(found)-1].fix = takeoverCommand + " -- only if this database replaces the original; otherwise " + shellCommand("mirror stop", m.Name)
		}
	}
	for _, schedule := range s.Schedules {
		add("schedule", schedule.Name, schedule.Failure, "show")
	}
	return found
}

// longTransactionCondition returns an alert condition that fires when the named "leat doctor" check finds a transaction that has been open
// for too long.
func longTransactionCondition(check string) func(*State) []finding {
	return func(s *State) []finding {
		for _, fault := range s.Status.Held(vacuumBlockedThreshold, logBlockedThreshold) {
			if fault.Check == check {
				return []finding{{detail: fault.Detail, fix: fault.Mend}}
			}
		}
		return nil
	}
}

// StandbyLost returns how long ago commits stopped waiting for a synchronous standby, or 0. Patroni, for one, makes that change
// by itself when the standby is away, and no request fails.
func StandbyLost(s *queries.Status) time.Duration {
	if s.StandbyLostAt == nil {
		return 0
	}
	return max(0, s.Now.Sub(*s.StandbyLostAt))
}

func lostStandby(s *State) []finding {
	d := StandbyLost(&s.Status)
	if d == 0 || d >= standbyLostPeriod {
		return nil
	}
	return []finding{{
		magnitude: d.Seconds(),
		detail:    fmt.Sprintf("commits stopped waiting for a synchronous standby %s ago: if this server is lost, confirmed messages may be lost with it", formatDuration(d)),
		fix:       "-- bring the standby back, and check synchronous_standby_names and synchronous_commit. With Patroni, synchronous_mode_strict makes commits wait instead",
	}}
}

func archiveWithinGrace(s *State) bool {
	a := s.Status.Archive
	return a.Failure == "" && a.Lag <= a.Interval+archiveLagGrace
}

// archiveBlockedThreshold keeps ordinary, short transactions from being named as the cause of a lag.
const archiveBlockedThreshold = 5 * time.Second

// ArchiveBlocker returns the open transaction that the archiver cannot pass, or nil.
func (s *State) ArchiveBlocker() *eventstore.Holder {
	holder := s.Status.SettledHolder
	if holder == nil || holder.Since == nil || s.Status.Now.Sub(*holder.Since) < archiveBlockedThreshold {
		return nil
	}
	return holder
}

func laggingArchive(s *State) []finding {
	a := s.Status.Archive
	if a == nil || archiveWithinGrace(s) && a.Lag <= max(archiveLagIntervals*a.Interval, archiveLagFloor) {
		return nil
	}
	f := finding{magnitude: a.Lag.Seconds(), detail: fmt.Sprintf("the archive %s is %s behind, and retention waits for it", a.Location, formatDuration(a.Lag))}
	if a.Lag < time.Second { // a run has failed, but no committed event is waiting
		f.detail = fmt.Sprintf("the archive %s has stalled", a.Location)
	}
	switch blocker := s.ArchiveBlocker(); {
	case a.NeedsTakeover:
		f.detail = fmt.Sprintf("this database is a copy, and does not write to the archive %s of its original; retention and erasures wait", a.Location)
		f.fix = takeoverCommand + " -- only if this database replaces the original; otherwise use another --archive, or --archive off"
	case a.Failure != "":
		f.detail += ": " + a.Failure
	case blocker != nil && a.Lag <= s.Status.Now.Sub(*blocker.Since)+max(archiveLagIntervals*a.Interval, archiveLagFloor):
		f.detail += ": it cannot go on until the end of " + blocker.String()
	default:
		f.detail += "; its interval is " + formatDuration(a.Interval)
		if blocker != nil { // too young to be the only cause
			f.detail += ", and the newest events wait for the end of " + blocker.String()
		}
		f.fix = "leat serve --archive " + literal.ShellWord(a.Location) + " -- if no broker archives. If one does, and the lag keeps growing, " +
			"it needs more CPU or faster storage. --archive off ends archiving"
	}
	return []finding{f}
}

func damagedArchive(s *State) []finding {
	a := s.Status.Archive
	if a == nil || a.DamagedFiles == 0 {
		return nil
	}
	return []finding{{
		magnitude: float64(a.DamagedFiles),
		detail: fmt.Sprintf("the archive %s has missing or damaged files (%d, the first is %s); what the log still has of their events stays, "+
			"and erasures that need them wait", a.Location, a.DamagedFiles, a.FirstDamaged),
		fix: "leat verify --archive " + literal.ShellWord(a.Location) + " -- and put the files back from a backup or an earlier object version",
	}}
}

func overdueTasks(s *State) (found []finding) {
	for _, t := range s.Tasks {
		if d := time.Since(t.SucceededAt); d > taskOverdueThreshold && !strings.HasPrefix(t.Name, "archive") {
			found = append(found, finding{
				map[string]string{"task": t.Name}, d.Seconds(), fmt.Sprintf("the maintenance task %s has not succeeded for %s", t.Name, formatDuration(d)), shellCommand("status"),
			})
		}
	}
	return found
}

func lowDiskSpace(s *State) []finding {
	switch {
	case s.Disk.Low:
		return []finding{{detail: "publishes are refused, because the disk is almost full: " + s.Disk.String(), fix: MoreSpace}}
	case s.Disk.FullAt != nil && time.Until(*s.Disk.FullAt) < diskTimeLeftThreshold:
		return []finding{{detail: "publishes will be refused soon: " + s.Disk.String(), fix: MoreSpace}}
	default:
		return nil
	}
}

func queueLabels(b *queries.Backlog) map[string]string { return map[string]string{"queue": b.Queue} }

func pointLabels(p *eventstore.Point) map[string]string {
	return map[string]string{"stream": p.Stream, "point": p.Name}
}

func shellCommand(name string, arguments ...string) string {
	return literal.ShellCommand("leat "+name, arguments)
}

func pluralize(n int64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return strconv.FormatInt(n, 10) + " " + noun
}

// formatDuration formats a duration in the largest unit that fits into it at least twice.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return pluralize(int64(d/day), "day")
	case d >= 2*time.Hour:
		return pluralize(int64(d/time.Hour), "hour")
	case d >= 2*time.Minute:
		return pluralize(int64(d/time.Minute), "minute")
	default:
		return pluralize(int64(d/time.Second), "second")
	}
}
