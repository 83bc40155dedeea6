package alerts

import (
	"fmt"
	"time"
)

// Thresholds of the rules.
const (
	// Recent is how long a dead letter counts as new, and how long dropped and unroutable messages are reported.
	Recent = 10 * time.Minute

	unattendedThreshold    = time.Minute
	longWaitThreshold      = 5 * time.Minute
	noProgressThreshold    = 5 * time.Minute
	processingTimeoutGrace = 15 * time.Minute // how long a message may stay in flight beyond the queue's processing timeout
	almostFullRatio        = 0.9
	logBlockedThreshold    = time.Minute
	vacuumBlockedThreshold = 10 * time.Minute
	taskOverdueThreshold   = 10 * time.Minute
	archiveLagGrace        = 30 * time.Minute // tolerated archive lag beyond the archive interval
	archiveLagIntervals    = 4                // a short interval is tolerated only this many times
	archiveLagFloor        = 30 * time.Second // writing one file may take this long
	diskTimeLeftThreshold  = 3 * 24 * time.Hour
	standbyLostPeriod      = 7 * 24 * time.Hour // after this long, running without a synchronous standby counts as intended
)

// Rule is an alert rule.
type Rule struct {
	Name     string
	Critical bool
	Info     bool          // the severity in Prometheus is info, and not warning
	Expr     string        // PromQL, without expectedAlerts; all brokers of a database return the same figures of its channels, hence "max by"
	For      time.Duration // how long Prometheus waits before it fires
	Summary  string        // a Prometheus annotation template

	title         string
	doctorCheck   string // name of the corresponding check of leat doctor
	informational bool   // informational: does not fail leat doctor
	find          func(*State) []finding
	tolerable     func(*State) bool // optional: whether the findings are informational for now
	channelLabel  string            // the label that names the channel which may expect the alert: queue, stream or exchange
	measuresWait  bool              // the magnitude of a finding is a wait in seconds, which expectedWait governs
	threshold     time.Duration     // optional: the magnitude of a finding is a number of seconds above this
}

// exceedsExpr returns the PromQL condition that a gauge in seconds exceeds limit.
func exceedsExpr(labels, gauge string, limit time.Duration) string {
	return fmt.Sprintf("max by (%s) (leat_%s) > %.0f", labels, gauge, limit.Seconds())
}

