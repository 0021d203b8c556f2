# Prometheus alert rules. They expect one job per cluster, with a name that starts with "phalanx".
# `runbook` names a section of the manual. Thresholds are starting points: raise that of PhalanxBackupLagging
# if backup.interval_s is above a minute or two.

groups:
  - name: phalanx-cluster
    rules:
      - alert: PhalanxNodeDown
        expr: up{job=~"phalanx.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxClusterDown
        expr: max by (job) (up{job=~"phalanx.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxShardWithoutLeader
        expr: sum by (job) (phalanx_shards_led) < max by (job) (phalanx_shards)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Only {{ $value }} shards of {{ $labels.job }} have a leader with a quorum."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxNodeNotReady
        expr: phalanx_ready == 0 unless on (job, instance) (phalanx_standby == 1 or phalanx_sealed == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxNodeRestarting
        expr: changes(process_start_time_seconds{job=~"phalanx.*"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting."
          runbook: docs/runbook.md#exit-codes

      - alert: PhalanxFrequentElections
        expr: sum by (job) (increase(phalanx_elections_won_total[15m])) > 5 * max by (job) (phalanx_shards)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leaders of {{ $labels.job }} keep changing."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxReplicaLagging
        expr: max by (job, peer) (phalanx_replication_lag_entries) > 1000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} lacks {{ $value }} log entries."
          runbook: docs/runbook.md#nodes-and-leaders

      - alert: PhalanxClockSkewed
        expr: abs(phalanx_clock_skew_seconds) > 5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#nodes-and-leaders

  - name: phalanx-requests
    rules:
      - alert: PhalanxServerErrors
        expr: sum by (job, instance) (increase(phalanx_http_requests_total{status="500"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} answered with status 500."
          runbook: docs/runbook.md#requests-fail

      - alert: PhalanxAggregateQuarantined
        expr: increase(phalanx_quarantines_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} quarantined an aggregate."
          runbook: docs/runbook.md#requests-fail

      - alert: PhalanxStatesChanged
        expr: increase(phalanx_state_differences_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "New code on {{ $labels.instance }} computes different states from stored events. `phalanx modules show` or the node's log names the aggregates."
          runbook: docs/runbook.md#a-deployment-has-changed-states

      - alert: PhalanxStatesUnverified
        expr: phalanx_unverified_aggregates > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} serves {{ $value }} aggregates from snapshots of former code."
          runbook: docs/runbook.md#a-deployment-has-changed-states

      - alert: PhalanxOverloaded
        expr: rate(phalanx_overloaded_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing requests for lack of capacity."
          runbook: docs/runbook.md#requests-fail

      - alert: PhalanxFileLimitNear
        expr: process_open_fds{job=~"phalanx.*"} / process_max_fds{job=~"phalanx.*"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files."
          runbook: docs/runbook.md#nodes-and-leaders

  - name: phalanx-storage
    rules:
      - alert: PhalanxDiskFull
        expr: phalanx_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Free space on {{ $labels.instance }} is below its reserve."
          runbook: docs/runbook.md#disks

      - alert: PhalanxSlowCommits
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(phalanx_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The slowest commits of {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#disks

      - alert: PhalanxJournalDamaged
        expr: increase(phalanx_scrub_damage_total[1h]) > 0 or phalanx_damaged_replicas > 0
        labels: { severity: critical }
        annotations:
          summary: "The scrub or a read found damage on {{ $labels.instance }}."
          runbook: docs/runbook.md#damaged-storage

      - alert: PhalanxReplicaRepaired
        expr: increase(phalanx_replica_repairs_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rebuilt a damaged replica; check its disk."
          runbook: docs/runbook.md#damaged-storage

      - alert: PhalanxBackupLagging
        expr: phalanx_backup_lag_seconds > 300
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Events of the last {{ $value | humanizeDuration }} on {{ $labels.instance }} are not in the backup."
          runbook: docs/runbook.md#backup

      - alert: PhalanxBackupFailing
        expr: rate(phalanx_backup_errors_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps failing to write the backup."
          runbook: docs/runbook.md#backup

      - alert: PhalanxBackupIncomplete
        expr: max by (job) (phalanx_backup_failing_shards) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} are not backed up, or cannot be restored."
          runbook: docs/runbook.md#backup

  # A standby and its source both report, so one monitored site is enough. A sealed source's reports are stale.
  - name: phalanx-standby
    rules:
      - alert: PhalanxStandbyFailing
        expr: max by (job) (phalanx_standby_failing or phalanx_backup_standby_failing) == 1 unless on (job) phalanx_sealed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} reports a standby that is failing or silent. `phalanx standby status` has the cause."
          runbook: docs/backup/standby.md

      - alert: PhalanxStandbyBehind
        expr: max by (job) (phalanx_standby_lag_seconds or phalanx_backup_standby_lag_seconds) > 300 unless on (job) phalanx_sealed == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} reports a standby that is {{ $value | humanizeDuration }} behind."
          runbook: docs/backup/standby.md

      - alert: PhalanxSealed
        expr: max by (job) (phalanx_sealed) == 1
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} is sealed and serves no client. Finish the switch and retire it, or unseal it."
          runbook: docs/backup/standby.md

  - name: phalanx-read-models
    rules:
      - alert: PhalanxProjectionLagging
        # Standbys are exempt: lag is measured by event age, and they copy old events.
        expr: phalanx_projection_lag_seconds > 60 unless on (job, instance) phalanx_standby == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.projection }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/runbook.md#read-models

      - alert: PhalanxProjectionDeadLetters
        expr: max by (job, projection) (phalanx_projection_dead_letters) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.projection }} of {{ $labels.job }} has parked events."
          runbook: docs/runbook.md#read-models

      - alert: PhalanxReadModelStoreDown
        expr: phalanx_projection_store_up == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot read its read models."
          runbook: docs/runbook.md#read-models

      - alert: PhalanxReadModelsWithoutWriter
        expr: max by (job, store) (phalanx_projection_store_writing) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} writes the read models."
          runbook: docs/runbook.md#read-models

      - alert: PhalanxReadModelsDamaged
        expr: increase(phalanx_projection_damage_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The SQLite file of {{ $labels.instance }} was damaged; check its disk."
          runbook: docs/runbook.md#read-models

  - name: phalanx-delivery
    rules:
      - alert: PhalanxEffectsParked
        expr: sum by (job) (phalanx_effects_parked) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} effects of {{ $labels.job }} wait for an operator."
          runbook: docs/runbook.md#effects

      - alert: PhalanxEffectsRejected
        expr: sum by (job) (phalanx_effects_rejected) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} effects of {{ $labels.job }} were rejected, and their senders were not told."
          runbook: docs/runbook.md#effects

      - alert: PhalanxEffectsPaused
        expr: max by (job) (phalanx_effects_paused) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Effects of {{ $labels.job }} are paused, for example after a restore, so no sagas or timers run."
          runbook: docs/runbook.md#effects

      - alert: PhalanxCallFailing
        expr: max by (job, call) (phalanx_call_breaker_open) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The call {{ $labels.call }} of {{ $labels.job }} keeps failing, and its sagas wait."
          runbook: docs/runbook.md#effects

      - alert: PhalanxEffectsBacklog
        expr: sum by (job) (phalanx_effects_pending) > 1000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} effects of {{ $labels.job }} are pending."
          runbook: docs/runbook.md#effects

      - alert: PhalanxPurgeStuck
        expr: max by (job) (phalanx_purge_running_seconds) > 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A purge of {{ $labels.job }} has run for {{ $value | humanizeDuration }}: erased data is still stored."
          runbook: docs/runbook.md#purges

      - alert: PhalanxErasureRefused
        expr: sum by (job) (increase(phalanx_erasures_refused_total[1d])) > 0
        labels: { severity: warning }
        annotations:
          summary: "An aggregate of {{ $labels.job }} refused a cascade or an erasure that was due: its data stays."
          runbook: docs/runbook.md#purges

      - alert: PhalanxSubscriptionLagging
        expr: max by (job, subscription) (phalanx_subscription_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.subscription }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/runbook.md#subscriptions

      - alert: PhalanxSubscriptionParked
        expr: sum by (job, subscription) (phalanx_subscription_parked) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.subscription }} of {{ $labels.job }} has parked {{ $value }} aggregates."
          runbook: docs/runbook.md#subscriptions

      - alert: PhalanxSourceFailing
        expr: max by (job, source) (phalanx_source_failing) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The source {{ $labels.source }} of {{ $labels.job }} keeps failing, or has stopped and needs an operator."
          runbook: docs/runbook.md#sources

      - alert: PhalanxSourceLagging
        expr: sum by (job, source) (phalanx_source_lag_messages) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The source {{ $labels.source }} of {{ $labels.job }} is {{ $value | humanize }} messages behind."
          runbook: docs/runbook.md#sources

      - alert: PhalanxSourceParked
        expr: max by (job, source) (phalanx_source_parked) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The source {{ $labels.source }} of {{ $labels.job }} has parked {{ $value }} messages."
          runbook: docs/runbook.md#sources

      - alert: PhalanxSourcePaused
        expr: max by (job, source) (phalanx_source_paused) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The source {{ $labels.source }} of {{ $labels.job }} is paused, so its broker may drop messages before they are read."
          runbook: docs/runbook.md#sources

      - alert: PhalanxInboxCommandNotApplied
        expr: sum by (job, inbox) (increase(phalanx_inbox_commands_total{outcome=~"rejected|conflict"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The inbox {{ $labels.inbox }} of {{ $labels.job }} took an event whose command was not applied."
          runbook: docs/runbook.md#inboxes

  - name: phalanx-security
    rules:
      - alert: PhalanxMemberCertificateExpiring
        expr: phalanx_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: "The member certificate of {{ $labels.instance }} has less than a week left."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxHttpsCertificateExpiring
        expr: phalanx_http_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} has less than a week left."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxMemberCertificateRefused
        expr: increase(phalanx_tls_certificate_loads_total{outcome="refused"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused a changed member certificate."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxHttpsCertificateRefused
        expr: increase(phalanx_http_certificate_loads_total{outcome="refused"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused a changed HTTPS certificate."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxPolicyRefused
        expr: increase(phalanx_auth_policy_loads_total{outcome="refused"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused a changed policy file."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxAuditEntryNotStored
        expr: increase(phalanx_audit_entries_total{outcome="logged"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not store an operator action in the audit trail."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxPoliciesDiffer
        expr: min by (job) (phalanx_auth_policy_digest) != max by (job) (phalanx_auth_policy_digest)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} use different policies."
          runbook: docs/runbook.md#certificates-and-access

      - alert: PhalanxIssuerKeysUnavailable
        expr: increase(phalanx_auth_key_loads_total{outcome="failed"}[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load the keys of {{ $labels.issuer }}."
          runbook: docs/runbook.md#certificates-and-access
