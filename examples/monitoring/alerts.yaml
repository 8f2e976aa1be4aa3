# Alerting rules for Prometheus about the store of Kontiki. kubernetes-mixin has those about Kubernetes itself.
# The rules read the page /metrics of every server. docs/reference/metrics.md describes the metrics.
groups:
- name: kontiki
  rules:
  - alert: KontikiNoLeader
    expr: kontiki_raft_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has no contact with a leader and cannot write."
      description: Run `kontiki status` there. Start the other servers, or repair the network between them.
  - alert: KontikiNoFailureTolerance
    expr: kontiki_failure_tolerance == 0 and ignoring(state) kontiki_members{state="unreachable"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The cluster stops if one more server fails.
      description: "`kontiki status` names the servers that do not answer. Start or replace them."
  - alert: KontikiMemberLagging
    expr: kontiki_raft_lag_entries > 1000
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Server {{ $labels.member }} lacks {{ $value }} entries of the log.
      description: Run `kontiki check` on that server to test its disk and network.
  - alert: KontikiElectionsFrequent
    expr: sum without(cause) (increase(kontiki_raft_elections_total{cause=~"slow_disk|lost_leader"}[15m])) > 3
    labels: {severity: warning}
    annotations:
      summary: The leader was lost more than three times in 15 minutes.
      description: The label `cause` of kontiki_raft_elections_total tells a slow disk from a lost peer.
  - alert: KontikiFsyncSlow
    expr: histogram_quantile(0.99, rate(kontiki_raft_fsync_duration_seconds_bucket[5m])) > 0.25
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} for a sync.
      description: Every write waits for it. Stop other load on that disk, or move the data directory to a faster one.
  - alert: KontikiDiskFullIn24h
    expr: predict_linear(kontiki_store_disk_free_bytes[6h], 24 * 3600) < 0
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: The disk of {{ $labels.instance }} will be full within a day.
      description: Free space on it. `kontiki config set history-size SIZE` limits the history.
  - alert: KontikiMemoryLimitNear
    expr: sum without(resource) (kontiki_store_bytes) / kontiki_store_limit_bytes > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The objects take {{ $value | humanizePercentage }} of the memory limit.
      description: "`kontiki top objects` shows what uses it. `kontiki config set memory-limit SIZE` raises it."
  - alert: KontikiStateHashMismatch
    expr: kontiki_store_state_hash_mismatch == 1
    labels: {severity: critical}
    annotations:
      summary: The state of {{ $labels.instance }} differs from that of the majority.
      description: The server has stopped serving. Keep a copy of its data directory, then remove it and let it join again.
  - alert: KontikiHistoryShorterThanDeclared
    expr: >-
      kontiki_store_history_seconds < 0.8 * kontiki_store_history_limit_seconds
      and resets(kontiki_store_history_seconds[6h]) > 0
    for: 5m
    labels: {severity: info}
    annotations:
      summary: The history of {{ $labels.instance }} was cut to {{ $value | humanizeDuration }}.
      description: Raise history-size, lower history-age, or find the busy writer with `kontiki top writes`.
  - alert: KontikiWatchersCut
    expr: sum without(reason) (increase(kontiki_watch_cut_total[15m])) > 10
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} ends the watches of clients that do not keep up."
      description: "`kontiki top clients` shows whose watches are cut."
  - alert: KontikiBackupTooOld
    expr: time() - max without(instance) (kontiki_backup_last_success_timestamp_seconds) > 26 * 3600
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: There is no backup from the last day.
      description: "`kontiki status` shows why backups fail. `kontiki backup schedule DIR` starts them."
  - alert: KontikiBackupUnverified
    expr: >-
      time() - max without(instance) (kontiki_backup_last_verified_timestamp_seconds) > 8 * 86400
      and max without(instance) (kontiki_backup_last_success_timestamp_seconds) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      summary: No backup was verified in the last week.
      description: Run `kontiki backup verify --boot DIR`.
  - alert: KontikiArchiveStalled
    expr: time() - (kontiki_backup_archived_until_timestamp_seconds > 0) > 300
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has not archived changes for {{ $value | humanizeDuration }}."
      description: A restore cannot reach the time since then. `kontiki status` shows the error.
  - alert: KontikiCertificateNotRenewing
    expr: kontiki_certificate_expiry_timestamp_seconds - time() < 14 * 86400
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: The certificate {{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}.
      description: Run `kontiki cert list` there, and `kontiki cert rotate`.
  - alert: KontikiClockSkew
    expr: abs(kontiki_clock_skew_seconds) > 2
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The clocks of {{ $labels.instance }} and server {{ $labels.member }} differ by {{ $value | humanizeDuration }}.
      description: Synchronize the clocks, for example with `timedatectl set-ntp true`.
  - alert: KontikiVersionSkew
    expr: count without(version) (count without(instance) (kontiki_build_info)) > 1
    for: 4h
    labels: {severity: info}
    annotations:
      summary: The servers have run different versions for four hours.
      description: Finish the upgrade or go back. `kontiki upgrade status` shows the version of each server.
  # Each server exports the findings of the whole cluster. docs/reference/findings.md explains their names.
  - alert: KontikiFindingCritical
    expr: max without(instance) (kontiki_finding{severity="critical"}) == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} {{ $labels.subject }}"
      description: "`kontiki status` shows the cause and the next step."
  - alert: KontikiFindingWarning
    expr: max without(instance) (kontiki_finding{severity="warning"}) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} {{ $labels.subject }}"
      description: "`kontiki status` shows the cause and the next step."
  - alert: KontikiHealthNotEvaluated
    expr: kontiki_health{health="unknown"} == 1 unless ignoring(health, severity) kontiki_findings{severity="warning"} > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} does not evaluate the health of the cluster."
      description: Run `kontiki status` there, and see its log.
