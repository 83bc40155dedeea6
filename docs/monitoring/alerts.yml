# Alert rules for Prometheus. docs/operations/monitoring.md says what to do for each.
# The console and leat doctor use the same rules. Generated: go test ./api/internal/alerts -update
groups:
  - name: leat
    rules:
      - alert: LeatDown
        expr: up{job="leat"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The broker {{ $labels.instance }} does not respond.

      - alert: LeatDatabaseUnavailable
        expr: leat_database_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The broker {{ $labels.instance }} cannot read its database.

      - alert: LeatRequestsFail
        expr: >
          sum by (instance) (rate(leat_http_request_duration_seconds_count{status=~"5.."}[5m]))
          / sum by (instance) (rate(leat_http_request_duration_seconds_count[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The broker {{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests.

      - alert: LeatNoConsumers
        expr: >
          (max by (queue) (leat_queue_alert_unattended_seconds) > on (queue) group_left () max by (queue) (leat_queue_expected_wait_seconds)
          or max by (queue) (leat_queue_alert_unattended_seconds) > 60 unless on (queue) max by (queue) (leat_queue_expected_wait_seconds))
          unless on (queue) leat_queue_alert_expected{alert="LeatNoConsumers"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has had messages and no consumer for {{ $value | humanizeDuration }}.

      - alert: LeatMessagesWait
        expr: >
          (max by (queue) (leat_queue_alert_wait_seconds) > on (queue) group_left () max by (queue) (leat_queue_expected_wait_seconds)
          or max by (queue) (leat_queue_alert_wait_seconds) > 300 unless on (queue) max by (queue) (leat_queue_expected_wait_seconds))
          unless on (queue) leat_queue_alert_expected{alert="LeatMessagesWait"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A message in the queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.

      - alert: LeatMessagesStayInFlight
        expr: >
          (max by (queue) (leat_queue_oldest_unacked_seconds)
          > max by (queue) (leat_queue_processing_timeout_seconds) + 900)
          unless on (queue) leat_queue_alert_expected{alert="LeatMessagesStayInFlight"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A consumer of the queue {{ $labels.queue }} has held a message for {{ $value | humanizeDuration }}.

      - alert: LeatAttemptsFail
        expr: >
          (max by (queue) (leat_queue_failing_seconds) > 300)
          unless on (queue) leat_queue_alert_expected{alert="LeatAttemptsFail"}
        labels: {severity: warning}
        annotations:
          summary: Every attempt in the queue {{ $labels.queue }} has failed for at least {{ $value | humanizeDuration }}.

      - alert: LeatMessagesExpire
        expr: >
          (max by (queue) (leat_queue_expiring_seconds) > 300)
          unless on (queue) leat_queue_alert_expected{alert="LeatMessagesExpire"}
        labels: {severity: warning}
        annotations:
          summary: Messages of the queue {{ $labels.queue }} have been expiring for at least {{ $value | humanizeDuration }}, and none was acked.

      - alert: LeatQueueAlmostFull
        expr: >
          (max by (queue) (leat_queue_limit_used_ratio) > 0.9)
          unless on (queue) leat_queue_alert_expected{alert="LeatQueueAlmostFull"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has used {{ $value | humanizePercentage }} of its limit.

      - alert: LeatNoReaders
        expr: >
          (max by (stream, point) (leat_stream_point_unattended_seconds) > max by (stream, point) (leat_stream_point_expected_wait_seconds)
          or (max by (stream, point) (leat_stream_point_unattended_seconds) > on (stream) group_left () max by (stream) (leat_stream_expected_wait_seconds)
          or max by (stream, point) (leat_stream_point_unattended_seconds) > 60 unless on (stream) max by (stream) (leat_stream_expected_wait_seconds))
          unless max by (stream, point) (leat_stream_point_expected_wait_seconds))
          unless on (stream) leat_stream_alert_expected{alert="LeatNoReaders"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The point {{ $labels.point }} of the stream {{ $labels.stream }} has had messages and no reader for {{ $value | humanizeDuration }}.

      - alert: LeatStreamLag
        expr: >
          (max by (stream, point) (leat_stream_point_lag_seconds) > max by (stream, point) (leat_stream_point_expected_wait_seconds)
          or (max by (stream, point) (leat_stream_point_lag_seconds) > on (stream) group_left () max by (stream) (leat_stream_expected_wait_seconds)
          or max by (stream, point) (leat_stream_point_lag_seconds) > 300 unless on (stream) max by (stream) (leat_stream_expected_wait_seconds))
          unless max by (stream, point) (leat_stream_point_expected_wait_seconds))
          unless on (stream) leat_stream_alert_expected{alert="LeatStreamLag"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The point {{ $labels.point }} of the stream {{ $labels.stream }} is {{ $value | humanizeDuration }} behind.

      - alert: LeatMirrorLag
        expr: max by (mirror) (leat_mirror_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind.

      - alert: LeatReaderLostMessages
        expr: >
          (max by (stream, point) (leat_stream_point_lost_messages) > 0
          or max by (mirror) (leat_mirror_lost_messages) > 0)
          unless on (stream) leat_stream_alert_expected{alert="LeatReaderLostMessages"}
        labels: {severity: warning}
        annotations:
          summary: The point or mirror {{ $labels.point }}{{ $labels.mirror }} has lost {{ $value }} messages to retention.

      - alert: LeatPointStopped
        expr: >
          (max by (stream, point) (leat_stream_point_stopped) > 0)
          unless on (stream) leat_stream_alert_expected{alert="LeatPointStopped"}
        labels: {severity: warning}
        annotations:
          summary: The point {{ $labels.point }} of the stream {{ $labels.stream }} has stopped at a poison message.

      - alert: LeatReaderStopped
        expr: >
          max by (projection) (leat_projection_failed + leat_projection_stopped) > 0
          or max by (relay) (leat_relay_failed) > 0
          or max by (mirror) (leat_mirror_failed) > 0
          or max by (schedule) (leat_schedule_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The projection, relay, mirror or schedule {{ $labels.projection }}{{ $labels.relay }}{{ $labels.mirror }}{{ $labels.schedule }} has stopped.

      - alert: LeatScheduleMissed
        expr: max by (schedule) (leat_schedule_unroutable) > 0
        labels: {severity: warning}
        annotations:
          summary: The last run of the schedule {{ $labels.schedule }} was unroutable.

      - alert: LeatScheduleBlocked
        expr: >
          (max by (schedule, queue) (leat_schedule_blocked_seconds) > 300)
          unless on (queue) leat_queue_alert_expected{alert="LeatScheduleBlocked"}
        labels: {severity: warning}
        annotations:
          summary: The schedule {{ $labels.schedule }} has skipped its runs for {{ $value | humanizeDuration }}, because one keeps failing in the queue {{ $labels.queue }}.

      - alert: LeatOutboxSilent
        expr: max by (outbox) (leat_outbox_silent_seconds) > 60
        labels: {severity: warning}
        annotations:
          summary: No forwarder of the outbox {{ $labels.outbox }} has reported for {{ $value | humanizeDuration }}. Check that leat outbox run is running.

      - alert: LeatOutboxBehind
        expr: max by (outbox) (leat_outbox_behind_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A row of the outbox {{ $labels.outbox }} has waited for {{ $value | humanizeDuration }}. leat outbox status says why.

      - alert: LeatOutboxRowsSetAside
        expr: max by (outbox) (leat_outbox_set_aside_rows) > 0
        labels: {severity: warning}
        annotations:
          summary: The outbox {{ $labels.outbox }} has set {{ $value }} rows aside. leat outbox status lists them.

      - alert: LeatLogHeldBack
        expr: max(leat_log_settled_held_seconds) > 60
        labels: {severity: warning}
        annotations:
          summary: An open transaction has held back the readers of the log for {{ $value | humanizeDuration }}.

      - alert: LeatVacuumHeldBack
        expr: max(leat_database_horizon_held_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: A session has held back vacuum for {{ $value | humanizeDuration }}.

      - alert: LeatStandbyLost
        expr: max(leat_database_standby_lost_seconds) > 0 < 604800
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Commits have not waited for a synchronous standby for {{ $value | humanizeDuration }}.

      - alert: LeatArchiveLag
        expr: >
          max(leat_archive_lag_seconds) > max(leat_archive_interval_seconds) + 1800
          or max(leat_archive_lag_seconds) > clamp_min(4 * max(leat_archive_interval_seconds), 30)
          or max(leat_archive_lag_seconds) and max(leat_archive_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The archive is {{ $value | humanizeDuration }} behind, and retention waits for it.

      - alert: LeatArchiveDamaged
        expr: max(leat_archive_damaged_files) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The archive has {{ $value }} missing or damaged files that the broker has not repaired.

      - alert: LeatArchiveHoldsLog
        expr: max by (archive, location) (leat_nightly_archive_holding_seconds) > 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Retention has waited {{ $value | humanizeDuration }} for the archive {{ $labels.location }}. Run leat archive, or give the archive up with leat archive --forget {{ $labels.archive }}.

      - alert: LeatTaskFails
        expr: time() - leat_task_last_success_timestamp_seconds{task!~"archive.*"} > 600
        labels: {severity: warning}
        annotations:
          summary: The maintenance task {{ $labels.task }} of {{ $labels.instance }} has not succeeded for {{ $value | humanizeDuration }}.

      - alert: LeatDiskFillsUp
        expr: >
          leat_disk_low == 1
          or leat_disk_full_timestamp_seconds - time() < 259200
          or predict_linear(leat_disk_free_bytes[6h], 259200) < 0 and leat_disk_free_bytes offset 6h
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is almost full, or will be within three days.

      - alert: LeatDeadLetters
        expr: >
          (max by (queue) (leat_queue_new_dead_letters) > 0)
          unless on (queue) leat_queue_alert_expected{alert="LeatDeadLetters"}
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has new dead letters.

      - alert: LeatCircuitOpen
        expr: >
          (max by (queue) (leat_queue_open_circuits) > 0)
          unless on (queue) leat_queue_alert_expected{alert="LeatCircuitOpen"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Circuit breakers block {{ $value }} routing keys of the queue {{ $labels.queue }}.

      - alert: LeatMessagesKeepFailing
        expr: >
          (max by (queue) (leat_queue_partly_failing_seconds) > 300)
          unless on (queue) leat_queue_alert_expected{alert="LeatMessagesKeepFailing"}
        for: 5m
        labels: {severity: info}
        annotations:
          summary: Some messages of the queue {{ $labels.queue }} keep failing.

      - alert: LeatFailuresForwarded
        expr: >
          (max by (queue) (leat_queue_forwarded_failures) > 0)
          unless on (queue) leat_queue_alert_expected{alert="LeatFailuresForwarded"}
        labels: {severity: info}
        annotations:
          summary: The queue {{ $labels.queue }} has forwarded {{ $value }} failed messages to its dead-letter target.

      - alert: LeatMessagesDropped
        expr: >
          (max by (queue) (leat_queue_dropped_messages) > 0)
          unless on (queue) leat_queue_alert_expected{alert="LeatMessagesDropped"}
        for: 5m
        labels: {severity: info}
        annotations:
          summary: Most messages leave the queue {{ $labels.queue }} unprocessed.

      - alert: LeatUnroutable
        expr: >
          (max by (exchange) (leat_exchange_dropped_messages) > 0)
          unless on (exchange) leat_exchange_alert_expected{alert="LeatUnroutable"}
        for: 5m
        labels: {severity: info}
        annotations:
          summary: Most of the recent messages of the exchange {{ $labels.exchange }} were unroutable.

      - alert: LeatScheduleExpired
        expr: >
          (max by (schedule, queue) (leat_schedule_expired) > 0)
          unless on (queue) leat_queue_alert_expected{alert="LeatScheduleExpired"}
        labels: {severity: warning}
        annotations:
          summary: A run of the schedule {{ $labels.schedule }} has expired in the queue {{ $labels.queue }}, and none has succeeded since.

      - alert: LeatScheduleLate
        expr: max by (schedule) (leat_schedule_overdue_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The schedule {{ $labels.schedule }} was due {{ $value | humanizeDuration }} ago.

      - alert: LeatProjectionLag
        expr: >
          max by (projection) (leat_projection_lag_seconds) > 300
          unless max by (projection) (leat_projection_failed + leat_projection_stopped) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The projection {{ $labels.projection }} is {{ $value | humanizeDuration }} behind.
