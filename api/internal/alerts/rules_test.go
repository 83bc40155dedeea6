package alerts

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

var update = flag.Bool("update", false, "write docs/monitoring/alerts.yml anew")

func TestShippedRules(t *testing.T) {
	t.Parallel()
	const file = "../../../docs/monitoring/alerts.yml"
	var fresh strings.Builder
	fresh.WriteString("# Alert rules for Prometheus. docs/operations/monitoring.md says what to do for each.\n" +
		"# The console and leat doctor use the same rules. Generated: go test ./api/internal/alerts -update\n" +
		"groups:\n  - name: leat\n    rules:")
	for _, rule := range Rules {
		expr, severity := rule.PromQL(), "warning"
		if strings.Contains(expr, "\n") {
			expr = strings.ReplaceAll(">\n"+expr, "\n", "\n          ")
		}
		if rule.Critical {
			severity = "critical"
		}
		if rule.Info {
			severity = "info"
		}
		fmt.Fprintf(&fresh, "\n      - alert: %s\n        expr: %s\n", rule.Name, expr)
		if rule.For > 0 {
			fmt.Fprintf(&fresh, "        for: %gm\n", rule.For.Minutes())
		}
		fmt.Fprintf(&fresh, "        labels: {severity: %s}\n        annotations:\n          summary: %s\n", severity, rule.Summary)
	}
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(fresh.String()), 0o644))
	}
	shipped, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, fresh.String(), string(shipped), "write it anew with -update")
}

func TestConditions(t *testing.T) {
	t.Parallel()
	now := time.Now()
	queue := func(b queries.Backlog) State { return State{Queues: []queries.Backlog{b}} }
	point := func(p eventstore.Point, committed time.Duration) State {
		p.Partitions = []eventstore.PointPartition{{CommittedAt: now.Add(-time.Hour)}, {CommittedAt: now.Add(-committed)}}
		return State{Points: []eventstore.Point{p}}
	}
	open := func(age time.Duration) State {
		holder := &eventstore.Holder{PID: 1, Since: new(now.Add(-age))}
		return State{Status: queries.Status{Horizon: holder, SettledHolder: holder}}
	}
	archive := func(a queries.Archive) State { return State{Status: queries.Status{Archive: &a}} }
	holding := func(d time.Duration) State {
		return State{Status: queries.Status{NightlyArchives: []eventstore.NightlyArchive{{Holding: d}}}}
	}
	const minute, over = time.Minute, time.Second
	for name, c := range map[string]struct {
		state State
		want  string
	}{
		"a short wait":            {queue(queries.Backlog{Wait: minute}), ""},
		"no consumer":             {queue(queries.Backlog{Wait: minute + over}), "LeatNoConsumers"},
		"a poller that has gone":  {queue(queries.Backlog{Wait: 2 * minute, Idle: new(minute + over)}), "LeatNoConsumers"},
		"a poller":                {queue(queries.Backlog{Wait: 5 * minute, Idle: new(minute)}), ""},
		"a busy poller":           {queue(queries.Backlog{Wait: 5 * minute, InFlight: 1}), ""},
		"a slow consumer":         {queue(queries.Backlog{Wait: 5*minute + over, Consumers: 1}), "LeatMessagesWait"},
		"a long pause":            {queue(queries.Backlog{Wait: time.Hour, Paused: true}), "LeatMessagesWait"},
		"a long job":              {queue(queries.Backlog{InFlightFor: 15 * minute}), ""},
		"a hung consumer":         {queue(queries.Backlog{InFlightFor: 15*minute + over}), "LeatMessagesStayInFlight"},
		"a job that may be long":  {queue(queries.Backlog{InFlightFor: time.Hour, ProcessingTimeout: time.Hour}), ""},
		"at the mark":             {queue(queries.Backlog{Full: new(0.9), Dead: 1}), ""},
		"over the mark":           {queue(queries.Backlog{Full: new(0.91)}), "LeatQueueAlmostFull"},
		"an idle stream":          {point(eventstore.Point{}, time.Hour), ""},
		"a dead reader":           {point(eventstore.Point{Age: minute + over}, time.Hour), "LeatNoReaders"},
		"a reader that commits":   {point(eventstore.Point{Age: 5 * minute}, minute), ""},
		"a paused point":          {point(eventstore.Point{Age: 5 * minute, Paused: "x"}, time.Hour), ""},
		"a stopped point":         {point(eventstore.Point{Paused: "offset 7 failed, and the parking queue is gone: x"}, 0), "LeatPointStopped"},
		"a pause about an offset": {point(eventstore.Point{Paused: "offset 7 looks wrong"}, 0), ""},
		"a slow reader":           {point(eventstore.Point{Age: 5*minute + over, Members: make([]eventstore.PointMember, 1)}, time.Hour), "LeatStreamLag"},
		"a slow mirror":           {State{Mirrors: []queries.Mirror{{Age: 5*minute + over}}}, "LeatMirrorLag"},
		"a failed relay":          {State{Relays: []queries.Relay{{Failure: "x"}}}, "LeatReaderStopped"},
		"a failed schedule":       {State{Schedules: []queries.Schedule{{Failure: "x"}}}, "LeatReaderStopped"},
		"a schedule that is due":  {State{Schedules: []queries.Schedule{{NextAt: now.Add(-minute)}}}, ""},
		"a paused schedule":       {State{Schedules: []queries.Schedule{{NextAt: now.Add(-time.Hour), Paused: "audit"}}}, ""},
		"a skipping schedule":     {State{Schedules: []queries.Schedule{{NextAt: now, SkippedSince: new(now.Add(-time.Hour))}}}, ""},
		"a late schedule":         {State{Schedules: []queries.Schedule{{NextAt: now.Add(-time.Hour)}}}, "LeatScheduleLate"},
		"stale statistics":        {State{Projections: []queries.Projection{{State: "live", Lag: time.Hour}}}, "LeatProjectionLag"},
		"a projection's rebuild":  {State{Projections: []queries.Projection{{State: "building", Lag: time.Hour}}}, ""},
		"a retired projection":    {State{Projections: []queries.Projection{{State: "retired", Stopped: true}}}, ""},
		"a short transaction":     {open(minute), ""},
		"a long transaction":      {open(10 * minute), "LeatLogHeldBack"},
		"a longer transaction":    {open(10*minute + over), "LeatLogHeldBack LeatVacuumHeldBack"},
		"a task that hangs":       {State{Tasks: []eventstore.Task{{SucceededAt: now.Add(-11 * minute)}}}, "LeatTaskFails"},
		"a long archiving run":    {State{Tasks: []eventstore.Task{{Name: "archive", SucceededAt: now.Add(-time.Hour)}}}, ""},
		"an archive in time":      {archive(queries.Archive{Interval: time.Hour, Lag: 90 * minute}), ""},
		"a late archive":          {archive(queries.Archive{Interval: time.Hour, Lag: 90*minute + over}), "LeatArchiveLag"},
		"four short intervals":    {archive(queries.Archive{Interval: minute, Lag: 4 * minute}), ""},
		"more short intervals":    {archive(queries.Archive{Interval: minute, Lag: 4*minute + over}), "LeatArchiveLag"},
		"the time for one file":   {archive(queries.Archive{Interval: time.Second, Lag: minute / 2}), ""},
		"a damaged archive":       {archive(queries.Archive{Interval: time.Hour, DamagedFiles: 1}), "LeatArchiveDamaged"},
		"a failing archive":       {archive(queries.Archive{Interval: time.Hour, Failure: "x"}), "LeatArchiveLag"},
		"a hold of a day":         {holding(24 * time.Hour), ""},
		"a longer hold":           {holding(24*time.Hour + over), "LeatArchiveHoldsLog"},
		"a standby that has left": {State{Status: queries.Status{StandbyLostAt: new(now.Add(-over))}}, "LeatStandbyLost"},
		"no standby for a week":   {State{Status: queries.Status{StandbyLostAt: new(now.AddDate(0, 0, -8))}}, ""},
		"space for a week":        {State{Disk: api.Disk{FullAt: new(now.AddDate(0, 0, 7))}}, ""},
		"space for two days":      {State{Disk: api.Disk{FullAt: new(now.AddDate(0, 0, 2))}}, "LeatDiskFillsUp"},
	} {
		c.state.Status.Now = now
		var names []string
		for _, alert := range c.state.Firing("") {
			names = append(names, alert.Name)
		}
		require.Equal(t, c.want, strings.Join(names, " "), name)
	}
}

