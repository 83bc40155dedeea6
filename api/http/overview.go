package httpapi

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/alerts"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/queries"
)

// Limits on the length of each list in the overview.
const (
	defaultOverviewRows = 10
	maxOverviewRows     = 1_000_000
)

var getOverviewDoc = operation{
	id: "getOverview", cacheable: true, summary: "Get what is stuck: firing alerts, the longest backlogs and consumer lag",
	description: "A user who may not read all channels gets only what concerns their own.",
	query:       []parameter{queryParameter[int]("limit", "maximum number of findings of each alert, and of entries in the other lists, 1 to 1000000; default 10")},
	responses:   okResponses[api.Overview]("The overview."),
}

func (s *server) getOverview(c *call) error {
	limit := cmp.Or(c.query.limit(maxOverviewRows), defaultOverviewRows)
	if c.query.err != nil {
		return c.query.err
	}
	state, err := alerts.Read(c.ctx(), s.Queries, false)
	if err != nil {
		return err
	}
	if state.Rebuilding != nil {
		return state.Rebuilding
	}
	errorQueues, expected, err := state.ErrorQueues(c.ctx(), s.Queries)
	if err != nil {
		return err
	}
	overview := api.Overview{At: state.Status.Now.UTC(), ErrorQueues: s.errorQueuesOf(c, errorQueues), ExpectedErrorQueues: s.errorQueuesOf(c, expected)}
	if s.hasRight(c, access.Read, "") {
		state.Tasks = s.Tasks.List()
		if state.Disk, err = s.Disk(c.ctx()); err != nil {
			return err
		}
	} else {
		state = s.visibleState(c, state)
	}
	overview.Alerts = withFirstFindings(state.Firing(""), limit)
	overview.Expected = withFirstFindings(state.Expected(""), limit)
	overview.Queues = len(state.Queues)
	backlogs := longestBacklogs(state)
	lags := greatestLags(state)
	overview.Backlogs = backlogs[:min(len(backlogs), limit)]
	overview.Lags = lags[:min(len(lags), limit)]
	overview.AlertBacklogs, overview.AlertLags = filterByAlerts(slices.Concat(overview.Alerts, overview.Expected), backlogs, lags)
	overview.DeadLetterBacklogs = mostDeadLetters(backlogs, limit)
	if troubled := troubledChannels(&overview); len(troubled) > 0 {
		if overview.Managed, err = s.Queries.ManagedChannels(c.ctx(), troubled); err != nil {
			return err
		}
	}
	for _, b := range state.Queues {
		overview.Ready += b.Ready
		overview.Delayed += b.Delayed
		overview.Retrying += b.Retrying
		overview.InFlight += b.InFlight
		overview.Dead += b.Dead
	}
	for _, schedule := range state.Schedules {
		if schedule.Paused != "" {
			overview.PausedSchedules = append(overview.PausedSchedules, schedule.Name)
		}
	}
	failing := state.Unsuccessful("")
	overview.Failing = failing[:min(len(failing), limit)]
	overview.Pauses = pausesOf(state)
	for _, o := range state.Outboxes {
		overview.Outboxes = append(overview.Outboxes, outboxOf(&o))
	}
	return c.respond(http.StatusOK, overview)
}

// pausesOf leaves out the points that a poison message has stopped, because those have an alert.
func pausesOf(state *alerts.State) (list []api.Pause) {
	add := func(kind, name, reason string) {
		if reason != "" {
			list = append(list, api.Pause{Kind: kind, Name: name, Reason: reason})
		}
	}
	for _, b := range state.Queues {
		add("queue", b.Queue, b.PauseReason)
	}
	for _, p := range state.Points {
		if !hasStopped(&p) {
			add("point", p.Stream+"/"+p.Name, p.Paused)
		}
	}
	for _, schedule := range state.Schedules {
		add("schedule", schedule.Name, schedule.Paused)
	}
	return list
}

func withFirstFindings(list []api.Alert, limit int) []api.Alert {
	for i, alert := range list {
		list[i].Findings = alert.Findings[:min(len(alert.Findings), limit)]
	}
	return list
}

// troubledChannels returns the channels that have a finding or dead letters, some of them more than once.
func troubledChannels(o *api.Overview) (channels []string) {
	for _, alert := range slices.Concat(o.Alerts, o.Expected) {
		for _, f := range alert.Findings {
			if channel := alerts.ChannelOf(&f); channel != "" {
				channels = append(channels, channel)
			}
		}
	}
	for _, b := range o.DeadLetterBacklogs {
		channels = append(channels, b.Queue)
	}
	return channels
}

