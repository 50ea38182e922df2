# For `promtool test rules`. Each alert fires for the node `bad`, not too early, and never for the node `good`.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="starling", instance="bad"}', values: 0+0x20 }
      - { series: 'up{job="starling", instance="good"}', values: 1+0x20 }
    alert_rule_test:
      - { alertname: StarlingNodeDown, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "The node is down." }
  - interval: 1m
    input_series:
      - { series: 'starling_ready{job="starling", instance="bad"}', values: 0+0x20 }
      - { series: 'starling_ready{job="starling", instance="good"}', values: 1+0x20 }
    alert_rule_test:
      - { alertname: StarlingNotReady, eval_time: 1m, exp_alerts: [] }
      - alertname: StarlingNotReady
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "The node takes no writes or answers no reads: /health/ready says why." }
  - interval: 1m
    input_series:
      - { series: 'starling_damaged_places{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_damaged_places{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - alertname: StarlingDiskDamaged
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "The disk is damaged: see docs/recovery.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_disk_full{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_disk_full{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - alertname: StarlingDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "Writes fail until there is more room on the disk." }
  - interval: 1m
    input_series:
      - { series: 'starling_disk_free_bytes{job="starling", instance="bad"}', values: 2000000000+0x20 }
      - { series: 'starling_disk_free_bytes{job="starling", instance="good"}', values: 2200000000+0x20 }
    alert_rule_test:
      - { alertname: StarlingDiskLow, eval_time: 4m, exp_alerts: [] }
      - alertname: StarlingDiskLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "The disk has less than 2 GiB free." }
  - interval: 1m
    input_series:
      - { series: 'starling_compaction_backlog_ratio{job="starling", instance="bad"}', values: 0.6+0x20 }
      - { series: 'starling_compaction_backlog_ratio{job="starling", instance="good"}', values: 0.5+0x20 }
    alert_rule_test:
      - { alertname: StarlingCompactionBehind, eval_time: 4m, exp_alerts: [] }
      - alertname: StarlingCompactionBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "Writes are slowed down, because compactions are behind." }
  - interval: 1m
    input_series:
      - { series: 'process_resident_memory_bytes{job="starling", instance="bad"}', values: 513+0x20 }
      - { series: 'process_resident_memory_bytes{job="starling", instance="good"}', values: 512+0x20 }
      - { series: 'starling_memory_limit_bytes{job="starling", instance="bad"}', values: 512+0x20 }
      - { series: 'starling_memory_limit_bytes{job="starling", instance="good"}', values: 512+0x20 }
    alert_rule_test:
      - { alertname: StarlingMemoryExceeded, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingMemoryExceeded
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "The node takes more memory than node.memory_bytes: see docs/sizing.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_log_delay_seconds{job="starling", instance="bad"}', values: 11+0x20 }
      - { series: 'starling_log_delay_seconds{job="starling", instance="good"}', values: 10+0x20 }
    alert_rule_test:
      - { alertname: StarlingChangesLate, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingChangesLate
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "Consumers get changes late." }
  - interval: 1m
    input_series:
      - { series: 'starling_users_stale_partitions{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_users_stale_partitions{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingUsersStale, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingUsersStale
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "The node cannot read some users: see docs/security.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_ring_partitions_left{job="starling", instance="bad"}', values: 9+0x20 }
      - { series: 'starling_ring_partitions_left{job="starling", instance="good"}', values: 9+0x20 }
      - { series: 'starling_ring_copied_bytes_total{job="starling", instance="bad"}', values: 5+0x20 }
      - { series: 'starling_ring_copied_bytes_total{job="starling", instance="good"}', values: 5+1000x20 }
    alert_rule_test:
      - { alertname: StarlingRingChangeStalled, eval_time: 4m, exp_alerts: [] }
      - alertname: StarlingRingChangeStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "A change of the ring waits: starling ring status says for whom." }
  - interval: 1m
    input_series:
      - { series: 'starling_certificate_expiry_timestamp_seconds{job="starling", instance="bad"}', values: 1200000+0x20 }
      - { series: 'starling_certificate_expiry_timestamp_seconds{job="starling", instance="good"}', values: 1300000+0x20 }
    alert_rule_test:
      - alertname: StarlingCertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "A certificate expires within 14 days: starling status says which. See docs/security.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_backup_age_seconds{job="starling", instance="a", keyspace="bad"}', values: 93500+60x20 }
      - { series: 'starling_backup_age_seconds{job="starling", instance="b", keyspace="bad"}', values: 93500+60x20 }
      - { series: 'starling_backup_age_seconds{job="starling", instance="a", keyspace="good"}', values: 86400+60x20 }
    alert_rule_test:
      - { alertname: StarlingBackupOverdue, eval_time: 1m, exp_alerts: [] }
      - alertname: StarlingBackupOverdue
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, keyspace: bad, severity: warning }
            exp_annotations: { summary: "The last backup of the keyspace is over 26 hours old: see docs/backup.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_standby_age_seconds{job="starling", instance="a", keyspace="bad"}', values: 290+60x20 }
      - { series: 'starling_standby_age_seconds{job="starling", instance="b", keyspace="bad"}', values: 290+60x20 }
      - { series: 'starling_standby_age_seconds{job="starling", instance="a", keyspace="good"}', values: 8+0x20 }
    alert_rule_test:
      - { alertname: StarlingStandbyBehind, eval_time: 5m, exp_alerts: [] }
      - alertname: StarlingStandbyBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: starling, keyspace: bad, severity: warning }
            exp_annotations: { summary: "A failover would lose over five minutes of the keyspace's writes: see docs/standby.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_log_delay_seconds{job="starling", instance="bad"}', values: 61+60x20 }
      - { series: 'starling_log_delay_seconds{job="starling", instance="good"}', values: 30+0x20 }
    alert_rule_test:
      - { alertname: StarlingLogStandsStill, eval_time: 1m, exp_alerts: [] }
      - alertname: StarlingLogStandsStill
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "A log takes no new events: start its replicas that are down." }
  - interval: 1m
    input_series:
      - { series: 'starling_keyspace_lacking_logs{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_keyspace_lacking_logs{job="starling", instance="good"}', values: 1 1 0+0x18 }
    alert_rule_test:
      - { alertname: StarlingLogLacksRecords, eval_time: 4m, exp_alerts: [] }
      - alertname: StarlingLogLacksRecords
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "Logs of the keyspace lack records at this node: see docs/retention.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_keyspace_files_given_up_total{job="starling", instance="bad"}', values: 0 1+0x19 }
      - { series: 'starling_keyspace_files_given_up_total{job="starling", instance="good"}', values: 3+0x20 }
    alert_rule_test:
      - { alertname: StarlingRecordsGivenUp, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingRecordsGivenUp
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "A full disk has cost old records of the keyspace: see docs/retention.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_group_expiring_events{job="starling", instance="bad"}', values: 5+0x20 }
      - { series: 'starling_group_expiring_events{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingGroupAboutToLoseRecords, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingGroupAboutToLoseRecords
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "Retention is about to remove records that the group has not read: see docs/retention.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_queue_dead_letters{job="starling", instance="a", keyspace="orders", queue="bad"}', values: 0 1+0x19 }
      - { series: 'starling_queue_dead_letters{job="starling", instance="a", keyspace="orders", queue="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingQueueHasDeadLetters, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingQueueHasDeadLetters
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, keyspace: orders, queue: bad, severity: warning }
            exp_annotations: { summary: "Jobs of the queue have failed for good: see docs/queues.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_queue_expiring_jobs{job="starling", instance="a", keyspace="orders", queue="bad"}', values: 5+0x20 }
      - { series: 'starling_queue_expiring_jobs{job="starling", instance="a", keyspace="orders", queue="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingQueueAboutToLoseJobs, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingQueueAboutToLoseJobs
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, keyspace: orders, queue: bad, severity: warning }
            exp_annotations: { summary: "Retention is about to remove unfinished jobs of the queue: see docs/queues.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_queue_lost_jobs_total{job="starling", instance="a", keyspace="orders", queue="bad"}', values: 0 0 4+0x18 }
      - { series: 'starling_queue_lost_jobs_total{job="starling", instance="a", keyspace="orders", queue="good"}', values: 3 stale }
      - { series: 'starling_queue_lost_jobs_total{job="starling", instance="b", keyspace="orders", queue="good"}', values: _ 3+0x19 }
    alert_rule_test:
      - { alertname: StarlingQueueLostJobs, eval_time: 1m, exp_alerts: [] }
      - alertname: StarlingQueueLostJobs
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: starling, keyspace: orders, queue: bad, severity: critical }
            exp_annotations: { summary: "Retention or compaction has removed unfinished jobs of the queue: see docs/queues.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_disk_stalled{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_disk_stalled{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingDiskStalled, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingDiskStalled
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "The disk leaves writes unanswered: see docs/monitoring.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_disk_sync_seconds_total{job="starling", instance="bad"}', values: 0+20x20 }
      - { series: 'starling_disk_sync_seconds_total{job="starling", instance="good"}', values: 0+5x20 }
      - { series: 'starling_disk_syncs_total{job="starling", instance="bad"}', values: 0+100x20 }
      - { series: 'starling_disk_syncs_total{job="starling", instance="good"}', values: 0+100x20 }
    alert_rule_test:
      - { alertname: StarlingSyncsSlow, eval_time: 4m, exp_alerts: [] }
      - alertname: StarlingSyncsSlow
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "Syncs of the disk take over 100 ms on average." }
  - interval: 1m
    input_series:
      - { series: 'starling_disk_sync_pending_seconds{job="starling", instance="bad"}', values: 0 11+60x19 }
      - { series: 'starling_disk_sync_pending_seconds{job="starling", instance="good"}', values: 1+0x20 }
    alert_rule_test:
      - { alertname: StarlingSyncHangs, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingSyncHangs
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "A sync of the disk has been running for over 10 seconds." }
  - interval: 1m
    input_series:
      - { series: 'starling_links_cut{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_links_cut{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingLinkCut, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingLinkCut
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "The node cannot reach a node that others can: starling status names it." }
  - interval: 1m
    input_series:
      - { series: 'starling_ring_standstill{job="starling", instance="bad"}', values: 1+0x20 }
      - { series: 'starling_ring_standstill{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingRingStandsStill, eval_time: 1m, exp_alerts: [] }
      - alertname: StarlingRingStandsStill
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "A change of the ring makes no progress: starling ring status names the partition and the reason." }
  - interval: 1m
    input_series:
      - { series: 'starling_logins_missing{job="starling", instance="bad"}', values: 0 1+0x19 }
      - { series: 'starling_logins_missing{job="starling", instance="good"}', values: 0+0x20 }
    alert_rule_test:
      - { alertname: StarlingLoginsMissing, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingLoginsMissing
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: critical }
            exp_annotations: { summary: "The node lacks access.enabled, and serves no clients: see docs/security.md." }
  - interval: 1m
    input_series:
      - { series: 'starling_dropped_log_lines_total{job="starling", instance="bad"}', values: 0 5+0x19 }
      - { series: 'starling_dropped_log_lines_total{job="starling", instance="good"}', values: 3+0x20 }
    alert_rule_test:
      - { alertname: StarlingLogLinesDropped, eval_time: 0m, exp_alerts: [] }
      - alertname: StarlingLogLinesDropped
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: starling, instance: bad, severity: warning }
            exp_annotations: { summary: "The node has dropped lines of its log: see docs/logging.md." }