// Rules lists all alert rules. The Prometheus-only rules come first.
var Rules = []Rule{
	{
		Name: "LeatDown", Critical: true, For: time.Minute,
		Expr:    `up{job="leat"} == 0`,
		Summary: "The broker {{ $labels.instance }} does not respond.",
	},
	{
		Name: "LeatDatabaseUnavailable", Critical: true, For: time.Minute,
		Expr:    "leat_database_up == 0",
		Summary: "The broker {{ $labels.instance }} cannot read its database.",
	},
	{
		Name: "LeatRequestsFail", Critical: true, For: 5 * time.Minute,
		Expr: `sum by (instance) (rate(leat_http_request_duration_seconds_count{status=~"5.."}[5m]))` +
			"\n/ sum by (instance) (rate(leat_http_request_duration_seconds_count[5m])) > 0.01",
		Summary: "The broker {{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests.",
	},
	{
		Name: "LeatNoConsumers", For: 5 * time.Minute,
		Expr:    waitsTooLongExpr("queue", "queue", "queue_alert_unattended_seconds", unattendedThreshold),
		Summary: "The queue {{ $labels.queue }} has had messages and no consumer for {{ $value | humanizeDuration }}.",
		title:   "Queues without consumers", doctorCheck: "queues", find: unattendedQueues,
		channelLabel: "queue", measuresWait: true, threshold: unattendedThreshold,
	},
	{
		Name: "LeatMessagesWait", For: 5 * time.Minute,
		Expr:    waitsTooLongExpr("queue", "queue", "queue_alert_wait_seconds", longWaitThreshold),
		Summary: "A message in the queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.",
		title:   "Messages wait too long", doctorCheck: "queues", find: longWaitQueues,
		channelLabel: "queue", measuresWait: true, threshold: longWaitThreshold,
	},
	{
		Name: "LeatMessagesStayInFlight", For: 5 * time.Minute,
		Expr: "max by (queue) (leat_queue_oldest_unacked_seconds)" +
			fmt.Sprintf("\n> max by (queue) (leat_queue_processing_timeout_seconds) + %.0f", processingTimeoutGrace.Seconds()),
		Summary: "A consumer of the queue {{ $labels.queue }} has held a message for {{ $value | humanizeDuration }}.",
		title:   "Messages stay in flight", doctorCheck: "queues", find: longInFlightQueues,
		channelLabel: "queue", threshold: processingTimeoutGrace,
	},
	{
		Name:    "LeatAttemptsFail", // fires without delay: the gauge has measured the time
		Expr:    exceedsExpr("queue", "queue_failing_seconds", noProgressThreshold),
		Summary: "Every attempt in the queue {{ $labels.queue }} has failed for at least {{ $value | humanizeDuration }}.",
		title:   "Every attempt fails", doctorCheck: "queues", find: failingQueues,
		channelLabel: "queue", threshold: noProgressThreshold,
	},
	{
		Name:    "LeatMessagesExpire",
		Expr:    exceedsExpr("queue", "queue_expiring_seconds", noProgressThreshold),
		Summary: "Messages of the queue {{ $labels.queue }} have been expiring for at least {{ $value | humanizeDuration }}, and none was acked.",
		title:   "All messages expire", doctorCheck: "queues", find: expiringQueues,
		channelLabel: "queue", threshold: noProgressThreshold,
	},
	{
		Name: "LeatQueueAlmostFull", For: 5 * time.Minute,
		Expr:    fmt.Sprint("max by (queue) (leat_queue_limit_used_ratio) > ", almostFullRatio),
		Summary: "The queue {{ $labels.queue }} has used {{ $value | humanizePercentage }} of its limit.",
		title:   "Queues almost full", doctorCheck: "queues", find: almostFullQueues, channelLabel: "queue",
	},
	{
		Name: "LeatNoReaders", For: 5 * time.Minute,
		Expr:    pointWaitsTooLongExpr("stream_point_unattended_seconds", unattendedThreshold),
		Summary: "The point {{ $labels.point }} of the stream {{ $labels.stream }} has had messages and no reader for {{ $value | humanizeDuration }}.",
		title:   "Replication points without readers", doctorCheck: "readers", find: unattendedPoints,
		channelLabel: "stream", measuresWait: true, threshold: unattendedThreshold,
	},
	{
		Name: "LeatStreamLag", For: 5 * time.Minute,
		Expr:    pointWaitsTooLongExpr("stream_point_lag_seconds", longWaitThreshold),
		Summary: "The point {{ $labels.point }} of the stream {{ $labels.stream }} is {{ $value | humanizeDuration }} behind.",
		title:   "Replication points lag", doctorCheck: "readers", find: laggingPoints,
		channelLabel: "stream", measuresWait: true, threshold: longWaitThreshold,
	},
	{
		Name: "LeatMirrorLag", For: 5 * time.Minute,
		Expr:    exceedsExpr("mirror", "mirror_lag_seconds", longWaitThreshold),
		Summary: "The mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind.",
		title:   "Mirrors lag", doctorCheck: "readers", find: laggingMirrors,
	},
	{
		Name:    "LeatReaderLostMessages",
		Expr:    "max by (stream, point) (leat_stream_point_lost_messages) > 0\nor max by (mirror) (leat_mirror_lost_messages) > 0",
		Summary: "The point or mirror {{ $labels.point }}{{ $labels.mirror }} has lost {{ $value }} messages to retention.",
		title:   "Messages lost to retention", doctorCheck: "readers", find: lostMessages, channelLabel: "stream",
	},
	{
		Name:    "LeatPointStopped", // fires without delay: a stopped point stays stopped until somebody acts
		Expr:    "max by (stream, point) (leat_stream_point_stopped) > 0",
		Summary: "The point {{ $labels.point }} of the stream {{ $labels.stream }} has stopped at a poison message.",
		title:   "Replication points stopped", doctorCheck: "readers", find: stoppedPoints, channelLabel: "stream",
	},
	{
		Name: "LeatReaderStopped", For: 5 * time.Minute,
		Expr: "max by (projection) (leat_projection_failed + leat_projection_stopped) > 0" +
			"\nor max by (relay) (leat_relay_failed) > 0\nor max by (mirror) (leat_mirror_failed) > 0\nor max by (schedule) (leat_schedule_failed) > 0",
		Summary: "The projection, relay, mirror or schedule {{ $labels.projection }}{{ $labels.relay }}{{ $labels.mirror }}{{ $labels.schedule }} has stopped.",
		title:   "Stopped", doctorCheck: "readers", find: stoppedLogReaders,
	},
	{
		Name:    "LeatScheduleMissed",
		Expr:    "max by (schedule) (leat_schedule_unroutable) > 0",
		Summary: "The last run of the schedule {{ $labels.schedule }} was unroutable.",
		title:   "Schedules reach no queue", doctorCheck: "readers", find: missedSchedules,
	},
	{
		Name:    "LeatScheduleBlocked", // fires without delay: the gauge has measured the time
		Expr:    exceedsExpr("schedule, queue", "schedule_blocked_seconds", noProgressThreshold),
		Summary: "The schedule {{ $labels.schedule }} has skipped its runs for {{ $value | humanizeDuration }}, because one keeps failing in the queue {{ $labels.queue }}.",
		title:   "Failing runs block schedules", doctorCheck: "readers", find: blockedSchedules,
		channelLabel: "queue", threshold: noProgressThreshold,
	},
	{
		Name:    "LeatOutboxSilent", // fires without delay: the gauge has measured the time
		Expr:    exceedsExpr("outbox", "outbox_silent_seconds", outboxThreshold),
		Summary: "No forwarder of the outbox {{ $labels.outbox }} has reported for {{ $value | humanizeDuration }}. Check that leat outbox run is running.",
		title:   "Outboxes are silent", doctorCheck: "outboxes", find: silentOutboxes, threshold: outboxThreshold,
	},
	{
		Name: "LeatOutboxBehind", For: time.Minute, // a forwarder that was stopped may report old rows once, before it sends them
		Expr:    exceedsExpr("outbox", "outbox_behind_seconds", outboxThreshold),
		Summary: "A row of the outbox {{ $labels.outbox }} has waited for {{ $value | humanizeDuration }}. leat outbox status says why.",
		title:   "Outboxes are blocked or behind", doctorCheck: "outboxes", find: laggingOutboxes, threshold: outboxThreshold,
	},
	{
		Name:    "LeatOutboxRowsSetAside", // fires without delay: the rows stay until an operator acts
		Expr:    "max by (outbox) (leat_outbox_set_aside_rows) > 0",
		Summary: "The outbox {{ $labels.outbox }} has set {{ $value }} rows aside. leat outbox status lists them.",
		title:   "Outboxes have set rows aside", doctorCheck: "outboxes", find: outboxesWithRowsSetAside,
	},
	{
		Name:    "LeatLogHeldBack",
		Expr:    fmt.Sprintf("max(leat_log_settled_held_seconds) > %.0f", logBlockedThreshold.Seconds()),
		Summary: "An open transaction has held back the readers of the log for {{ $value | humanizeDuration }}.",
		title:   "The log is held back", doctorCheck: "log", find: longTransactionCondition("log"),
	},
	{
		Name:    "LeatVacuumHeldBack",
		Expr:    fmt.Sprintf("max(leat_database_horizon_held_seconds) > %.0f", vacuumBlockedThreshold.Seconds()),
		Summary: "A session has held back vacuum for {{ $value | humanizeDuration }}.",
		title:   "Vacuum is held back", doctorCheck: "horizon", find: longTransactionCondition("horizon"),
	},
	{
		Name: "LeatStandbyLost", Critical: true, For: 5 * time.Minute, // only a notice for the doctor, since a restore drill has no standby either
		Expr:    fmt.Sprintf("max(leat_database_standby_lost_seconds) > 0 < %.0f", standbyLostPeriod.Seconds()),
		Summary: "Commits have not waited for a synchronous standby for {{ $value | humanizeDuration }}.",
		title:   "Commits no longer wait for a standby", doctorCheck: "durability", informational: true, find: lostStandby,
	},
	{
		Name: "LeatArchiveLag", For: 5 * time.Minute,
		Expr: fmt.Sprintf("max(leat_archive_lag_seconds) > max(leat_archive_interval_seconds) + %.0f"+
			"\nor max(leat_archive_lag_seconds) > clamp_min(%d * max(leat_archive_interval_seconds), %.0f)"+
			"\nor max(leat_archive_lag_seconds) and max(leat_archive_failed) > 0", archiveLagGrace.Seconds(), archiveLagIntervals, archiveLagFloor.Seconds()),
		Summary: "The archive is {{ $value | humanizeDuration }} behind, and retention waits for it.",
		title:   "The archive lags", doctorCheck: "archive", find: laggingArchive, tolerable: archiveWithinGrace,
	},
	{
		Name: "LeatArchiveDamaged", Critical: true, For: 5 * time.Minute,
		Expr:    "max(leat_archive_damaged_files) > 0",
		Summary: "The archive has {{ $value }} missing or damaged files that the broker has not repaired.",
		title:   "The archive is damaged", doctorCheck: "archive", find: damagedArchive,
	},
	{
		Name: "LeatArchiveHoldsLog", For: 5 * time.Minute,
		Expr: exceedsExpr("archive, location", "nightly_archive_holding_seconds", archiveHoldThreshold),
		Summary: "Retention has waited {{ $value | humanizeDuration }} for the archive {{ $labels.location }}. " +
			"Run leat archive, or give the archive up with leat archive --forget {{ $labels.archive }}.",
		title: "Retention waits for an archive", doctorCheck: "nightly archives", find: holdingArchives, threshold: archiveHoldThreshold,
	},
	{
		Name:    "LeatTaskFails", // excludes the archiver, which may run for hours and has its own rules
		Expr:    fmt.Sprintf(`time() - leat_task_last_success_timestamp_seconds{task!~"archive.*"} > %.0f`, taskOverdueThreshold.Seconds()),
		Summary: "The maintenance task {{ $labels.task }} of {{ $labels.instance }} has not succeeded for {{ $value | humanizeDuration }}.",
		title:   "Maintenance tasks fail", doctorCheck: "tasks", find: overdueTasks,
	},
	{
		Name: "LeatDiskFillsUp", For: 5 * time.Minute,
		Expr: fmt.Sprintf("leat_disk_low == 1\nor leat_disk_full_timestamp_seconds - time() < %[1]d"+
			"\nor predict_linear(leat_disk_free_bytes[6h], %[1]d) < 0 and leat_disk_free_bytes offset 6h", int(diskTimeLeftThreshold.Seconds())),
		Summary: "The disk of {{ $labels.instance }} is almost full, or will be within three days.",
		title:   "The disk fills up", doctorCheck: "disk", find: lowDiskSpace,
	},
	{
		Name:    "LeatDeadLetters",
		Expr:    "max by (queue) (leat_queue_new_dead_letters) > 0",
		Summary: "The queue {{ $labels.queue }} has new dead letters.",
		title:   "New dead letters", doctorCheck: "queues", informational: true, find: newDeadLetters, channelLabel: "queue",
	},
	{
		Name: "LeatCircuitOpen", For: 5 * time.Minute,
		Expr:    "max by (queue) (leat_queue_open_circuits) > 0",
		Summary: "Circuit breakers block {{ $value }} routing keys of the queue {{ $labels.queue }}.",
		title:   "Open circuit breakers", doctorCheck: "queues", informational: true, find: openCircuits, channelLabel: "queue",
	},
	{
		Name: "LeatMessagesKeepFailing", Info: true, For: 5 * time.Minute,
		Expr:    exceedsExpr("queue", "queue_partly_failing_seconds", noProgressThreshold),
		Summary: "Some messages of the queue {{ $labels.queue }} keep failing.",
		title:   "Messages keep failing", doctorCheck: "queues", informational: true, find: partlyFailingQueues,
		channelLabel: "queue", threshold: noProgressThreshold,
	},
	{
		Name: "LeatFailuresForwarded", Info: true,
		Expr:    "max by (queue) (leat_queue_forwarded_failures) > 0",
		Summary: "The queue {{ $labels.queue }} has forwarded {{ $value }} failed messages to its dead-letter target.",
		title:   "Failed messages are forwarded", doctorCheck: "queues", informational: true, find: forwardingQueues, channelLabel: "queue",
	},
	{
		Name: "LeatMessagesDropped", Info: true, For: 5 * time.Minute,
		Expr:    "max by (queue) (leat_queue_dropped_messages) > 0",
		Summary: "Most messages leave the queue {{ $labels.queue }} unprocessed.",
		title:   "Messages are dropped", doctorCheck: "queues", informational: true, find: droppingQueues, channelLabel: "queue",
	},
	{
		Name: "LeatUnroutable", Info: true, For: 5 * time.Minute,
		Expr:    "max by (exchange) (leat_exchange_dropped_messages) > 0",
		Summary: "Most of the recent messages of the exchange {{ $labels.exchange }} were unroutable.",
		title:   "Exchanges drop most messages", doctorCheck: "queues", informational: true, find: droppingExchanges, channelLabel: "exchange",
	},
	{
		Name:    "LeatScheduleExpired",
		Expr:    "max by (schedule, queue) (leat_schedule_expired) > 0",
		Summary: "A run of the schedule {{ $labels.schedule }} has expired in the queue {{ $labels.queue }}, and none has succeeded since.",
		title:   "Scheduled runs have expired", doctorCheck: "readers", informational: true, find: expiredSchedules, channelLabel: "queue",
	},
	// The next two are only notices for the doctor, which also examines databases that no broker serves yet.
	{
		Name: "LeatScheduleLate", For: 5 * time.Minute,
		Expr:    exceedsExpr("schedule", "schedule_overdue_seconds", longWaitThreshold),
		Summary: "The schedule {{ $labels.schedule }} was due {{ $value | humanizeDuration }} ago.",
		title:   "Schedules are late", doctorCheck: "readers", informational: true, find: lateSchedules,
	},
	{
		Name: "LeatProjectionLag", For: 5 * time.Minute,
		Expr: exceedsExpr("projection", "projection_lag_seconds", longWaitThreshold) +
			"\nunless max by (projection) (leat_projection_failed + leat_projection_stopped) > 0",
		Summary: "The projection {{ $labels.projection }} is {{ $value | humanizeDuration }} behind.",
		title:   "Figures are out of date", doctorCheck: "readers", informational: true, find: laggingProjections,
	},
}