// visibleState reduces the state to what concerns a user who may not read all channels.
func (s *server) visibleState(c *call, all *alerts.State) *alerts.State {
	for queue, p := range all.Progress {
		if !s.hasRight(c, access.Read, queue) {
			p.Error = "" // it may quote a message
			all.Progress[queue] = p
		}
	}
	for i := range all.Exchanges {
		all.Exchanges[i].Queue = "" // it is another client's routing key
	}
	hidden := func(x queries.Routing) bool {
		return x.Exchange == rabbitmq.UnknownDefaultExchange || !s.hasRight(c, access.OnChannel, x.Exchange)
	}
	maps.DeleteFunc(all.ExpiredRuns, func(_, queue string) bool { return !s.hasRight(c, access.OnChannel, queue) })
	return &alerts.State{
		Status:       queries.Status{Now: all.Status.Now},
		Queues:       slices.DeleteFunc(all.Queues, func(b queries.Backlog) bool { return !s.hasRight(c, access.OnChannel, b.Queue) }),
		Points:       slices.DeleteFunc(all.Points, func(p eventstore.Point) bool { return !s.hasRight(c, access.Consume|access.Read, p.Stream) }),
		Schedules:    slices.DeleteFunc(all.Schedules, func(d queries.Schedule) bool { return !s.hasRight(c, access.Publish|access.Read, d.Channel) }),
		Exchanges:    slices.DeleteFunc(all.Exchanges, hidden),
		Outboxes:     s.visibleOutboxes(c, all.Outboxes),
		Progress:     all.Progress,
		ExpiredRuns:  all.ExpiredRuns,
		Blocked:      all.Blocked,
		Expectations: all.Expectations,
		Projections:  statisticsLag(all.Projections),
	}
}

// statisticsLag keeps only the lag of the statistics, on which the alerts about a user's own queues rest.
func statisticsLag(all []queries.Projection) []queries.Projection {
	for _, p := range all {
		if p.Name == "statistics" && p.State == "live" {
			return []queries.Projection{{Name: p.Name, State: p.State, Lag: p.Lag}}
		}
	}
	return nil
}

func mostDeadLetters(backlogs []api.Backlog, limit int) []api.Backlog {
	list := slices.DeleteFunc(slices.Clone(backlogs), func(b api.Backlog) bool { return b.Dead == 0 })
	slices.SortStableFunc(list, func(a, b api.Backlog) int { return cmp.Compare(b.Dead, a.Dead) })
	return list[:min(len(list), limit)]
}

// filterByAlerts filters the backlogs and lags down to the queues and replication points that a finding refers to.
func filterByAlerts(list []api.Alert, backlogs []api.Backlog, lags []api.ReaderLag) ([]api.Backlog, []api.ReaderLag) {
	type subject struct{ queue, stream, point string }
	named := map[subject]bool{}
	for _, alert := range list {
		for _, f := range alert.Findings {
			named[subject{f.Labels["queue"], f.Labels["stream"], f.Labels["point"]}] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(backlogs), func(b api.Backlog) bool { return !named[subject{queue: b.Queue}] }),
		slices.DeleteFunc(slices.Clone(lags), func(l api.ReaderLag) bool { return l.Point == "" || !named[subject{stream: l.Stream, point: l.Point}] })
}

func longestBacklogs(state *alerts.State) []api.Backlog {
	list := []api.Backlog{}
	for _, b := range state.Queues {
		p := state.Progress[b.Queue]
		if b.Ready+b.Delayed+b.InFlight+b.Dead+p.Failed+p.Expired+p.Dropped() == 0 {
			continue
		}
		wire := api.Backlog{
			Queue: b.Queue, Ready: b.Ready, Delayed: b.Delayed, InFlight: b.InFlight, Dead: b.Dead,
			OldestMessageID: b.Oldest, WaitSeconds: api.SecondsOf(b.Wait), Consumers: b.Consumers, Paused: b.Paused,
			Retrying: b.Retrying, Failed: p.Failed, Expired: p.Expired, Error: p.Error, DeliveryRate: b.DeliveryRate, Throttled: p.Throttled,
			ForwardsDead: b.ForwardsDead,
		}
		if b.Idle != nil {
			wire.IdleSeconds = new(api.SecondsOf(max(*b.Idle, 0)))
		}
		list = append(list, wire)
	}
	slices.SortStableFunc(list, func(a, b api.Backlog) int {
		return cmp.Or(cmp.Compare(b.WaitSeconds, a.WaitSeconds), cmp.Compare(b.Dead, a.Dead), cmp.Compare(b.Retrying, a.Retrying))
	})
	return list
}

func greatestLags(state *alerts.State) []api.ReaderLag {
	list := []api.ReaderLag{}
	for _, p := range state.Points {
		list = append(list, api.ReaderLag{
			Stream: p.Stream, Point: p.Name, Lag: p.Lag, LagSeconds: api.SecondsOf(p.Age), Readers: len(p.Members), Paused: p.Paused != "",
			Failed: hasStopped(&p), Retrying: len(p.Retrying) > 0,
		})
	}
	for _, m := range state.Mirrors {
		list = append(list, api.ReaderLag{Stream: m.Stream, Mirror: m.Name, Lag: m.Lag, LagSeconds: api.SecondsOf(m.Age), Failed: m.Failure != ""})
	}
	list = slices.DeleteFunc(list, func(r api.ReaderLag) bool { return r.Lag == 0 })
	slices.SortStableFunc(list, func(a, b api.ReaderLag) int { return cmp.Compare(b.LagSeconds, a.LagSeconds) })
	return list
}

func hasStopped(p *eventstore.Point) bool {
	_, stopped := p.StoppedAt()
	return stopped
}
