# For `promtool test rules`: each fault fires its alert and no other. A single server, which may never fail, fires none.
rule_files: [kontiki-alerts.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'kontiki_raft_leader', values: '0x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiNoLeader"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_failure_tolerance', values: '0x30'}
  - {series: 'kontiki_members{state="unreachable"}', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiNoFailureTolerance"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_raft_lag_entries', values: '5000x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiMemberLagging"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_raft_elections_total{cause="slow_disk"}', values: '0+1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiElectionsFrequent"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_raft_fsync_duration_seconds_bucket{le="1"}', values: '0+10x30'}
  - {series: 'kontiki_raft_fsync_duration_seconds_bucket{le="+Inf"}', values: '0+10x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="KontikiFsyncSlow"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_store_disk_free_bytes', values: '1000-1x90'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 80m
    exp_samples: [{labels: '{alertname="KontikiDiskFullIn24h"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_store_bytes{resource="pods"}', values: '90x30'}
  - {series: 'kontiki_store_limit_bytes', values: '100x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiMemoryLimitNear"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_store_state_hash_mismatch', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiStateHashMismatch"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_store_history_seconds', values: '500 60+1x30'}
  - {series: 'kontiki_store_history_limit_seconds', values: '1000x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiHistoryShorterThanDeclared"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_watch_cut_total{reason="slow"}', values: '0+5x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiWatchersCut"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_backup_last_success_timestamp_seconds', values: '-100000x90'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 80m
    exp_samples: [{labels: '{alertname="KontikiBackupTooOld"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_backup_last_success_timestamp_seconds', values: '1x90'}
  - {series: 'kontiki_backup_last_verified_timestamp_seconds', values: '-900000x90'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 80m
    exp_samples: [{labels: '{alertname="KontikiBackupUnverified"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_backup_archived_until_timestamp_seconds', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="KontikiArchiveStalled"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_certificate_expiry_timestamp_seconds', values: '86400x90'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 80m
    exp_samples: [{labels: '{alertname="KontikiCertificateNotRenewing"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_clock_skew_seconds', values: '-5x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="KontikiClockSkew"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_build_info{version="1"}', values: '1x300'}
  - {series: 'kontiki_build_info{version="2"}', values: '1x300'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 250m
    exp_samples: [{labels: '{alertname="KontikiVersionSkew"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_finding{instance="a",name="DiskFull",severity="critical",subject="server/a"}', values: '1x30'}
  - {series: 'kontiki_finding{instance="b",name="DiskFull",severity="critical",subject="server/a"}', values: '1x30'}
  - {series: 'kontiki_finding{name="NoRecentBackup",severity="info"}', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="KontikiFindingCritical"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_finding{name="ServerNotChecked",severity="warning",subject="server/a"}', values: '1x30'}
  - {series: 'kontiki_findings{severity="warning"}', values: '1x30'}
  - {series: 'kontiki_health{health="unknown"}', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="KontikiFindingWarning"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_findings{severity="warning"}', values: '0x30'}
  - {series: 'kontiki_health{health="unknown"}', values: '1x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="KontikiHealthNotEvaluated"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kontiki_failure_tolerance', values: '0x30'}
  - {series: 'kontiki_members{state="unreachable"}', values: '0x30'}
  - {series: 'kontiki_store_history_seconds', values: '0+60x30'}
  - {series: 'kontiki_store_history_limit_seconds', values: '604800x30'}
  - {series: 'kontiki_backup_archived_until_timestamp_seconds', values: '0x30'}
  promql_expr_test:
  - expr: count by(alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: []
