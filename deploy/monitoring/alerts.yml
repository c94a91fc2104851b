# Alerts for Sterna. Targets need the job name `sterna`, the label `region` and, with several clusters, `sterna_cluster`: see prometheus.yml.
# Links lead to the installed manual, unless the external label `sterna_manual` gives the address of a copy.
groups:
  - name: sterna
    rules:
      - alert: SternaNodeDown
        expr: up{job="sterna"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-node-is-down'

      - alert: SternaTargetsMissing
        # A target that service discovery has dropped has no `up`. A region that vanishes as a whole is missed for a day.
        expr: >-
          max by (sterna_cluster, region) (sterna_region_nodes) > count by (sterna_cluster, region) (up{job="sterna"})
          or (max by (sterna_cluster, region) (last_over_time(sterna_region_nodes[1d])) unless on (sterna_cluster, region) up{job="sterna"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no target for some nodes of {{ $labels.region }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#targets'

      - alert: SternaNoTargets
        expr: absent(up{job="sterna"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no target in the job sterna."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#targets'

      - alert: SternaTargetsMixed
        expr: count by (sterna_cluster, region) (count by (sterna_cluster, region, cluster_name, region_name) (sterna_node_info)) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Nodes of different clusters or regions have the same labels sterna_cluster and region."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#targets'

      - alert: SternaNodeRestarts
        expr: resets(sterna_uptime_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted at least three times in 30 minutes."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-node-is-down'

      - alert: SternaNodeNotReady
        expr: sterna_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses some or all writes."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-node-is-not-ready'

      - alert: SternaClusterSplit
        expr: max by (sterna_cluster, region) (sterna_cluster_split) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.region }} have met nodes with the data of another cluster."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/recovery.md#two-clusters-have-met'

      - alert: SternaPeerUnreachable
        # Also if only a link is broken, and replication takes a detour through another region.
        expr: count by (sterna_cluster, region, peer) (sterna_peer_up == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes of {{ $labels.region }} have no connection to {{ $labels.peer }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-node-is-down'

      - alert: SternaNoSpareReplica
        # It waits longer than a restart takes, and than the ten minutes after which a new cluster replaces a dead node by itself.
        # Leaders move, so the sum is over all nodes of a region.
        expr: sum by (sterna_cluster, region) (sterna_partitions_without_spare) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Partitions that are led in {{ $labels.region }} would stop at the next failure."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#spare-replicas'

      - alert: SternaNodeOut
        # Other nodes have its replicas, so this can wait until the morning.
        expr: max by (sterna_cluster, region) (sterna_nodes_out) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.region }} has been out for an hour."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#spare-replicas'

      - alert: SternaPartitionWithoutLeader
        # A node counts only the partitions that it stores, so one is enough. A node that is cut off from its region fires this, too.
        # Strong partitions have their own alert; earlier releases do not count them. Nor do they count the replicas that are only catching up.
        expr: >-
          max by (sterna_cluster, region) (sterna_partitions - sterna_available_partitions - sterna_unavailable_strong_partitions - sterna_catching_up_partitions
          or sterna_partitions - sterna_available_partitions - sterna_unavailable_strong_partitions
          or sterna_partitions - sterna_available_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions of {{ $labels.region }} have no leader."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-partition-has-no-leader'

      - alert: SternaStrongKeyspaceUnavailable
        # If only a region that is cut off fires this, the others go on.
        expr: max by (sterna_cluster, region) (sterna_unavailable_strong_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.region }} reach no leader of a strong keyspace."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-strong-keyspace-has-lost-its-majority'

      - alert: SternaRequestsFail
        # For HTTP, then for Redis clients. Their replies count, and not the attempts, which a node repeats.
        # Polls of the change feed do not count: those of a backup fail whenever another region is away.
        expr: >-
          sum by (sterna_cluster, region) (rate(sterna_request_seconds_count{op!~"evaluate|block|feed",outcome=~"unavailable|unknown"}[5m]))
          / sum by (sterna_cluster, region) (rate(sterna_request_seconds_count{op!~"evaluate|block|feed"}[5m])) > 0.05
          or sum by (sterna_cluster, region) (rate(sterna_redis_errors_total{kind=~"full|unavailable|unknown"}[5m]))
          / sum by (sterna_cluster, region) (rate(sterna_redis_commands_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5 % of the requests in {{ $labels.region }} fail."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#errors-of-clients'

      - alert: SternaRedisClientErrors
        expr: >-
          (sum by (sterna_cluster, region, kind) (rate(sterna_redis_errors_total{kind=~"denied|cross_slot|wrong_type|other"}[5m])) > 2)
          / ignoring (kind) group_left sum by (sterna_cluster, region) (rate(sterna_redis_commands_total[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 25 % of the Redis commands in {{ $labels.region }} get an error of the kind {{ $labels.kind }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#errors-of-clients'

      - alert: SternaRedisSlow
        expr: histogram_quantile(0.99, sum by (sterna_cluster, region, le) (rate(sterna_redis_request_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the Redis requests in {{ $labels.region }} take over a second."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#stages-of-a-write'

      - alert: SternaKeyspaceNearlyFull
        expr: >-
          max by (sterna_cluster, region, keyspace) (sterna_cache_fill_ratio) >= 0.9
          unless max by (sterna_cluster, region, keyspace) (max_over_time(sterna_cache_fill_ratio[1m])) >= 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} is 90 % full in {{ $labels.region }}. Use `sterna keyspace set {{ $labels.keyspace }}` with --max-size or --evict."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#full-keyspaces'

      - alert: SternaKeyspaceFull
        # Looks back for a minute, because deletes and expiry make room for moments.
        expr: max by (sterna_cluster, region, keyspace) (max_over_time(sterna_cache_fill_ratio[1m])) >= 1
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} is full in {{ $labels.region }}, and refuses writes. Use `sterna keyspace set {{ $labels.keyspace }}` with --max-size or --evict."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#full-keyspaces'

      - alert: SternaCacheTooSmall
        expr: >-
          sum by (sterna_cluster, region, keyspace) (rate(sterna_cache_misses_total[10m]) - rate(sterna_cache_hits_total[10m])) > 0
          and on (sterna_cluster, keyspace) rate(sterna_cache_evicted_keys_total[10m]) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} evicts keys, and most reads in {{ $labels.region }} miss. Use `sterna keyspace set {{ $labels.keyspace }}` with --max-size."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/monitoring.md#full-keyspaces'

      - alert: SternaRegionCutOff
        # The minimum, so all nodes of the region are behind.
        expr: min by (sterna_cluster, from, to) (sterna_replication_lag_seconds) > 30
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.to }} is more than 30 seconds behind {{ $labels.from }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-region-is-cut-off'

      - alert: SternaReplicationStalled
        # A node reports a partition only after 30 seconds without progress.
        expr: max by (sterna_cluster, from, to, partition, cause) (sterna_replication_stalled_seconds) > 0
        labels: {severity: critical}
        annotations:
          summary: "Replication from {{ $labels.from }} to {{ $labels.to }} makes no progress in {{ $labels.partition }}. Cause: {{ $labels.cause }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#replication-is-stalled'

      - alert: SternaReplicationLags
        expr: >-
          max by (sterna_cluster, from, to) (sterna_replication_lag_seconds) > 5
          unless min by (sterna_cluster, from, to) (sterna_replication_lag_seconds) > 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.to }} is more than 5 seconds behind {{ $labels.from }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#replication-lags'

      - alert: SternaWritesOutrunLink
        # The backlog is more than five seconds of sending, and grows. A link that sends nothing is cut, which has its own alert.
        expr: >-
          sum by (sterna_cluster, from, to) (sterna_replication_backlog_bytes)
          > 5 * (sum by (sterna_cluster, from, to) (rate(sterna_replication_sent_bytes_total[3m])) > 0)
          and sum by (sterna_cluster, from, to) (deriv(sterna_replication_backlog_bytes[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes in {{ $labels.from }} outrun the link to {{ $labels.to }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#writes-outrun-a-link'

      - alert: SternaReplicasDiffer
        expr: sum by (sterna_cluster, region, from) (increase(sterna_antientropy_repaired_records_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Records of {{ $labels.region }} differed from those of {{ $labels.from }}, and were repaired."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#replicas-differ'

      - alert: SternaNodeOverloaded
        expr: >-
          sum without (op, outcome) (rate(sterna_request_seconds_count{outcome="overloaded"}[5m]))
          + rate(sterna_connections_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests or connections."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-node-is-overloaded'

      - alert: SternaReplicaStuck
        expr: sterna_replicas_stuck > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} cannot finish catching up."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-replica-does-not-catch-up'

      - alert: SternaDiskSlow
        expr: rate(sterna_fsync_micros_total[5m]) / rate(sterna_fsyncs_total[5m]) > 100e3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A sync takes more than 100 ms on {{ $labels.instance }}."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-disk-is-slow'

      - alert: SternaDiskFillsUp
        # The default of disk_low_bytes is 1 GiB.
        expr: >-
          predict_linear(sterna_disk_free_bytes[6h], 24 * 3600) < 2^30
          and sterna_uptime_seconds > 6 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At this rate, the disk of {{ $labels.instance }} is full within a day."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#the-disk-is-nearly-full'

      - alert: SternaDiskNearlyFull
        expr: sterna_disk_free_bytes < 2 * 2^30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has less than 2 GiB of free disk space."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#the-disk-is-nearly-full'

      - alert: SternaCertificateExpires
        expr: sterna_certificate_expires_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 21 days."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-certificate-expires-or-is-refused'

      - alert: SternaPublicCertificateExpires
        expr: sterna_http_certificate_expires_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate in http.pem of {{ $labels.instance }} expires within 7 days."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-certificate-expires-or-is-refused'

      - alert: SternaCaExpires
        expr: min by (sterna_cluster) (sterna_ca_certificate_expires_seconds) - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A CA in ca.pem expires within 21 days."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#a-certificate-expires-or-is-refused'

      # Nodes report only the tokens that are in use and near their ends.
      - alert: SternaTokenExpires
        expr: min by (sterna_cluster, token) (sterna_expiring_token_seconds)
        labels: {severity: warning}
        annotations:
          summary: "Clients still use the access token {{ $labels.token }}, which expires soon or has expired."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/access.md#an-access-token-expires'

      # Even when all is well, the age reaches one interval and the time that a purge takes.
      - alert: SternaPurgeOverdue
        expr: min by (sterna_cluster) (sterna_purge_age_seconds) > 2 * max by (sterna_cluster) (sterna_purge_every_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last complete purge began {{ $value | humanizeDuration }} ago, so deleted data stays in files for longer than planned."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/privacy.md#purge-regularly'

      - alert: SternaAuditLogFails
        expr: sterna_audit_failing == 1 or increase(sterna_audit_lost_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log, or has lost lines of it."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/access.md#audit-log'

      - alert: SternaUpgradeUnfinished
        expr: max by (sterna_cluster, region) (sterna_upgrade_unfinished) == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Nodes of {{ $labels.region }} support a higher cluster version than the cluster has."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/troubleshooting.md#an-upgrade-is-not-finished'

      - alert: SternaBackupBehind
        # The best follower counts. One whose target has vanished is missed for a day.
        expr: >-
          time() - max by (sterna_cluster) (max_over_time(sterna_backup_complete_timestamp_seconds[1d]) or 0 * up{job="sterna-follow"}) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup is more than five minutes behind."
          runbook_url: '{{ or $externalLabels.sterna_manual "file:///usr/share/doc/sterna" }}/docs/backup.md#a-follower-is-behind'
