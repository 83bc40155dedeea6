package alerts

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// State is the input for evaluating the alert rules.
type State struct {
	Status      queries.Status
	Queues      []queries.Backlog
	Rebuilding  error // set while the queue views are unavailable; Queues is then empty
	Partial     bool  // the numbers of messages in Queues are lower bounds
	Points      []eventstore.Point
	Mirrors     []queries.Mirror
	Relays      []queries.Relay
	Outboxes    []eventstore.Outbox
	Schedules   []queries.Schedule
	Projections []queries.Projection
	Exchanges   []queries.Routing
	Progress    map[string]Progress // by queue
	ExpiredRuns map[string]string   // by schedule: the queue in which a run has expired

	Blocked map[string]time.Duration // by schedule: how long it has skipped its runs behind a failing one

	Expectations map[string]Expectation // by channel

	// Only a running broker knows Tasks and Disk, so Read leaves them empty.
	Tasks []eventstore.Task
	Disk  api.Disk

	pointWaits map[pointName]time.Duration // an index of Points, which ownWait builds
}

// Read reads the state of a database. With partial, it reads only the head of each queue instead of counting all
// messages.
func Read(ctx context.Context, q *queries.Queries, partial bool) (*State, error) {
	var errs [13]error
	s := State{Partial: partial}
	backlogs := q.Backlogs
	if partial {
		backlogs = q.BacklogFronts
	}
	if s.Queues, errs[0] = backlogs(ctx, Recent); errors.Is(errs[0], &domain.Error{Code: domain.ViewsRebuilding}) {
		s.Rebuilding = errs[0]
		errs[0] = nil
	}
	if errs[0] != nil {
		return nil, errs[0] // skip the other queries, which would fail too
	}
	s.Points, errs[1] = q.AllPoints(ctx)
	s.Mirrors, errs[2] = q.Mirrors(ctx)
	s.Relays, errs[3] = q.Relays(ctx)
	s.Schedules, errs[4] = q.Schedules(ctx)
	s.Projections, errs[5] = q.Projections(ctx)
	s.Status, errs[6] = q.Status(ctx)
	s.Exchanges, errs[7] = q.RecentRouting(ctx, Recent)
	s.Progress, errs[8] = ReadProgress(ctx, q, s.Queues)
	s.ExpiredRuns, errs[9] = q.ExpiredRuns(ctx)
	s.Expectations, errs[10] = ReadExpectations(ctx, q)
	s.Blocked, errs[11] = ReadBlocked(ctx, q, s.Schedules, s.Status.Now)
	s.Outboxes, errs[12] = q.Outboxes(ctx)
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}
	return &s, s.readErrors(ctx, q)
}

// readErrors adds the commonest error to the progress of the queues that the alerts report as failing.
func (s *State) readErrors(ctx context.Context, q *queries.Queries) error {
	var failing []string
	for queue, p := range s.Progress {
		if p.isFailing() {
			failing = append(failing, queue)
		}
	}
	commonest, err := q.CommonestErrors(ctx, failing)
	for queue, text := range commonest {
		p := s.Progress[queue]
		p.Error = text
		s.Progress[queue] = p
	}
	return err
}

// formatMessageCount formats a queue's message count with a noun. It prefixes "at least" if the queues were only partly counted.
func (s *State) formatMessageCount(n int64, noun string) string {
	if s.Partial {
		return "at least " + pluralize(n, noun)
	}
	return pluralize(n, noun)
}

// finding is one instance of a firing alert, such as a stuck queue.
type finding struct {
	labels      map[string]string
	magnitude   float64 // for ranking; higher is worse
	detail, fix string
}

// Firing returns the alerts that belong to a check of the doctor, or all of them if check is "". It leaves out expected findings.
func (s *State) Firing(check string) []api.Alert { return s.alerts(check, false) }

// Expected returns the findings that Firing leaves out, in the same form.
func (s *State) Expected(check string) []api.Alert { return s.alerts(check, true) }

func (s *State) alerts(check string, expected bool) []api.Alert {
	list := []api.Alert{}
	for _, rule := range Rules {
		if rule.find == nil || check != "" && check != rule.doctorCheck || expected && rule.channelLabel == "" {
			continue
		}
		found := slices.DeleteFunc(rule.find(s), func(f finding) bool { return s.isExpected(&rule, &f) != expected })
		if len(found) == 0 {
			continue
		}
		slices.SortStableFunc(found, func(a, b finding) int { return cmp.Compare(b.magnitude, a.magnitude) })
		notice := rule.informational || rule.tolerable != nil && rule.tolerable(s)
		alert := api.Alert{Name: rule.Name, Title: rule.title, Notice: notice, Count: len(found)}
		for _, f := range found {
			wire := api.Finding{Labels: f.labels, Detail: f.detail + s.waitRemark(&rule, &f), Value: f.magnitude}
			if !expected {
				wire.Fix = f.fix
				wire.FiringSeconds = api.SecondsOf(s.firingFor(&rule, &f))
			}
			alert.Findings = append(alert.Findings, wire)
		}
		list = append(list, alert)
	}
	return list
}

// firingFor returns how long ago a finding has passed its threshold, or 0 if that is not known.
func (s *State) firingFor(rule *Rule, f *finding) time.Duration {
	threshold := cmp.Or(s.expectedWait(rule, f), rule.threshold)
	if threshold == 0 {
		return 0
	}
	return time.Duration(f.magnitude*float64(time.Second)) - threshold
}

// ChannelOf returns the queue, stream or exchange that a finding is about, or "".
func ChannelOf(f *api.Finding) string {
	return cmp.Or(f.Labels["queue"], f.Labels["stream"], f.Labels["exchange"])
}
