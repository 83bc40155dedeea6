package httpapi

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"leat/api"
	"leat/api/internal/alerts"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// Limits on collecting gauges, so that scrapes do not slow down the database.
const (
	gaugesTTL           = 5 * time.Second // how long a reading is cached
	gaugesBackoffFactor = 20              // spend at most 1/20 of the time on collecting
	gaugesTimeout       = 5 * time.Second // timeout of one reading
	maxSeriesPerMetric  = 500             // how many queues, streams, points, relays, mirrors and schedules have gauges of their own
)

// overflowLabel is the label of all queues, streams, points, relays, mirrors or schedules beyond maxSeriesPerMetric. No channel can have
// this name.
const overflowLabel = "(others)"

// gauge is a metric that is read from the database. If value is NaN, there is no sample.
type gauge[T any] struct {
	name, help string
	value      func(*T) float64
}

var queueGauges = []gauge[queries.ChannelStatus]{
	{"queue_messages_ready", "Messages ready for delivery.", func(c *queries.ChannelStatus) float64 { return float64(c.Ready) }},
	{"queue_messages_delayed", "Delayed messages.", func(c *queries.ChannelStatus) float64 { return float64(c.Delayed) }},
	{"queue_messages_retrying", "Delayed messages that have failed, and wait for their next attempt.", func(c *queries.ChannelStatus) float64 { return float64(c.Retrying) }},
	{"queue_messages_unacked", "Messages in flight.", func(c *queries.ChannelStatus) float64 { return float64(c.InFlight) }},
	{"queue_messages_dead_lettered", "Dead letters.", func(c *queries.ChannelStatus) float64 { return float64(c.Dead) }},
	{"queue_oldest_ready_seconds", "Time since the oldest ready message was published.", func(c *queries.ChannelStatus) float64 { return c.OldestReadyAge.Seconds() }},
	{"queue_oldest_unacked_seconds", "Age of the oldest unsettled delivery.", func(c *queries.ChannelStatus) float64 { return c.OldestInFlightAge.Seconds() }},
	{"queue_processing_timeout_seconds", "Processing timeout of the queue. 0: it has none.", func(c *queries.ChannelStatus) float64 { return c.ProcessingTimeout.Seconds() }},
	{"queue_paused", "1: the queue is paused.", func(c *queries.ChannelStatus) float64 { return boolToFloat(c.Paused != "") }},
	{"queue_open_circuits", "Routing keys whose circuit breaker is not closed.", func(c *queries.ChannelStatus) float64 { return float64(c.OpenCircuits) }},
	{"queue_consumers", "Consumers that are connected to any broker. Polls do not count.", func(c *queries.ChannelStatus) float64 { return float64(*c.Consumers) }},
	{"queue_limit_used_ratio", "Queue utilization as a fraction of its limit. 1: full.", limitUsedRatio},
}

func backlogGauges(state *alerts.State) []gauge[queries.Backlog] {
	return []gauge[queries.Backlog]{
		{"queue_longest_wait_seconds", "Longest wait of a ready message, since its publish or the end of its delay or backoff.", func(b *queries.Backlog) float64 { return b.Wait.Seconds() }},
		{"queue_unattended_seconds", "How long the queue has had a ready message and no consumer.", func(b *queries.Backlog) float64 { return state.QueueUnattended(b).Seconds() }},
		{"queue_alert_wait_seconds", "Like leat_queue_longest_wait_seconds, but a recovery restarts the wait, and a delay queue with its own expectedWait counts.", func(b *queries.Backlog) float64 { return alerts.WithAlertWait(*b).Wait.Seconds() }},
		{"queue_alert_unattended_seconds", "Like leat_queue_unattended_seconds, but based on leat_queue_alert_wait_seconds.", func(b *queries.Backlog) float64 { return state.QueueUnattended(alerts.WithAlertWait(*b)).Seconds() }},
		{"queue_new_dead_letters", "Dead letters from the last 10 minutes.", func(b *queries.Backlog) float64 { return float64(b.NewDead) }},
	}
}

