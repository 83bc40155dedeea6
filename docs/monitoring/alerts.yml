# Alert rules for Prometheus. docs/operations/monitoring.md says what to do for each.
#
# All brokers of a database return the same figures of its queues and streams: hence "max by".
groups:
  - name: leat
    rules:
      - alert: LeatDown
        expr: up{job="leat"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The broker {{ $labels.instance }} does not answer.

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
          summary: The broker {{ $labels.instance }} fails to answer {{ $value | humanizePercentage }} of its requests.

      - alert: LeatMessagesWait
        expr: max by (queue) (leat_queue_oldest_ready_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A message in the queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.

      - alert: LeatQueueAlmostFull
        expr: max by (queue) (leat_queue_limit_used_ratio) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has used {{ $value | humanizePercentage }} of its limit.

      - alert: LeatDeadLetters
        # More than 10 minutes ago, or in a queue that Prometheus did not know then.
        expr: >
          max by (queue) (leat_queue_messages_dead_lettered) > 0
          unless max by (queue) (leat_queue_messages_dead_lettered)
            <= max by (queue) (leat_queue_messages_dead_lettered offset 10m)
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has new dead letters.

      - alert: LeatStreamLag
        expr: max by (stream, point) (leat_stream_point_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The point {{ $labels.point }} of the stream {{ $labels.stream }} is {{ $value | humanizeDuration }} behind.

      - alert: LeatReaderLostMessages
        expr: max by (stream, point) (leat_stream_point_lost_messages) > 0 or max by (mirror) (leat_mirror_lost_messages) > 0
        labels: {severity: warning}
        annotations:
          summary: The point or mirror {{ $labels.point }}{{ $labels.mirror }} has lost {{ $value }} messages to retention.

      - alert: LeatLogHeldBack
        expr: max(leat_log_settled_held_seconds) > 60
        labels: {severity: warning}
        annotations:
          summary: An open transaction has held back the readers of the log for {{ $value | humanizeDuration }}.

      - alert: LeatVacuumHeldBack
        expr: max(leat_database_horizon_held_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: A session has held back vacuum for {{ $value | humanizeDuration }}.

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

      - alert: LeatTaskFails
        expr: time() - leat_task_last_success_timestamp_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: The maintenance task {{ $labels.task }} of {{ $labels.instance }} has not succeeded for {{ $value | humanizeDuration }}.

      - alert: LeatDiskFillsUp
        expr: >
          leat_disk_low == 1
          or predict_linear(leat_disk_free_bytes[6h], 3 * 86400) < 0 and leat_disk_free_bytes offset 6h
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is almost full, or will be within three days.
