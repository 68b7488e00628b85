# Prometheus alert rules. Add this file to rule_files, and scrape each daemon and each
# `autorecovery run --http` in a job named georepl.
groups:
  - name: georepl
    rules:
      - alert: GeoreplDown
        expr: up{job="georepl"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
      - alert: GeoreplNotReady
        expr: georepl_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot accept writes, reach its source or repair ledgers. /readyz has the cause."
      - alert: GeoreplRulesNotApplied
        expr: georepl_rule_errors > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot list the topics, or cannot start replicating some. Its status page has the cause."
      - alert: GeoreplShardMissing
        expr: georepl_source_unowned_partitions > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} partitions that no shard replicates. Its status page names the shard."
      - alert: GeoreplReplicationBlocked
        expr: sum by (local, remote) (georepl_replication_state{state="blocked"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Replication from {{ $labels.local }} to {{ $labels.remote }} needs an operator. Run georepl why for the topics that the status page shows as stuck."
      # The backlog and the lag of a region's topic that has not opened are unknown, so the rules on them miss it.
      - alert: GeoreplReplicationNotRunning
        expr: sum by (local, remote) (georepl_replication_state{state=~"starting|retrying"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replication from {{ $labels.local }} to {{ $labels.remote }} keeps starting or retrying. Run georepl why."
      # Set the threshold to your recovery point objective. A paused topic and a silent source count too.
      - alert: GeoreplLagHigh
        expr: max by (local, remote) (georepl_replication_oldest_age_seconds) > 300
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.remote }} is {{ $value | humanizeDuration }} behind {{ $labels.local }}."
      - alert: GeoreplSubscriptionSyncOld
        expr: max by (local, remote) (georepl_replication_subscription_sync_age_seconds) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The subscriptions in {{ $labels.remote }} are {{ $value | humanizeDuration }} behind {{ $labels.local }}. Run georepl status."
      - alert: GeoreplReplicationStalled
        expr: |
          count by (local, remote) (
            georepl_replication_backlog > 0
              and georepl_replication_oldest_age_seconds > 60
              and rate(georepl_replication_published_total[2m]) == 0
              unless ignoring (state) georepl_replication_state{state=~"paused|stopped"} > 0
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Topics in {{ $labels.local }} have a backlog and send nothing to {{ $labels.remote }}. Run georepl why."
      - alert: GeoreplConnectionFlapping
        expr: |
          max by (local, remote) (
            increase(georepl_replication_reconnects_total{topic!="_other"}[10m])
              unless ignoring (reason) max_over_time(georepl_replication_wait_reason{reason="refused"}[10m]) > 0
              unless increase(georepl_replication_quarantined_total[10m]) > 0
          ) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.local }} keeps losing its connection to {{ $labels.remote }}."
      - alert: GeoreplQuarantineNotEmpty
        expr: sum by (local, remote) (georepl_replication_quarantine_entries) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.remote }} lacks {{ $value }} quarantined entries. Run georepl quarantine list."
      # increase() misses an event before the first scrape. The "or" parts catch it in a new series,
      # and in a restarted process.
      - alert: GeoreplMessagesExpired
        expr: |
          sum by (local, remote) (
            increase(georepl_replication_dropped_total{cause="ttl"}[10m]) > 0
              or georepl_replication_dropped_total{cause="ttl"} unless last_over_time(georepl_replication_dropped_total[10m] offset 10m)
              or georepl_replication_dropped_total{cause="ttl"} and on (instance) time() - georepl_start_timestamp_seconds < 600
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages reached their TTL before they were sent to {{ $labels.remote }}."
      - alert: GeoreplMessagesDropped
        expr: |
          sum by (local, remote, cause) (
            (
              increase(georepl_replication_dropped_total[10m]) > 0
                or georepl_replication_dropped_total unless last_over_time(georepl_replication_dropped_total[10m] offset 10m)
                or georepl_replication_dropped_total and on (instance) time() - georepl_start_timestamp_seconds < 600
            ) unless georepl_replication_dropped_total{cause=~"ttl|quarantine|filter"}
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "An operator gave up messages of {{ $labels.local }} for {{ $labels.remote }} ({{ $labels.cause }}). See the log."
      - alert: GeoreplSourceGap
        expr: |
          sum by (instance, kind) (
            increase(georepl_source_gaps_total[1h]) > 0
              or georepl_source_gaps_total unless last_over_time(georepl_source_gaps_total[10m] offset 1h)
              or georepl_source_gaps_total and on (instance) time() - georepl_start_timestamp_seconds < 600
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "The Pulsar source of {{ $labels.instance }} deleted messages before they were replicated. Run georepl why."
      - alert: GeoreplSourceQuota
        expr: max_over_time(georepl_source_anchors_near_quota[2m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "A backlog of {{ $labels.instance }} has filled half of a quota that blocks the source's producers. Run georepl status."
      - alert: GeoreplSourceUsedAfterSwitch
        expr: max_over_time(georepl_source_used_after_switch[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Applications use the source of {{ $labels.instance }} after a cut-over or a failover. Run georepl status."
      - alert: GeoreplStandbyNotReady
        expr: sum without (readiness) (georepl_standby_partitions{readiness=~"not-ready|unknown"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The standby {{ $labels.remote }} of {{ $labels.instance }} is not ready for a failover. Run georepl status --config."
      - alert: GeoreplSourceFiltered
        expr: |
          increase(georepl_source_filtered_total[1h]) > 0
            or georepl_source_filtered_total > 0 unless last_over_time(georepl_source_filtered_total[10m] offset 1h)
            or georepl_source_filtered_total > 0 and on (instance) time() - georepl_start_timestamp_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: "An entry filter of the Pulsar source of {{ $labels.instance }} withheld messages, which were not replicated."
      - alert: GeoreplOrderOrDuplicates
        expr: |
          sum by (local, remote) (
            increase(georepl_replication_out_of_order_total[10m]) > 0
              or increase(georepl_replication_unresolved_doubts_total[10m]) > 0
              or georepl_replication_out_of_order_total > 0 unless last_over_time(georepl_replication_out_of_order_total[10m] offset 10m)
              or georepl_replication_unresolved_doubts_total > 0 unless last_over_time(georepl_replication_unresolved_doubts_total[10m] offset 10m)
              or georepl_replication_out_of_order_total > 0 and on (instance) time() - georepl_start_timestamp_seconds < 600
              or georepl_replication_unresolved_doubts_total > 0 and on (instance) time() - georepl_start_timestamp_seconds < 600
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.remote }} may have reordered or repeated entries. Run georepl verify."
      - alert: GeoreplPeerRefused
        expr: increase(georepl_peer_refusals_total{reason!~"handshakes|timeout"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing a peer ({{ $labels.reason }}). Its log has the cause."
      - alert: GeoreplBookieUnhealthy
        expr: sum by (instance) (georepl_bookies{state!="writable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has bookies that are not writable. Run georepl status."
      - alert: GeoreplLedgersUnderReplicated
        expr: georepl_under_replicated_ledgers > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Ledgers of {{ $labels.instance }} lack replicas. Run georepl autorecovery list."
      - alert: GeoreplSingleReplicaAtRisk
        expr: georepl_auditor_single_replica_ledgers_at_risk > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} ledgers with write quorum 1 have lost their bookie or are damaged. Run georepl autorecovery list."
      # The gauge above stays 0 while a Java daemon is the auditor. georepl's workers then remove its markers.
      - alert: GeoreplSingleReplicaSkipped
        expr: |
          increase(georepl_repair_single_replica_removed_total[1h]) > 0
            or georepl_repair_single_replica_removed_total > 0
              unless last_over_time(georepl_repair_single_replica_removed_total[10m] offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot repair ledgers with write quorum 1. Run georepl autorecovery list."
      - alert: GeoreplMarkerCleanupFailing
        expr: increase(georepl_repair_single_replica_cleanup_failures_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot remove the markers of ledgers with write quorum 1. See its log."
      - alert: GeoreplAuditIncomplete
        expr: georepl_auditor_failed_ledgers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not audit {{ $value }} ledgers. Run georepl autorecovery list."
      - alert: GeoreplLedgersUnverified
        expr: georepl_auditor_unverified_ledgers > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not read replicas of {{ $value }} ledgers. Run georepl autorecovery list."
      - alert: GeoreplDiskLow
        expr: georepl_disk_free_bytes / georepl_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.path }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
      - alert: GeoreplCertificateExpiring
        expr: georepl_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires within 14 days, or cannot be read."
      - alert: GeoreplReloadFailed
        expr: georepl_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused its configuration file, and a restart may fail. See its log."