func progressGauges(of map[string]alerts.Progress) []gauge[queries.Backlog] {
	return []gauge[queries.Backlog]{
		{"queue_failing_seconds", "How long all attempts have failed, unless they concern only a few poison messages.", func(b *queries.Backlog) float64 { return of[b.Queue].Outage.Seconds() }},
		{"queue_partly_failing_seconds", "How long a few messages have failed in a quiet queue, or most attempts in a busy one.", func(b *queries.Backlog) float64 { return of[b.Queue].PartlyFailing.Seconds() }},
		{"queue_expiring_seconds", "How long messages have kept expiring without an ack.", func(b *queries.Backlog) float64 { return of[b.Queue].Expiring.Seconds() }},
		{"queue_forwarded_failures", "Messages that failed in the last 10 minutes, and moved to the dead-letter target. 0 in a retry loop, and once all are returned.", func(b *queries.Backlog) float64 { return float64(of[b.Queue].Forwarded) }},
		{"queue_dropped_messages", "Messages that expired, overflowed or were discarded in the last 10 minutes. 0 if as many were acked, or while LeatMessagesExpire fires.", func(b *queries.Backlog) float64 { return float64(of[b.Queue].Dropped()) }},
	}
}

var exchangeGauges = []gauge[queries.Routing]{
	{"exchange_unroutable_messages", "Messages of the last 10 minutes that reached no queue or stream. amq.default counts AMQP publishes to missing queues.", func(x *queries.Routing) float64 { return float64(x.Unroutable) }},
	{"exchange_dropped_messages", "Like leat_exchange_unroutable_messages, but 0 if as many were routed, or the last of them would be routed by now.", func(x *queries.Routing) float64 { return float64(x.Unroutable) * boolToFloat(x.Dropping) }},
}

var streamGauges = []gauge[queries.ChannelStatus]{
	{"stream_messages", "Messages retained by the stream.", func(c *queries.ChannelStatus) float64 { return float64(c.Stream.End - c.Stream.First) }},
	{"stream_bytes", "Payload bytes retained by the stream.", func(c *queries.ChannelStatus) float64 { return float64(c.Stream.Bytes) }},
}

func retryAttempts(p *eventstore.Point) (most float64) {
	for _, retry := range p.Retrying {
		most = max(most, float64(retry.Attempts))
	}
	return most
}

func pointGauges(now time.Time) []gauge[eventstore.Point] {
	return []gauge[eventstore.Point]{
		{"stream_point_lag_messages", "Consumer lag: uncommitted messages.", func(p *eventstore.Point) float64 { return float64(p.Lag) }},
		{"stream_point_lost_messages", "Uncommitted messages that retention has removed.", func(p *eventstore.Point) float64 { return float64(p.Lost) }},
		{"stream_point_paused", "1: the replication point is paused.", func(p *eventstore.Point) float64 { return boolToFloat(p.Paused != "") }},
		{"stream_point_stopped", "1: the replication point has stopped at a poison message.", func(p *eventstore.Point) float64 { return boolToFloat(hasStopped(p)) }},
		{"stream_point_retry_attempts", "Failed attempts at the message that the replication point is retrying, or 0. In a group, the highest number.", retryAttempts},
		{"stream_point_held_keys", "Routing keys whose messages the replication point parks, because an earlier one is parked. With 1,000, it stops at the next poison message.", func(p *eventstore.Point) float64 { return float64(p.HeldKeys) }},
		{"stream_point_lag_seconds", "Age of the oldest uncommitted message.", func(p *eventstore.Point) float64 { return p.Age.Seconds() }},
		{"stream_point_unattended_seconds", "How long the replication point has had messages and no reader.", func(p *eventstore.Point) float64 { return alerts.PointUnattended(p, now).Seconds() }},
	}
}

var relayGauges = []gauge[queries.Relay]{
	{"relay_lag_rows", "Relay backlog in rows, capped at 10000.", func(r *queries.Relay) float64 { return float64(r.Lag) }},
	{"relay_failed", "1: the relay has stopped at a row that its channel refuses.", func(r *queries.Relay) float64 { return boolToFloat(r.Failure != "") }},
}