// Scripts depend on the doctor's exit code, so a lag of a few short intervals is only a notice.
func TestShortArchiveLagIsANotice(t *testing.T) {
	t.Parallel()
	for archive, notice := range map[*queries.Archive]bool{
		{Interval: time.Minute, Lag: 31 * time.Minute}:              true,
		{Interval: time.Minute, Lag: 32 * time.Minute}:              false,
		{Interval: time.Minute, Lag: 5 * time.Minute, Failure: "x"}: false,
	} {
		s := State{Status: queries.Status{Archive: archive}}
		require.Equal(t, notice, s.Firing("archive")[0].Notice, archive.Lag)
	}
}

func TestWorstFindingsComeFirst(t *testing.T) {
	t.Parallel()
	var s State
	for n := range 100 {
		s.Queues = append(s.Queues, queries.Backlog{Queue: fmt.Sprint("-it's ", n), Ready: 1, Wait: time.Duration(n+1) * time.Hour})
	}
	alert := s.Firing("queues")[0]
	require.Equal(t, 100, alert.Count)
	require.Len(t, alert.Findings, 100)
	require.Equal(t, api.Finding{
		Labels: map[string]string{"queue": "-it's 99"},
		Detail: "queue -it's 99 has 1 ready message, and has had no consumer for 4 days",
		Value:  100 * 3600,
		Fix:    `leat consumers -- '-it'\''s 99'`,

		FiringSeconds: api.SecondsOf(100*time.Hour - time.Minute),
	}, alert.Findings[0])
}

func TestFixForLostMessagesRewindsNoPartition(t *testing.T) {
	t.Parallel()
	fix := func(partitions ...eventstore.PointPartition) string {
		s := State{Points: []eventstore.Point{{Stream: "s", Name: "p", Next: domain.StreamPosition{Offset: 3}, Lost: 8, Partitions: partitions}}}
		return s.Firing("readers")[0].Findings[0].Fix
	}
	require.Equal(t, "leat point reset s p --from earliest", fix(eventstore.PointPartition{Next: 3}))
	require.Regexp(t, "^leat point reset s p --from earliest --keep-ahead -- ", fix(eventstore.PointPartition{Next: 3}, eventstore.PointPartition{Next: 101}))
}
