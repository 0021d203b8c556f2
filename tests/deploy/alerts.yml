# Unit tests of the alert rules, for `promtool test rules`. Each has a cluster in trouble (phalanx-bad) and one with
# a harmless form of the same symptom (phalanx-ok). After 30 minutes, exactly that alert must fire, for the first only.

rule_files: [../../config/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="phalanx-bad"}', values: 0x60 }
      - { series: 'up{job="phalanx-bad",instance="b"}', values: 1x60 }
      - { series: 'up{job="phalanx-ok"}', values: 1x29 0 1x30 }
      - { series: 'up{job="phalanx-ok",instance="b"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxNodeDown",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'up{job="phalanx-bad"}', values: 0x60 }
      - { series: 'up{job="phalanx-bad",instance="b"}', values: 0x60 }
      - { series: 'up{job="phalanx-ok"}', values: 0x60 }
      - { series: 'up{job="phalanx-ok",instance="b"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing",alertname!="PhalanxNodeDown"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxClusterDown",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_shards{job="phalanx-bad"}', values: 8x60 }
      - { series: 'phalanx_shards{job="phalanx-bad",instance="b"}', values: 8x60 }
      - { series: 'phalanx_shards_led{job="phalanx-bad"}', values: 4x60 }
      - { series: 'phalanx_shards_led{job="phalanx-bad",instance="b"}', values: 3x60 }
      - { series: 'phalanx_shards{job="phalanx-ok"}', values: 8x60 }
      - { series: 'phalanx_shards{job="phalanx-ok",instance="b"}', values: 8x60 }
      - { series: 'phalanx_shards_led{job="phalanx-ok"}', values: 4x60 }
      - { series: 'phalanx_shards_led{job="phalanx-ok",instance="b"}', values: 4x29 0 4x30 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxShardWithoutLeader",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_ready{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_ready{job="phalanx-ok"}', values: 1x27 0x3 1x29 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxNodeNotReady",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="phalanx-bad"}', values: 0+60x60 }
      - { series: 'process_start_time_seconds{job="phalanx-ok"}', values: 0x25 1500x35 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxNodeRestarting",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_shards{job="phalanx-bad"}', values: 8x60 }
      - { series: 'phalanx_elections_won_total{job="phalanx-bad"}', values: 0+4x60 }
      - { series: 'phalanx_shards{job="phalanx-ok"}', values: 8x60 }
      - { series: 'phalanx_elections_won_total{job="phalanx-ok"}', values: 0x20 24x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxFrequentElections",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_replication_lag_entries{job="phalanx-bad",peer="2"}', values: 5000x60 }
      - { series: 'phalanx_replication_lag_entries{job="phalanx-ok",peer="2"}', values: 3x25 5000x35 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxReplicaLagging",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_http_requests_total{job="phalanx-bad",status="500"}', values: 0x26 1x34 }
      - { series: 'phalanx_http_requests_total{job="phalanx-bad",status="422"}', values: 0+1x60 }
      - { series: 'phalanx_http_requests_total{job="phalanx-ok",status="500"}', values: 0x2 1x58 }
      - { series: 'phalanx_http_requests_total{job="phalanx-ok",status="422"}', values: 0+1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxServerErrors",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_quarantines_total{job="phalanx-bad"}', values: 0x26 1x34 }
      - { series: 'phalanx_quarantines_total{job="phalanx-ok"}', values: 0x2 1x58 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxAggregateQuarantined",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_state_differences_total{job="phalanx-bad"}', values: 0x10 1x50 }
      - { series: 'phalanx_state_differences_total{job="phalanx-ok"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStatesChanged",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_unverified_aggregates{job="phalanx-bad"}', values: 2x60 }
      - { series: 'phalanx_unverified_aggregates{job="phalanx-ok"}', values: 0x25 2x35 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStatesUnverified",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_overloaded_total{job="phalanx-bad"}', values: 0+1x60 }
      - { series: 'phalanx_overloaded_total{job="phalanx-ok"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxOverloaded",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'process_open_fds{job="phalanx-bad"}', values: 950x60 }
      - { series: 'process_max_fds{job="phalanx-bad"}', values: 1000x60 }
      - { series: 'process_open_fds{job="phalanx-ok"}', values: 500x60 }
      - { series: 'process_max_fds{job="phalanx-ok"}', values: 1000x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxFileLimitNear",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_disk_full{job="phalanx-bad"}', values: 1x60 }
      - { series: 'phalanx_disk_full{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxDiskFull",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-bad",le="0.5"}', values: 0+900x60 }
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-bad",le="1"}', values: 0+1000x60 }
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-bad",le="+Inf"}', values: 0+1000x60 }
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-ok",le="0.5"}', values: 0+999x60 }
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-ok",le="1"}', values: 0+1000x60 }
      - { series: 'phalanx_commit_duration_seconds_bucket{job="phalanx-ok",le="+Inf"}', values: 0+1000x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSlowCommits",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_scrub_damage_total{job="phalanx-bad"}', values: 0x26 1x34 }
      - { series: 'phalanx_scrub_damage_total{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxJournalDamaged",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_replica_repairs_total{job="phalanx-bad"}', values: 0x26 1x34 }
      - { series: 'phalanx_replica_repairs_total{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxReplicaRepaired",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_backup_lag_seconds{job="phalanx-bad"}', values: 0+60x60 }
      - { series: 'phalanx_backup_lag_seconds{job="phalanx-ok"}', values: 9x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxBackupLagging",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_backup_errors_total{job="phalanx-bad"}', values: 0+1x60 }
      - { series: 'phalanx_backup_errors_total{job="phalanx-ok"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxBackupFailing",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_backup_failing_shards{job="phalanx-bad"}', values: 0x20 1x40 }
      - { series: 'phalanx_backup_failing_shards{job="phalanx-ok"}', values: 0x27 8x3 0x30 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxBackupIncomplete",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_effects_paused{job="phalanx-bad",shard="0"}', values: 1x60 }
      - { series: 'phalanx_effects_paused{job="phalanx-bad",shard="0",instance="b"}', values: 0x60 }
      - { series: 'phalanx_effects_paused{job="phalanx-ok",shard="0"}', values: 0x20 1x12 0x28 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxEffectsPaused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_call_breaker_open{job="phalanx-bad",call="charge"}', values: 0x20 1x40 }
      - { series: 'phalanx_call_breaker_open{job="phalanx-bad",call="charge",instance="b"}', values: 0x60 }
      - { series: 'phalanx_call_breaker_open{job="phalanx-ok",call="charge"}', values: 0x27 1x3 0x30 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxCallFailing",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_projection_lag_seconds{job="phalanx-bad",projection="accounts"}', values: 0+60x60 }
      - { series: 'phalanx_projection_lag_seconds{job="phalanx-ok",projection="accounts"}', values: 2x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxProjectionLagging",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_projection_dead_letters{job="phalanx-bad",projection="accounts"}', values: 0x26 1x34 }
      - { series: 'phalanx_projection_dead_letters{job="phalanx-ok",projection="accounts"}', values: 1x20 0x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxProjectionDeadLetters",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_projection_store_up{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_projection_store_up{job="phalanx-ok"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxReadModelStoreDown",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_projection_store_writing{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_projection_store_writing{job="phalanx-bad",instance="b"}', values: 0x60 }
      - { series: 'phalanx_projection_store_writing{job="phalanx-bad",store="reports"}', values: 1x60 }
      - { series: 'phalanx_projection_store_writing{job="phalanx-ok"}', values: 0x60 }
      - { series: 'phalanx_projection_store_writing{job="phalanx-ok",instance="b"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxReadModelsWithoutWriter",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_projection_damage_total{job="phalanx-bad"}', values: 0x26 1x34 }
      - { series: 'phalanx_projection_damage_total{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxReadModelsDamaged",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_effects_parked{job="phalanx-bad",shard="0"}', values: 1x60 }
      - { series: 'phalanx_effects_parked{job="phalanx-ok",shard="0"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxEffectsParked",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_effects_rejected{job="phalanx-bad",shard="0"}', values: 1x60 }
      - { series: 'phalanx_effects_rejected{job="phalanx-ok",shard="0"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxEffectsRejected",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_effects_pending{job="phalanx-bad",shard="0"}', values: 0+200x60 }
      - { series: 'phalanx_effects_pending{job="phalanx-ok",shard="0"}', values: 5x25 5000x35 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxEffectsBacklog",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_purge_running_seconds{job="phalanx-bad",shard="0"}', values: 86400+60x60 }
      - { series: 'phalanx_purge_running_seconds{job="phalanx-ok",shard="0"}', values: 7200+60x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxPurgeStuck",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_erasures_refused_total{job="phalanx-bad"}', values: 0x5 1x55 }
      - { series: 'phalanx_erasures_refused_total{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxErasureRefused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_subscription_lag_seconds{job="phalanx-bad",subscription="billing"}', values: 0+60x60 }
      - { series: 'phalanx_subscription_lag_seconds{job="phalanx-ok",subscription="billing"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSubscriptionLagging",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_subscription_parked{job="phalanx-bad",subscription="billing"}', values: 1x60 }
      - { series: 'phalanx_subscription_parked{job="phalanx-ok",subscription="billing"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSubscriptionParked",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_source_failing{job="phalanx-bad",source="bank"}', values: 1x60 }
      - { series: 'phalanx_source_failing{job="phalanx-ok",source="bank"}', values: 0x27 1x32 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSourceFailing",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_source_lag_messages{job="phalanx-bad",source="bank"}', values: 0+2000x60 }
      - { series: 'phalanx_source_lag_messages{job="phalanx-ok",source="bank"}', values: 0x20 50000x39 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSourceLagging",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_source_parked{job="phalanx-bad",source="bank"}', values: 1x60 }
      - { series: 'phalanx_source_parked{job="phalanx-ok",source="bank"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSourceParked",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_source_paused{job="phalanx-bad",source="bank"}', values: 1x60 }
      - { series: 'phalanx_source_paused{job="phalanx-ok",source="bank"}', values: 0x20 1x39 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSourcePaused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_inbox_commands_total{job="phalanx-bad",inbox="payments",outcome="rejected"}', values: 0x26 1x34 }
      - { series: 'phalanx_inbox_commands_total{job="phalanx-ok",inbox="payments",outcome="rejected"}', values: 0x60 }
      - { series: 'phalanx_inbox_commands_total{job="phalanx-ok",inbox="payments",outcome="repeated"}', values: 0+1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxInboxCommandNotApplied",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_tls_certificate_expiry_timestamp_seconds{job="phalanx-bad"}', values: 518400x60 }
      - { series: 'phalanx_tls_certificate_expiry_timestamp_seconds{job="phalanx-ok"}', values: 691200x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxMemberCertificateExpiring",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_http_certificate_expiry_timestamp_seconds{job="phalanx-bad"}', values: 518400x60 }
      - { series: 'phalanx_http_certificate_expiry_timestamp_seconds{job="phalanx-ok"}', values: 691200x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxHttpsCertificateExpiring",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_tls_certificate_loads_total{job="phalanx-bad",outcome="refused"}', values: 0x26 1x34 }
      - { series: 'phalanx_tls_certificate_loads_total{job="phalanx-bad",outcome="loaded"}', values: 0x26 1x34 }
      - { series: 'phalanx_tls_certificate_loads_total{job="phalanx-ok",outcome="refused"}', values: 0x60 }
      - { series: 'phalanx_tls_certificate_loads_total{job="phalanx-ok",outcome="loaded"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxMemberCertificateRefused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_http_certificate_loads_total{job="phalanx-bad",outcome="refused"}', values: 0x26 1x34 }
      - { series: 'phalanx_http_certificate_loads_total{job="phalanx-bad",outcome="loaded"}', values: 0x26 1x34 }
      - { series: 'phalanx_http_certificate_loads_total{job="phalanx-ok",outcome="refused"}', values: 0x60 }
      - { series: 'phalanx_http_certificate_loads_total{job="phalanx-ok",outcome="loaded"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxHttpsCertificateRefused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_auth_policy_loads_total{job="phalanx-bad",outcome="refused"}', values: 0x26 1x34 }
      - { series: 'phalanx_auth_policy_loads_total{job="phalanx-bad",outcome="loaded"}', values: 0x26 1x34 }
      - { series: 'phalanx_auth_policy_loads_total{job="phalanx-ok",outcome="refused"}', values: 0x60 }
      - { series: 'phalanx_auth_policy_loads_total{job="phalanx-ok",outcome="loaded"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxPolicyRefused",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_audit_entries_total{job="phalanx-bad",outcome="logged"}', values: 0x26 1x34 }
      - { series: 'phalanx_audit_entries_total{job="phalanx-bad",outcome="stored"}', values: 0x26 1x34 }
      - { series: 'phalanx_audit_entries_total{job="phalanx-ok",outcome="logged"}', values: 0x60 }
      - { series: 'phalanx_audit_entries_total{job="phalanx-ok",outcome="stored"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxAuditEntryNotStored",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_auth_policy_digest{job="phalanx-bad"}', values: 7x60 }
      - { series: 'phalanx_auth_policy_digest{job="phalanx-bad",instance="b"}', values: 9x60 }
      - { series: 'phalanx_auth_policy_digest{job="phalanx-ok"}', values: 7x25 9x35 }
      - { series: 'phalanx_auth_policy_digest{job="phalanx-ok",instance="b"}', values: 7x32 9x28 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxPoliciesDiffer",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_auth_key_loads_total{job="phalanx-bad",outcome="failed",issuer="id"}', values: 0+1x60 }
      - { series: 'phalanx_auth_key_loads_total{job="phalanx-ok",outcome="failed",issuer="id"}', values: 0x26 1x34 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxIssuerKeysUnavailable",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_clock_skew_seconds{job="phalanx-bad"}', values: -60x60 }
      - { series: 'phalanx_clock_skew_seconds{job="phalanx-ok"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxClockSkewed",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_damaged_replicas{job="phalanx-bad"}', values: 1x60 }
      - { series: 'phalanx_damaged_replicas{job="phalanx-ok"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxJournalDamaged",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_standby_failing{job="phalanx-bad"}', values: 1x60 }
      - { series: 'phalanx_standby_failing{job="phalanx-ok"}', values: 0x27 1x32 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStandbyFailing",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_standby_lag_seconds{job="phalanx-bad"}', values: 600x60 }
      - { series: 'phalanx_standby_lag_seconds{job="phalanx-ok"}', values: 60x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStandbyBehind",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_backup_standby_failing{job="phalanx-bad",standby="west"}', values: 1x60 }
      - { series: 'phalanx_backup_standby_failing{job="phalanx-ok",standby="west"}', values: 0x27 1x32 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStandbyFailing",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_backup_standby_lag_seconds{job="phalanx-bad",standby="west"}', values: 600x60 }
      - { series: 'phalanx_backup_standby_lag_seconds{job="phalanx-ok",standby="west"}', values: 60x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxStandbyBehind",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_sealed{job="phalanx-bad"}', values: 1x60 }
      - { series: 'phalanx_ready{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_backup_standby_failing{job="phalanx-bad",standby="west"}', values: 1x60 }
      - { series: 'phalanx_backup_standby_lag_seconds{job="phalanx-bad",standby="west"}', values: 600x60 }
      - { series: 'phalanx_sealed{job="phalanx-ok"}', values: 0x20 1x39 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxSealed",job="phalanx-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'phalanx_ready{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_standby{job="phalanx-bad"}', values: 0x60 }
      - { series: 'phalanx_ready{job="phalanx-ok"}', values: 0x60 }
      - { series: 'phalanx_standby{job="phalanx-ok"}', values: 1x60 }
      - { series: 'phalanx_projection_lag_seconds{job="phalanx-ok",projection="accounts"}', values: 600x60 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="PhalanxNodeNotReady",job="phalanx-bad"}', value: 1 }]