var outboxGauges = []gauge[eventstore.Outbox]{
	{"outbox_reported", "1: a forwarder has reported at some time. With 0, the outbox has no other metrics.", func(o *eventstore.Outbox) float64 { return boolToFloat(o.ReportedAt != nil) }},
	{"outbox_silent_seconds", "Time since the last report of a forwarder, without the time in which no broker was serving.", ifReported(func(o *eventstore.Outbox) float64 { return o.Silent.Seconds() })},
	{"outbox_behind_seconds", "Like leat_outbox_oldest_seconds, without the time in which no broker was serving. 0 if the last report is more than a minute old.", ifReported(func(o *eventstore.Outbox) float64 { return alerts.OutboxBehind(o).Seconds() })},
	{"outbox_oldest_seconds", "Age of the oldest waiting row at the last report.", ifReported(func(o *eventstore.Outbox) float64 { return o.Report.OldestSeconds })},
	{"outbox_waiting_rows", "Committed rows that have not reached the broker.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Waiting) })},
	{"outbox_refused_rows", "Rows that the broker refuses. Each holds back its channel.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Refused) })},
	{"outbox_set_aside_rows", "Rows that wait for an operator, because their dedupId was used for other content.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.SetAside) })},
	{"outbox_forwarded_rows", "Rows that were forwarded so far.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Forwarded) })},
	{"outbox_expired_rows", "Rows that have expired in the outbox so far.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Expired) })},
	{"outbox_duplicate_rows", "Rows that the broker has taken for duplicates so far.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Duplicates) })},
	{"outbox_unroutable_rows", "Rows that no link has taken so far.", ifReported(func(o *eventstore.Outbox) float64 { return float64(o.Report.Unroutable) })},
}

func ifReported(value func(*eventstore.Outbox) float64) func(*eventstore.Outbox) float64 {
	return func(o *eventstore.Outbox) float64 {
		if o.ReportedAt == nil {
			return math.NaN()
		}
		return value(o)
	}
}

var mirrorGauges = []gauge[queries.Mirror]{
	{"mirror_lag_messages", "Mirror lag, in messages or log positions.", func(m *queries.Mirror) float64 { return float64(m.Lag) }},
	{"mirror_lag_seconds", "Age of the oldest message or event that the target lacks.", func(m *queries.Mirror) float64 { return m.Age.Seconds() }},
	{"mirror_lost_messages", "Messages, or positions of the log, that retention removed before the target had them.", func(m *queries.Mirror) float64 { return float64(m.Lost) }},
	{"mirror_failed", "1: the mirror cannot write to its target.", func(m *queries.Mirror) float64 { return boolToFloat(m.Failure != "") }},
}

func scheduleGauges(now time.Time) []gauge[queries.Schedule] {
	return []gauge[queries.Schedule]{
		{"schedule_failed", "1: the message that is due could not be published.", func(s *queries.Schedule) float64 { return boolToFloat(s.Failure != "") }},
		{"schedule_paused", "1: the schedule is paused.", func(s *queries.Schedule) float64 { return boolToFloat(s.Paused != "") }},
		{"schedule_unroutable", "1: no link took the message of the last run. 0 while the schedule is paused.", func(s *queries.Schedule) float64 { return boolToFloat(alerts.ScheduleMissed(s)) }},
		{"schedule_overdue_seconds", "How long the schedule has been due without a broker trying to run it.", func(s *queries.Schedule) float64 { return alerts.ScheduleOverdue(s, now).Seconds() }},
	}
}

func expiredRunGauges(state *alerts.State) []gauge[queries.Schedule] {
	return []gauge[queries.Schedule]{
		{"schedule_expired", "1: a run has expired in this queue, and none has succeeded since. 0 while the schedule is paused. With 0, the label queue is empty.", func(s *queries.Schedule) float64 { return boolToFloat(state.ExpiredIn(s) != "") }},
	}
}

func blockedScheduleGauges(state *alerts.State) []gauge[queries.Schedule] {
	return []gauge[queries.Schedule]{
		{"schedule_blocked_seconds", "How long the schedule has skipped its runs behind one that keeps failing in this queue. 0 during the first 5 minutes of skips. With 0, the label queue is empty.", func(s *queries.Schedule) float64 { return state.Blocked[s.Name].Seconds() }},
	}
}

var projectionGauges = []gauge[queries.Projection]{
	{"projection_lag_seconds", "Projection lag: age of the first unapplied event.", func(p *queries.Projection) float64 { return p.Lag.Seconds() }},
	{"projection_failed", "1: the projection waits at an event that it cannot apply.", func(p *queries.Projection) float64 { return boolToFloat(p.FailedPosition != nil) }},
	{"projection_stopped", "1: an operator has stopped the projection.", func(p *queries.Projection) float64 { return boolToFloat(p.Stopped) }},
}

var taskGauges = []gauge[eventstore.Task]{
	{"task_last_success_timestamp_seconds", "When the last run of a maintenance task succeeded. Before that, when the broker began with the task.", func(t *eventstore.Task) float64 { return float64(t.SucceededAt.Unix()) }},
}

var configurationGauges = []gauge[api.Applied]{
	{"config_drift", "Configuration drift: objects that differ from the last applied file.", func(a *api.Applied) float64 { return float64(a.Drift) }},
}

var archiveGauges = []gauge[queries.Archive]{
	{"archive_position", "Log position up to which the continuous archive is complete.", func(a *queries.Archive) float64 { return float64(a.To) }},
	{"archive_lag_seconds", "Age of the oldest event that the archive lacks.", func(a *queries.Archive) float64 { return a.Lag.Seconds() }},
	{"archive_interval_seconds", "How long an event normally waits for the archive at most.", func(a *queries.Archive) float64 { return a.Interval.Seconds() }},
	{"archive_pending_erasures", "Erasures that have yet to reach the archive.", func(a *queries.Archive) float64 { return float64(a.Erasures) }},
	{"archive_failed", "1: the last run of the archiver has failed.", func(a *queries.Archive) float64 { return boolToFloat(a.Failure != "") }},
	{"archive_damaged_files", "Files of the archive that are missing or damaged, and have not been repaired.", func(a *queries.Archive) float64 { return float64(a.DamagedFiles) }},
}

var nightlyArchiveGauges = []gauge[eventstore.NightlyArchive]{
	{"nightly_archive_holding_seconds", "How long the archive has kept a partition that retention would drop but for nightly archives.", func(a *eventstore.NightlyArchive) float64 { return a.Holding.Seconds() }},
	{"nightly_archive_pending_erasures", "Erasures that are unfinished until the archive's next run.", func(a *eventstore.NightlyArchive) float64 { return float64(a.Erasures) }},
}

// databaseStatus is the state of the database, as this broker sees it.
type databaseStatus struct {
	queries.Status
	disk    api.Disk
	tailLag int64
}

var databaseGauges = []gauge[databaseStatus]{
	{"log_last_position", "Last allocated log position.", func(d *databaseStatus) float64 { return float64(d.LastPosition) }},
	{"log_settled_position", "Watermark up to which every event has committed or rolled back.", func(d *databaseStatus) float64 { return float64(d.SettledPosition) }},
	{"log_settled_held_seconds", "How long an open transaction has held back the settled position.", func(d *databaseStatus) float64 { return blockingSeconds(d, d.SettledHolder) }},
	{"log_bytes", "Size of the log on the disk, with its indexes.", func(d *databaseStatus) float64 { return float64(d.disk.LogBytes) }},
	{"log_growth_bytes_per_second", "Log growth rate, measured over its last day or longer.", func(d *databaseStatus) float64 { return float64(d.disk.LogBytesPerDay) / 86400 }},
	{"disk_bytes", "Size of the disk of an embedded PostgreSQL, or --disk-budget.", func(d *databaseStatus) float64 { return ifDiskSizeKnown(d, float64(d.disk.TotalBytes)) }},
	{"disk_free_bytes", "Free bytes of leat_disk_bytes.", func(d *databaseStatus) float64 { return ifDiskSizeKnown(d, float64(d.disk.FreeBytes)) }},
	{"disk_full_timestamp_seconds", "Forecast of when the disk fills at the log's current growth rate. +Inf: not within ten years, or not known yet.", diskFullTimestamp},
	{"disk_low", "1: the broker refuses publishes, because the disk is almost full.", func(d *databaseStatus) float64 { return boolToFloat(d.disk.Low) }},
	{"database_horizon_held_seconds", "How long a session has held back vacuum.", func(d *databaseStatus) float64 { return blockingSeconds(d, d.Horizon) }},
	{"database_synchronous", "1: commits wait for a synchronous standby.", func(d *databaseStatus) float64 { return boolToFloat(d.Synchronous) }},
	{"database_standby_lost_seconds", "Time since commits stopped waiting for a synchronous standby. 0: they wait, or never have.", func(d *databaseStatus) float64 { return alerts.StandbyLost(&d.Status).Seconds() }},
	{"queue_views_complete", "0: the queue views are being rebuilt from the log.", func(d *databaseStatus) float64 { return boolToFloat(d.ViewsAlive) }},
	{"tail_lag_bytes", "Replication lag: WAL bytes that this broker has not read yet.", func(d *databaseStatus) float64 { return float64(d.tailLag) }},
	{"brokers", "Brokers of the database that are alive.", func(d *databaseStatus) float64 { return float64(len(d.Brokers)) }},
}

func limitUsedRatio(c *queries.ChannelStatus) float64 {
	if c.Full == nil {
		return math.NaN()
	}
	return *c.Full
}

func boolToFloat(on bool) float64 {
	if on {
		return 1
	}
	return 0
}

// ifDiskSizeKnown returns value, or NaN (no sample) if the disk size is unknown.
func ifDiskSizeKnown(d *databaseStatus, value float64) float64 {
	if d.disk.TotalBytes == 0 {
		return math.NaN()
	}
	return value
}

func diskFullTimestamp(d *databaseStatus) float64 {
	if d.disk.FullAt == nil {
		return ifDiskSizeKnown(d, math.Inf(1))
	}
	return float64(d.disk.FullAt.Unix())
}

// blockingSeconds returns how long a database session has been blocking. It is NaN if the broker's role may not see the
// session.
func blockingSeconds(d *databaseStatus, h *eventstore.Holder) float64 {
	switch {
	case h == nil:
		return 0
	case h.Since != nil:
		return max(0, d.Now.Sub(*h.Since).Seconds())
	case h.State == "" || h.State == "disabled": // "disabled" means that track_activities is off
		return math.NaN()
	default: // the transaction began or ended between the readings of pg_locks and pg_stat_activity
		return 0
	}
}

// gaugeCollector collects metrics from the database, and caches them across scrapes.
type gaugeCollector struct {
	read func(ctx context.Context) (metrics []prometheus.Metric, databaseUp bool)
	// stopping keeps the last reading from then on. The broker's final export follows the closing of its connections, so a
	// new reading would say that the database is down.
	stopping atomic.Bool

	mu        sync.Mutex
	cached    []prometheus.Metric
	refreshAt time.Time     // when to read again
	lastTook  time.Duration // how long the last reading took; 0 if it did not reach the database
}

// Describe sends no descriptors, which makes this an unchecked Prometheus collector. The set of metrics depends on the
// broker's state, so it is not known in advance.
func (g *gaugeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect sends the last reading, or a new one.
func (g *gaugeCollector) Collect(to chan<- prometheus.Metric) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !time.Now().Before(g.refreshAt) && !g.stopping.Load() {
		g.refresh()
	}
	for _, metric := range g.cached {
		to <- metric
	}
}

// refresh backs off only if readings stay slow, and never after one that found the database down. Otherwise, a passing delay would be
// reported for long enough to raise an alert.
func (g *gaugeCollector) refresh() {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), gaugesTimeout)
	defer cancel()
	metrics, databaseUp := g.read(ctx)
	var took time.Duration
	if databaseUp {
		took = time.Since(began)
	}
	g.cached = metrics
	g.refreshAt = time.Now().Add(max(gaugesTTL, gaugesBackoffFactor*min(took, g.lastTook)))
	g.lastTook = took
}

// readGauges reads the state of the database. It leaves out what it cannot read now.
func (s *server) readGauges(ctx context.Context) (metrics []prometheus.Metric, databaseUp bool) {
	r := &gaugeSamples{logger: s.Logger}
	var now time.Time
	var archives []queries.Archive
	var nightly []eventstore.NightlyArchive
	collectGauges(r, databaseGauges, nil, func() ([]databaseStatus, error) {
		status, err := s.Queries.Status(ctx)
		if err != nil {
			return nil, err
		}
		now = status.Now
		nightly = status.NightlyArchives
		if status.Archive != nil {
			archives = append(archives, *status.Archive)
		}
		disk, err := s.Disk(ctx)
		return []databaseStatus{{status, disk, s.Tail(status.WALEnd).LagBytes}}, err
	}, func(*databaseStatus) []string { return nil })
	up := len(r.metrics) > 0
	collectGauges(r, []gauge[bool]{{"database_up", "1: the broker can read its database.", func(up *bool) float64 { return boolToFloat(*up) }}}, nil,
		func() ([]bool, error) { return []bool{up}, nil }, func(*bool) []string { return nil })
	collectGauges(r, taskGauges, []string{"task"}, func() ([]eventstore.Task, error) { return s.Tasks.List(), nil },
		func(t *eventstore.Task) []string { return []string{t.Name} })
	if !up {
		return r.metrics, false // skip the other queries, which would fail too
	}
	collectGauges(r, archiveGauges, nil, func() ([]queries.Archive, error) { return archives, nil }, func(*queries.Archive) []string { return nil })
	collectGauges(r, nightlyArchiveGauges, []string{"archive", "location"}, func() ([]eventstore.NightlyArchive, error) { return nightly, nil },
		func(a *eventstore.NightlyArchive) []string { return []string{a.ID, a.Location} })
	state, channels := s.collectChannelGauges(ctx, r, now)
	collectGauges(r, relayGauges, []string{"relay"}, func() ([]queries.Relay, error) { return s.Queries.Relays(ctx) },
		func(r *queries.Relay) []string { return []string{r.Name} })
	collectGauges(r, outboxGauges, []string{"outbox"}, func() ([]eventstore.Outbox, error) { return s.Queries.Outboxes(ctx) },
		func(o *eventstore.Outbox) []string { return []string{o.Name} })
	collectGauges(r, mirrorGauges, []string{"mirror"}, func() ([]queries.Mirror, error) { return s.Queries.Mirrors(ctx) },
		func(m *queries.Mirror) []string { return []string{m.Name} })
	collectGauges(r, configurationGauges, nil, func() ([]api.Applied, error) {
		applied, err := s.appliedConfiguration(ctx)
		if applied == nil {
			return nil, err
		}
		return []api.Applied{*applied}, err
	}, func(*api.Applied) []string { return nil })
	collectGauges(r, projectionGauges, []string{"projection"}, func() ([]queries.Projection, error) {
		all, err := s.Queries.Projections(ctx)
		return slices.DeleteFunc(all, func(p queries.Projection) bool { return p.State != "live" }), err
	}, func(p *queries.Projection) []string { return []string{p.Name} })
	if state != nil {
		s.collectScheduleGauges(ctx, r, state) // last, because reading many new runs can use up the timeout
		r.addExpectations(state, channels)
	}
	return r.metrics, true
}

// collectChannelGauges adds the gauges of channels and of their points. It returns what it has read, or nil if it has added none.
func (s *server) collectChannelGauges(ctx context.Context, r *gaugeSamples, now time.Time) (*alerts.State, []queries.ChannelStatus) {
	expectations, err := alerts.ReadExpectations(ctx, s.Queries)
	if !r.succeededOrLog(err) {
		return nil, nil // without them, the other gauges would raise alerts that are expected
	}
	state := &alerts.State{Status: queries.Status{Now: now}, Expectations: expectations}
	page, err := s.Queries.Channels(ctx, queries.ChannelsFilter{})
	channels := page.Channels
	s.metrics.vhostByChannel.Store(new(vhostsOf(channels)))
	of := func(kind string) func() ([]queries.ChannelStatus, error) {
		return func() ([]queries.ChannelStatus, error) {
			return slices.DeleteFunc(slices.Clone(channels), func(c queries.ChannelStatus) bool { return c.Kind != kind }), err
		}
	}
	slices.SortFunc(channels, func(a, b queries.ChannelStatus) int { return cmp.Compare(a.ID, b.ID) }) // oldest first, so that only the newest fall beyond the cardinality limit
	name := func(c *queries.ChannelStatus) []string { return []string{c.Name} }
	collectGauges(r, queueGauges, []string{"queue"}, of(spec.Queue), name)
	s.collectBacklogGauges(ctx, r, state)
	collectGauges(r, exchangeGauges, []string{"exchange"}, func() (_ []queries.Routing, err error) {
		state.Exchanges, err = s.Queries.RecentRouting(ctx, alerts.Recent)
		return state.Exchanges, err
	}, func(x *queries.Routing) []string { return []string{x.Exchange} })
	collectGauges(r, streamGauges, []string{"stream"}, of(spec.Stream), name)
	if err == nil {
		totals, err := s.Queries.Totals(ctx, "")
		if r.succeededOrLog(err) {
			s.addStreamDeliveries(channels, totals)
			r.metrics = append(r.metrics, s.metrics.counters.metrics(channels, totals)...)
		}
	}
	collectGauges(r, pointGauges(now), []string{"stream", "point"}, func() (_ []eventstore.Point, err error) {
		state.Points, err = s.Queries.AllPoints(ctx)
		return state.Points, err
	}, func(p *eventstore.Point) []string { return []string{p.Stream, p.Name} })
	return state, channels
}

func (s *server) collectBacklogGauges(ctx context.Context, r *gaugeSamples, state *alerts.State) {
	backlogs, err := s.Queries.Backlogs(ctx, alerts.Recent)
	if !r.succeededOrLog(err) {
		return
	}
	state.Queues = backlogs
	name := func(b *queries.Backlog) []string { return []string{b.Queue} }
	state.Progress, err = alerts.ReadProgress(ctx, s.Queries, backlogs)
	collectGauges(r, backlogGauges(state), []string{"queue"}, func() ([]queries.Backlog, error) { return backlogs, nil }, name)
	collectGauges(r, progressGauges(state.Progress), []string{"queue"}, func() ([]queries.Backlog, error) { return backlogs, err }, name)
}

func (s *server) collectScheduleGauges(ctx context.Context, r *gaugeSamples, state *alerts.State) {
	schedules, err := s.Queries.Schedules(ctx)
	if !r.succeededOrLog(err) {
		return
	}
	state.Schedules = schedules
	collectGauges(r, scheduleGauges(state.Status.Now), []string{"schedule"}, func() ([]queries.Schedule, error) { return schedules, nil },
		func(s *queries.Schedule) []string { return []string{s.Name} })
	state.Blocked, err = alerts.ReadBlocked(ctx, s.Queries, schedules, state.Status.Now)
	collectGauges(r, blockedScheduleGauges(state), []string{"schedule", "queue"}, func() ([]queries.Schedule, error) { return schedules, err },
		func(s *queries.Schedule) []string { return []string{s.Name, state.BlockedIn(s)} })
	state.ExpiredRuns, err = s.Queries.ExpiredRuns(ctx)
	collectGauges(r, expiredRunGauges(state), []string{"schedule", "queue"}, func() ([]queries.Schedule, error) { return schedules, err },
		func(s *queries.Schedule) []string { return []string{s.Name, state.ExpiredIn(s)} })
}

// gaugeSamples holds the samples of one collection from the database.
type gaugeSamples struct {
	logger  *slog.Logger
	metrics []prometheus.Metric
}

// succeededOrLog reports whether a query's error is nil. It logs any error except the expected one during a rebuild of the
// views.
func (r *gaugeSamples) succeededOrLog(err error) bool {
	if err != nil && !errors.Is(err, &domain.Error{Code: domain.ViewsRebuilding}) {
		r.logger.Warn("read metrics from the database", "error", err)
	}
	return err == nil
}

// collectGauges loads a list of items, such as queues, and adds a sample of each gauge for each item to r. Items beyond the
// cardinality limit (maxSeriesPerMetric) share one series: the maximum for ages and ratios, the sum otherwise.
func collectGauges[T any](r *gaugeSamples, gauges []gauge[T], labels []string, items func() ([]T, error), label func(*T) []string) {
	list, err := items()
	if !r.succeededOrLog(err) {
		return
	}
	for _, g := range gauges {
		desc := prometheus.NewDesc("leat_"+g.name, g.help, labels, nil)
		add := func(value float64, labels ...string) {
			if !math.IsNaN(value) {
				r.metrics = append(r.metrics, prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...))
			}
		}
		for i := range list[:min(len(list), maxSeriesPerMetric)] {
			add(g.value(&list[i]), label(&list[i])...)
		}
		if len(list) <= maxSeriesPerMetric {
			continue
		}
		rest := 0.0
		for i := range list[maxSeriesPerMetric:] {
			switch value := g.value(&list[maxSeriesPerMetric+i]); {
			case math.IsNaN(value):
			case strings.HasSuffix(g.name, "_seconds"), strings.HasSuffix(g.name, "_ratio"):
				rest = max(rest, value)
			default:
				rest += value
			}
		}
		add(rest, slices.Repeat([]string{overflowLabel}, len(labels))...)
	}
}
