# Alert rules for Prometheus. They expect the nodes in a job named `starling`.
groups:
  - name: starling
    rules:
      - alert: StarlingNodeDown
        expr: up{job="starling"} == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The node is down." }
      - alert: StarlingNotReady
        expr: starling_ready == 0
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "The node takes no writes or answers no reads: /health/ready says why." }
      - alert: StarlingDiskDamaged
        expr: starling_damaged_places > 0
        labels: { severity: critical }
        annotations: { summary: "The disk is damaged: see docs/recovery.md." }
      - alert: StarlingDiskFull
        expr: starling_disk_full == 1
        labels: { severity: critical }
        annotations: { summary: "Writes fail until there is more room on the disk." }
      - alert: StarlingDiskLow
        expr: starling_disk_free_bytes < 2 * 1024^3
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The disk has less than 2 GiB free." }
      - alert: StarlingCompactionBehind
        expr: starling_compaction_backlog_ratio > 0.5
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Writes are slowed down, because compactions are behind." }
      - alert: StarlingMemoryExceeded
        expr: process_resident_memory_bytes > starling_memory_limit_bytes
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "The node takes more memory than node.memory_bytes: see docs/sizing.md." }
      - alert: StarlingChangesLate
        expr: starling_log_delay_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Consumers get changes late." }
      - alert: StarlingUsersStale
        expr: starling_users_stale_partitions > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "The node cannot read some users: see docs/security.md." }
      - alert: StarlingRingChangeStalled
        expr: starling_ring_partitions_left > 0 and rate(starling_ring_copied_bytes_total[5m]) == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A change of the ring waits: starling ring status says for whom." }
      - alert: StarlingCertificateExpires
        expr: starling_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations: { summary: "A certificate expires within 14 days: starling status says which. See docs/security.md." }
      # For daily backups. Every node reports the age, so `min` makes that one alert for each keyspace.
      - alert: StarlingBackupOverdue
        expr: min without (instance) (starling_backup_age_seconds) > 26 * 3600
        labels: { severity: warning }
        annotations: { summary: "The last backup of the keyspace is over 26 hours old: see docs/backup.md." }
      - alert: StarlingStandbyBehind
        expr: min without (instance) (starling_standby_age_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A failover would lose over five minutes of the keyspace's writes: see docs/standby.md." }
      - alert: StarlingLogStandsStill
        expr: starling_log_delay_seconds > 60
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "A log takes no new events: start its replicas that are down." }
      - alert: StarlingLogLacksRecords
        expr: starling_keyspace_lacking_logs > 0
        for: 5m
        labels: { severity: critical }
        annotations: { summary: "Logs of the keyspace lack records at this node: see docs/retention.md." }
      - alert: StarlingRecordsGivenUp
        expr: increase(starling_keyspace_files_given_up_total[1h]) > 0
        labels: { severity: warning }
        annotations: { summary: "A full disk has cost old records of the keyspace: see docs/retention.md." }
      - alert: StarlingGroupAboutToLoseRecords
        expr: starling_group_expiring_events > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Retention is about to remove records that the group has not read: see docs/retention.md." }
      # The node that reports a queue can change, so these leave out the instance.
      - alert: StarlingQueueHasDeadLetters
        expr: max by (job, keyspace, queue) (starling_queue_dead_letters) > 0
        labels: { severity: warning }
        annotations: { summary: "Jobs of the queue have failed for good: see docs/queues.md." }
      - alert: StarlingQueueAboutToLoseJobs
        expr: max by (job, keyspace, queue) (starling_queue_expiring_jobs) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Retention is about to remove unfinished jobs of the queue: see docs/queues.md." }
      - alert: StarlingQueueLostJobs
        expr: increase((max by (job, keyspace, queue) (starling_queue_lost_jobs_total))[1h:1m]) > 0
        labels: { severity: critical }
        annotations: { summary: "Retention or compaction has removed unfinished jobs of the queue: see docs/queues.md." }
      - alert: StarlingDiskStalled
        expr: starling_disk_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The disk leaves writes unanswered: see docs/monitoring.md." }
      - alert: StarlingSyncsSlow
        expr: rate(starling_disk_sync_seconds_total[5m]) / rate(starling_disk_syncs_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Syncs of the disk take over 100 ms on average." }
      - alert: StarlingSyncHangs
        expr: starling_disk_sync_pending_seconds > 10
        labels: { severity: warning }
        annotations: { summary: "A sync of the disk has been running for over 10 seconds." }
      - alert: StarlingLinkCut
        expr: starling_links_cut > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "The node cannot reach a node that others can: starling status names it." }
      - alert: StarlingRingStandsStill
        expr: starling_ring_standstill == 1
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "A change of the ring makes no progress: starling ring status names the partition and the reason." }
      - alert: StarlingLoginsMissing
        expr: starling_logins_missing == 1
        labels: { severity: critical }
        annotations: { summary: "The node lacks access.enabled, and serves no clients: see docs/security.md." }
      - alert: StarlingLogLinesDropped
        expr: increase(starling_dropped_log_lines_total[10m]) > 0
        labels: { severity: warning }
        annotations: { summary: "The node has dropped lines of its log: see docs/logging.md." }
