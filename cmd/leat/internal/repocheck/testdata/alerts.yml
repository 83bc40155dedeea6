# For promtool test rules: when each alert fires, and with which text.
rule_files: [../../../../../docs/monitoring/alerts.yml]

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="leat", instance="a"}', values: 1x10 0x20}
      - {series: 'leat_database_up{instance="a"}', values: 1x10 0x20}
      - {series: 'leat_http_request_duration_seconds_count{instance="a", status="200"}', values: 0+90x30}
      - {series: 'leat_http_request_duration_seconds_count{instance="a", status="503"}', values: 0x10 10+10x20}
      - {series: 'leat_queue_alert_wait_seconds{instance="a", queue="q"}', values: 0+60x30}
      - {series: 'leat_queue_oldest_unacked_seconds{instance="a", queue="q"}', values: 0+60x30}
      - {series: 'leat_queue_processing_timeout_seconds{instance="a", queue="q"}', values: 0x30}
      - {series: 'leat_queue_oldest_unacked_seconds{instance="a", queue="long"}', values: 0+60x30}
      - {series: 'leat_queue_processing_timeout_seconds{instance="a", queue="long"}', values: 3600x30}
      - {series: 'leat_queue_limit_used_ratio{instance="a", queue="q"}', values: 0.9x10 0.95x20}
      - {series: 'leat_queue_new_dead_letters{instance="a", queue="old"}', values: 0x10 2x9 0x10}
      - {series: 'leat_queue_new_dead_letters{instance="a", queue="new"}', values: _x15 1x9 0x10}
      - {series: 'leat_queue_alert_unattended_seconds{instance="a", queue="q"}', values: 0+60x30}
      - {series: 'leat_queue_open_circuits{instance="a", queue="q"}', values: 0x10 2x20}
      - {series: 'leat_stream_point_unattended_seconds{instance="a", stream="s", point="p"}', values: 0+60x30}
      - {series: 'leat_archive_lag_seconds{instance="a"}', values: 0+600x30}
      - {series: 'leat_nightly_archive_holding_seconds{instance="a", archive="x", location="/backup"}', values: 86400x9 90000x20}
      - {series: 'leat_outbox_silent_seconds{instance="a", outbox="shop"}', values: 0+60x30}
      - {series: 'leat_outbox_behind_seconds{instance="a", outbox="shop"}', values: 0+60x30}
      - {series: 'leat_outbox_set_aside_rows{instance="a", outbox="shop"}', values: 0x9 2x20}
      - {series: 'leat_archive_damaged_files{instance="a"}', values: 0x9 2x20}
      - {series: 'leat_database_standby_lost_seconds{instance="a"}', values: 0x9 60+60x9 604800x10}
      - {series: 'leat_archive_interval_seconds{instance="a"}', values: 3600x30}
      - {series: 'leat_mirror_lag_seconds{instance="a", mirror="m"}', values: 0+60x30}
      - {series: 'leat_stream_point_lag_seconds{instance="a", stream="s", point="p"}', values: 0+60x30}
      - {series: 'leat_log_settled_held_seconds{instance="a"}', values: 0+60x30}
      - {series: 'leat_database_horizon_held_seconds{instance="a"}', values: 0+600x30}
      - {series: 'leat_projection_failed{instance="a", projection="statistics"}', values: 0x10 1x20}
      - {series: 'leat_projection_stopped{instance="a", projection="statistics"}', values: 0x30}
      - {series: 'leat_stream_point_stopped{instance="a", stream="s", point="p"}', values: 0x10 1x20}
      - {series: 'leat_relay_failed{instance="a", relay="r"}', values: 0x10 1x20}
      - {series: 'leat_disk_low{instance="a"}', values: 0x10 1x20}
      - {series: 'leat_queue_failing_seconds{instance="a", queue="q"}', values: 0+60x30}
      - {series: 'leat_projection_lag_seconds{instance="a", projection="statistics"}', values: 600x30}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeatAttemptsFail}
      - eval_time: 6m
        alertname: LeatAttemptsFail
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: Every attempt in the queue q has failed for at least 6m 0s.}
      - eval_time: 6m
        alertname: LeatProjectionLag
        exp_alerts:
          - exp_labels: {severity: warning, projection: statistics}
            exp_annotations: {summary: The projection statistics is 10m 0s behind.}
      - {eval_time: 12m, alertname: LeatProjectionLag} # it has failed, which LeatReaderStopped reports
      - {eval_time: 11m, alertname: LeatDown}
      - eval_time: 12m
        alertname: LeatDown
        exp_alerts:
          - exp_labels: {severity: critical, job: leat, instance: a}
            exp_annotations: {summary: The broker a does not respond.}
      - eval_time: 12m
        alertname: LeatDatabaseUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: The broker a cannot read its database.}
      - {eval_time: 15m, alertname: LeatRequestsFail}
      - eval_time: 17m
        alertname: LeatRequestsFail
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: The broker a fails 10% of its requests.}
      - {eval_time: 10m, alertname: LeatMessagesWait}
      - eval_time: 11m
        alertname: LeatMessagesWait
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: A message in the queue q has waited for 11m 0s.}
      - {eval_time: 20m, alertname: LeatMessagesStayInFlight}
      - eval_time: 21m
        alertname: LeatMessagesStayInFlight
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: A consumer of the queue q has held a message for 21m 0s.}
      - {eval_time: 15m, alertname: LeatQueueAlmostFull}
      - eval_time: 16m
        alertname: LeatQueueAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: The queue q has used 95% of its limit.}
      - {eval_time: 10m, alertname: LeatDeadLetters}
      - eval_time: 20m
        alertname: LeatDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, queue: old}
            exp_annotations: {summary: The queue old has new dead letters.}
          - exp_labels: {severity: warning, queue: new}
            exp_annotations: {summary: The queue new has new dead letters.}
      - {eval_time: 26m, alertname: LeatDeadLetters}
      - eval_time: 11m
        alertname: LeatStreamLag
        exp_alerts:
          - exp_labels: {severity: warning, stream: s, point: p}
            exp_annotations: {summary: The point p of the stream s is 11m 0s behind.}
      - {eval_time: 6m, alertname: LeatNoConsumers}
      - eval_time: 7m
        alertname: LeatNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: The queue q has had messages and no consumer for 7m 0s.}
      - eval_time: 7m
        alertname: LeatNoReaders
        exp_alerts:
          - exp_labels: {severity: warning, stream: s, point: p}
            exp_annotations: {summary: The point p of the stream s has had messages and no reader for 7m 0s.}
      - {eval_time: 14m, alertname: LeatStandbyLost}
      - eval_time: 15m
        alertname: LeatStandbyLost
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: Commits have not waited for a synchronous standby for 6m 0s.}
      - {eval_time: 21m, alertname: LeatStandbyLost}
      - {eval_time: 1m, alertname: LeatOutboxSilent}
      - eval_time: 2m
        alertname: LeatOutboxSilent
        exp_alerts:
          - exp_labels: {severity: warning, outbox: shop}
            exp_annotations: {summary: No forwarder of the outbox shop has reported for 2m 0s. Check that leat outbox run is running.}
      - {eval_time: 2m, alertname: LeatOutboxBehind}
      - eval_time: 3m
        alertname: LeatOutboxBehind
        exp_alerts:
          - exp_labels: {severity: warning, outbox: shop}
            exp_annotations: {summary: A row of the outbox shop has waited for 3m 0s. leat outbox status says why.}
      - {eval_time: 9m, alertname: LeatOutboxRowsSetAside}
      - eval_time: 10m
        alertname: LeatOutboxRowsSetAside
        exp_alerts:
          - exp_labels: {severity: warning, outbox: shop}
            exp_annotations: {summary: The outbox shop has set 2 rows aside. leat outbox status lists them.}
      - {eval_time: 14m, alertname: LeatArchiveHoldsLog}
      - eval_time: 15m
        alertname: LeatArchiveHoldsLog
        exp_alerts:
          - exp_labels: {severity: warning, archive: x, location: /backup}
            exp_annotations:
              summary: Retention has waited 1d 1h 0m 0s for the archive /backup. Run leat archive, or give the archive up with leat archive --forget x.
      - {eval_time: 14m, alertname: LeatArchiveDamaged}
      - eval_time: 15m
        alertname: LeatArchiveDamaged
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: The archive has 2 missing or damaged files that the broker has not repaired.}
      - {eval_time: 14m, alertname: LeatArchiveLag}
      - eval_time: 15m
        alertname: LeatArchiveLag
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: 'The archive is 2h 30m 0s behind, and retention waits for it.'}
      - {eval_time: 10m, alertname: LeatMirrorLag}
      - eval_time: 11m
        alertname: LeatMirrorLag
        exp_alerts:
          - exp_labels: {severity: warning, mirror: m}
            exp_annotations: {summary: The mirror m is 11m 0s behind.}
      - eval_time: 16m
        alertname: LeatCircuitOpen
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: Circuit breakers block 2 routing keys of the queue q.}
      - {eval_time: 1m, alertname: LeatLogHeldBack}
      - eval_time: 2m
        alertname: LeatLogHeldBack
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: An open transaction has held back the readers of the log for 2m 0s.}
      - {eval_time: 1m, alertname: LeatVacuumHeldBack}
      - eval_time: 2m
        alertname: LeatVacuumHeldBack
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: A session has held back vacuum for 20m 0s.}
      - {eval_time: 10m, alertname: LeatPointStopped}
      - eval_time: 11m
        alertname: LeatPointStopped
        exp_alerts:
          - exp_labels: {severity: warning, stream: s, point: p}
            exp_annotations: {summary: The point p of the stream s has stopped at a poison message.}
      - {eval_time: 15m, alertname: LeatReaderStopped}
      - eval_time: 16m
        alertname: LeatReaderStopped
        exp_alerts:
          - exp_labels: {severity: warning, projection: statistics}
            exp_annotations: {summary: "The projection, relay, mirror or schedule statistics has stopped."}
          - exp_labels: {severity: warning, relay: r}
            exp_annotations: {summary: "The projection, relay, mirror or schedule r has stopped."}
      - {eval_time: 15m, alertname: LeatDiskFillsUp}
      - eval_time: 16m
        alertname: LeatDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: 'The disk of a is almost full, or will be within three days.'}

  - interval: 5m # a short burst of writes does not tell how the disk fills
    input_series:
      - {series: 'leat_disk_free_bytes{instance="a"}', values: 2000-3x90}
    alert_rule_test:
      - {eval_time: 6h, alertname: LeatDiskFillsUp}
      - eval_time: 6h10m
        alertname: LeatDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: 'The disk of a is almost full, or will be within three days.'}
