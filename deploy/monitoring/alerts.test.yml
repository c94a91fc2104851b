# promtool test rules alerts.test.yml
# Each case has a time at which its alert must be silent, and one at which it must fire.
rule_files: [alerts.yml]
tests:
  - name: a node is down, unlike a target of another job
    interval: 1m
    input_series:
      - {series: 'up{instance="n1",job="sterna",region="us"}', values: 1x4 0x9}
      - {series: 'up{job="other"}', values: 0x14}
    alert_rule_test:
      - {alertname: SternaNodeDown, eval_time: 6m}
      - alertname: SternaNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: Prometheus cannot scrape n1.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-down

  - name: an external label sets the base of the links
    interval: 1m
    external_labels: {sterna_manual: "https://wiki.example.com/sterna"}
    input_series:
      - {series: 'up{instance="n1",job="sterna",region="us"}', values: 1x4 0x9}
    alert_rule_test:
      - {alertname: SternaNodeDown, eval_time: 6m}
      - alertname: SternaNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: Prometheus cannot scrape n1.
              runbook_url: https://wiki.example.com/sterna/docs/troubleshooting.md#a-node-is-down

  - name: one restart is normal, three are not
    interval: 1m
    input_series:
      - {series: 'sterna_uptime_seconds{instance="n1",job="sterna",region="us"}', values: 900 10 70 130 10 70 10}
    alert_rule_test:
      - {alertname: SternaNodeRestarts, eval_time: 5m}
      - alertname: SternaNodeRestarts
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: n1 has restarted at least three times in 30 minutes.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-down

  - name: a node stays not ready
    interval: 1m
    input_series:
      - {series: 'sterna_ready{instance="n1",job="sterna",region="us"}', values: 0x4 1 0x15}
    alert_rule_test:
      - {alertname: SternaNodeNotReady, eval_time: 15m}
      - alertname: SternaNodeNotReady
        eval_time: 16m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: n1 refuses some or all writes.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-not-ready

  - name: partitions stay without a spare replica while their leader moves, unlike during a restart
    interval: 1m
    input_series:
      - {series: 'sterna_partitions_without_spare{instance="n1",job="sterna",region="us",keyspace="default"}', values: 4x4 0 4x7 0x9}
      - {series: 'sterna_partitions_without_spare{instance="n2",job="sterna",region="us",keyspace="default"}', values: 0x13 4x9}
    alert_rule_test:
      - {alertname: SternaNoSpareReplica, eval_time: 20m}
      - alertname: SternaNoSpareReplica
        eval_time: 21m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: Partitions that are led in us would stop at the next failure.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#spare-replicas

  - name: a node that stays out makes one alert
    interval: 1m
    input_series:
      - {series: 'sterna_nodes_out{instance="n1",job="sterna",region="us"}', values: 0 1x65}
      - {series: 'sterna_nodes_out{instance="n2",job="sterna",region="us"}', values: 0 1x65}
    alert_rule_test:
      - {alertname: SternaNodeOut, eval_time: 60m}
      - alertname: SternaNodeOut
        eval_time: 61m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: A node of us has been out for an hour.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#spare-replicas

  - name: failing polls of the change feed are no failing requests
    interval: 1m
    input_series:
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="eu",op="get",outcome="ok"}', values: 0+100x20}
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="eu",op="feed",outcome="unavailable"}', values: 0+100x20}
    alert_rule_test:
      - {alertname: SternaRequestsFail, eval_time: 20m}

  - name: two nodes that miss one peer make one alert
    interval: 1m
    input_series:
      - {series: 'sterna_peer_up{instance="n1",job="sterna",region="us",peer="eu-1"}', values: 1 0x9}
      - {series: 'sterna_peer_up{instance="n2",job="sterna",region="us",peer="eu-1"}', values: 1 0x9}
    alert_rule_test:
      - {alertname: SternaPeerUnreachable, eval_time: 5m}
      - alertname: SternaPeerUnreachable
        eval_time: 6m
        exp_alerts:
          - exp_labels: {region: us, peer: eu-1, severity: warning}
            exp_annotations:
              summary: Nodes of us have no connection to eu-1.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-down

  - name: only one node stores the partition that has no leader
    interval: 1m
    input_series:
      - {series: 'sterna_partitions{instance="n1",job="sterna",region="us"}', values: 16x9}
      - {series: 'sterna_partitions{instance="n2",job="sterna",region="us"}', values: 16x9}
      - {series: 'sterna_available_partitions{instance="n1",job="sterna",region="us"}', values: 16x9}
      - {series: 'sterna_available_partitions{instance="n2",job="sterna",region="us"}', values: 16x4 15x4}
    alert_rule_test:
      - {alertname: SternaPartitionWithoutLeader, eval_time: 5m}
      - alertname: SternaPartitionWithoutLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: Partitions of us have no leader.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-partition-has-no-leader

  - name: a strong partition without a leader is no fault of the region
    interval: 1m
    input_series:
      - {series: 'sterna_partitions{instance="n1",job="sterna",region="us"}', values: 16x9}
      - {series: 'sterna_available_partitions{instance="n1",job="sterna",region="us"}', values: 16x4 15x4}
      - {series: 'sterna_unavailable_strong_partitions{instance="n1",job="sterna",region="us"}', values: 0x4 1x4}
    alert_rule_test:
      - {alertname: SternaPartitionWithoutLeader, eval_time: 6m}
      - {alertname: SternaStrongKeyspaceUnavailable, eval_time: 5m}
      - alertname: SternaStrongKeyspaceUnavailable
        eval_time: 6m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: Nodes of us reach no leader of a strong keyspace.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-strong-keyspace-has-lost-its-majority

  - name: refused requests are no failures, unavailable ones are
    interval: 1m
    input_series:
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="us",op="put",outcome="ok"}', values: 0+100x30}
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="us",op="put",outcome="refused"}', values: 0+100x30}
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="us",op="put",outcome="unavailable"}', values: 0x15 100+100x14}
    alert_rule_test:
      - {alertname: SternaRequestsFail, eval_time: 15m}
      - alertname: SternaRequestsFail
        eval_time: 25m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: More than 5 % of the requests in us fail.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#errors-of-clients

  - name: one node is behind, then the whole region
    interval: 1m
    input_series:
      - {series: 'sterna_replication_lag_seconds{instance="n1",job="sterna",region="us",from="eu",to="us"}', values: 0+60x9}
      - {series: 'sterna_replication_lag_seconds{instance="n2",job="sterna",region="us",from="eu",to="us"}', values: 0x4 60+60x4}
    alert_rule_test:
      - {alertname: SternaRegionCutOff, eval_time: 4m}
      - alertname: SternaRegionCutOff
        eval_time: 6m
        exp_alerts:
          - exp_labels: {from: eu, to: us, severity: critical}
            exp_annotations:
              summary: us is more than 30 seconds behind eu.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-region-is-cut-off

  - name: a cut is not reported as lag too
    interval: 1m
    input_series:
      - {series: 'sterna_replication_lag_seconds{instance="n1",job="sterna",region="us",from="eu",to="us"}', values: 60x14 10x14}
    alert_rule_test:
      - {alertname: SternaReplicationLags, eval_time: 14m}
      - alertname: SternaReplicationLags
        eval_time: 25m
        exp_alerts:
          - exp_labels: {from: eu, to: us, severity: warning}
            exp_annotations:
              summary: us is more than 5 seconds behind eu.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#replication-lags

  - name: old repairs do not count, new ones do
    interval: 1m
    input_series:
      - {series: 'sterna_antientropy_repaired_records_total{instance="n1",job="sterna",region="us",from="eu"}', values: 7x9 8}
    alert_rule_test:
      - {alertname: SternaReplicasDiffer, eval_time: 9m}
      - alertname: SternaReplicasDiffer
        eval_time: 10m
        exp_alerts:
          - exp_labels: {region: us, from: eu, severity: warning}
            exp_annotations:
              summary: Records of us differed from those of eu, and were repaired.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#replicas-differ

  - name: requests are refused for long
    interval: 1m
    input_series:
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="us",op="put",outcome="overloaded"}', values: 0 5x19 10+5x19}
      - {series: 'sterna_connections_refused_total{instance="n1",job="sterna",region="us"}', values: 0x40}
    alert_rule_test:
      - {alertname: SternaNodeOverloaded, eval_time: 12m}
      - alertname: SternaNodeOverloaded
        eval_time: 35m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: n1 refuses requests or connections.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-overloaded

  - name: connections are refused for long
    interval: 1m
    input_series:
      - {series: 'sterna_request_seconds_count{instance="n1",job="sterna",region="us",op="put",outcome="overloaded"}', values: 0x20}
      - {series: 'sterna_connections_refused_total{instance="n1",job="sterna",region="us"}', values: 0+5x20}
    alert_rule_test:
      - {alertname: SternaNodeOverloaded, eval_time: 5m}
      - alertname: SternaNodeOverloaded
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: n1 refuses requests or connections.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-node-is-overloaded

  - name: syncs take 1 ms, then 200 ms
    interval: 1m
    input_series:
      - {series: 'sterna_fsyncs_total{instance="n1",job="sterna",region="us"}', values: 0+100x40}
      - {series: 'sterna_fsync_micros_total{instance="n1",job="sterna",region="us"}', values: 0+100000x19 21900000+20000000x20}
    alert_rule_test:
      - {alertname: SternaDiskSlow, eval_time: 19m}
      - alertname: SternaDiskSlow
        eval_time: 40m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: A sync takes more than 100 ms on n1.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-disk-is-slow

  - name: a disk loses 3 GB an hour; a young node has no trend yet
    interval: 5m
    input_series:
      - {series: 'sterna_disk_free_bytes{instance="n1",job="sterna",region="us"}', values: 80000000000-250000000x96}
      - {series: 'sterna_uptime_seconds{instance="n1",job="sterna",region="us"}', values: 0+300x96}
    alert_rule_test:
      - {alertname: SternaDiskFillsUp, eval_time: 6h}
      - alertname: SternaDiskFillsUp
        eval_time: 8h
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: At this rate, the disk of n1 is full within a day.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#the-disk-is-nearly-full

  - name: free space falls below 2 GiB
    interval: 1m
    input_series:
      - {series: 'sterna_disk_free_bytes{instance="n1",job="sterna",region="us"}', values: 2200000000x4 2100000000x4}
    alert_rule_test:
      - {alertname: SternaDiskNearlyFull, eval_time: 5m}
      - alertname: SternaDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: critical}
            exp_annotations:
              summary: n1 has less than 2 GiB of free disk space.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#the-disk-is-nearly-full

  - name: a certificate has 21 days and 5 minutes left
    interval: 1m
    input_series:
      - {series: 'sterna_certificate_expires_seconds{instance="n1",job="sterna",region="us"}', values: 1814700x9}
    alert_rule_test:
      - {alertname: SternaCertificateExpires, eval_time: 4m}
      - alertname: SternaCertificateExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: n1, job: sterna, region: us, severity: warning}
            exp_annotations:
              summary: The certificate of n1 expires within 21 days.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-certificate-expires-or-is-refused

  - name: two nodes report a token, until it is revoked
    interval: 1m
    input_series:
      - {series: 'sterna_expiring_token_seconds{instance="n1",token="shop"}', values: _ 9000x2 stale}
      - {series: 'sterna_expiring_token_seconds{instance="n2",token="shop"}', values: _ 9000x2 stale}
    alert_rule_test:
      - {alertname: SternaTokenExpires, eval_time: 0m}
      - alertname: SternaTokenExpires
        eval_time: 2m
        exp_alerts:
          - exp_labels: {token: shop, severity: warning}
            exp_annotations:
              summary: Clients still use the access token shop, which expires soon or has expired.
              runbook_url: file:///usr/share/doc/sterna/docs/access.md#an-access-token-expires
      - {alertname: SternaTokenExpires, eval_time: 5m}

  - name: a regular purge does not end, and a node that is cut off does not hear of the next one
    interval: 1m
    input_series:
      - {series: 'sterna_purge_every_seconds{instance="n1"}', values: 3600x60}
      - {series: 'sterna_purge_age_seconds{instance="n1"}', values: 6600+60x39 600+60x20}
      - {series: 'sterna_purge_age_seconds{instance="n2"}', values: 6600+60x60}
    alert_rule_test:
      - {alertname: SternaPurgeOverdue, eval_time: 20m}
      - alertname: SternaPurgeOverdue
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The last complete purge began 2h 20m 0s ago, so deleted data stays in files for longer than planned.
              runbook_url: file:///usr/share/doc/sterna/docs/privacy.md#purge-regularly
      - {alertname: SternaPurgeOverdue, eval_time: 45m}

  - name: the audit log loses lines between two scrapes, and later cannot be opened
    interval: 1m
    input_series:
      - {series: 'sterna_audit_failing{instance="n1"}', values: 0x19 1x2}
      - {series: 'sterna_audit_lost_lines_total{instance="n1"}', values: 0 0 3x20}
    alert_rule_test:
      - {alertname: SternaAuditLogFails, eval_time: 1m}
      - alertname: SternaAuditLogFails
        eval_time: 3m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations:
              summary: n1 cannot write its audit log, or has lost lines of it.
              runbook_url: file:///usr/share/doc/sterna/docs/access.md#audit-log
      - {alertname: SternaAuditLogFails, eval_time: 15m}
      - alertname: SternaAuditLogFails
        eval_time: 21m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations:
              summary: n1 cannot write its audit log, or has lost lines of it.
              runbook_url: file:///usr/share/doc/sterna/docs/access.md#audit-log

  - name: one node that meets another cluster is enough
    interval: 1m
    input_series:
      - {series: 'sterna_cluster_split{instance="n1",job="sterna",region="us"}', values: 0 0 1 1 0}
      - {series: 'sterna_cluster_split{instance="n2",job="sterna",region="us"}', values: 0x4}
    alert_rule_test:
      - {alertname: SternaClusterSplit, eval_time: 2m}
      - alertname: SternaClusterSplit
        eval_time: 3m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: Nodes of us have met nodes with the data of another cluster.
              runbook_url: file:///usr/share/doc/sterna/docs/recovery.md#two-clusters-have-met
      - {alertname: SternaClusterSplit, eval_time: 4m}

  - name: an upgrade may take a day
    interval: 5m
    input_series:
      - {series: 'sterna_upgrade_unfinished{instance="n1",job="sterna",region="us"}', values: 1x300}
    alert_rule_test:
      - {alertname: SternaUpgradeUnfinished, eval_time: 23h}
      - alertname: SternaUpgradeUnfinished
        eval_time: 24h
        exp_alerts:
          - exp_labels: {region: us, severity: info}
            exp_annotations:
              summary: Nodes of us support a higher cluster version than the cluster has.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#an-upgrade-is-not-finished

  - name: a healthy cluster does not hide the cut of another
    interval: 1m
    input_series:
      - {series: 'sterna_replication_lag_seconds{sterna_cluster="a",from="eu",to="us"}', values: 0x9}
      - {series: 'sterna_replication_lag_seconds{sterna_cluster="b",from="eu",to="us"}', values: 0x4 60x4}
    alert_rule_test:
      - {alertname: SternaRegionCutOff, eval_time: 4m}
      - alertname: SternaRegionCutOff
        eval_time: 6m
        exp_alerts:
          - exp_labels: {sterna_cluster: b, from: eu, to: us, severity: critical}
            exp_annotations:
              summary: us is more than 30 seconds behind eu.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-region-is-cut-off

  - name: one target vanishes, then the other
    interval: 1m
    input_series:
      - {series: 'up{instance="n1",job="sterna",region="us"}', values: 1x9 stale}
      - {series: 'up{instance="n2",job="sterna",region="us"}', values: 1x4 stale}
      - {series: 'sterna_region_nodes{instance="n1",region="us"}', values: 2x9 stale}
    alert_rule_test:
      - {alertname: SternaTargetsMissing, eval_time: 6m}
      - alertname: SternaTargetsMissing
        eval_time: 7m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: Prometheus has no target for some nodes of us.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#targets
      - {alertname: SternaTargetsMissing, eval_time: 1500m}
      - alertname: SternaTargetsMissing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: Prometheus has no target for some nodes of us.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#targets
      - {alertname: SternaNoTargets, eval_time: 11m}
      - alertname: SternaNoTargets
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: sterna, severity: critical}
            exp_annotations:
              summary: Prometheus has no target in the job sterna.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#targets

  - name: a second cluster is scraped without its label
    interval: 1m
    input_series:
      - {series: 'sterna_node_info{region="us",cluster_name="a",region_name="us",node_name="n1"}', values: 1x9}
      - {series: 'sterna_node_info{region="us",cluster_name="a",region_name="us",node_name="n2"}', values: 1x9}
      - {series: 'sterna_node_info{region="us",cluster_name="b",region_name="us",node_name="n1"}', values: _x5 1x4}
    alert_rule_test:
      - {alertname: SternaTargetsMixed, eval_time: 6m}
      - alertname: SternaTargetsMixed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: Nodes of different clusters or regions have the same labels sterna_cluster and region.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#targets

  - name: Redis clients are redirected, then denied, then get OOM
    interval: 1m
    input_series:
      - {series: 'sterna_redis_commands_total{region="us",cmd="set"}', values: 0+1000x40}
      - {series: 'sterna_redis_errors_total{region="us",kind="redirected"}', values: 0+300x40}
      - {series: 'sterna_redis_errors_total{region="us",kind="denied"}', values: 0x10 300+300x29}
      - {series: 'sterna_redis_errors_total{region="us",kind="full"}', values: 0x25 300+300x14}
    alert_rule_test:
      - {alertname: SternaRedisClientErrors, eval_time: 10m}
      - alertname: SternaRedisClientErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: {region: us, kind: denied, severity: warning}
            exp_annotations:
              summary: More than 25 % of the Redis commands in us get an error of the kind denied.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#errors-of-clients
      - {alertname: SternaRequestsFail, eval_time: 25m}
      - alertname: SternaRequestsFail
        eval_time: 35m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: More than 5 % of the requests in us fail.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#errors-of-clients

  - name: Redis requests become slow
    interval: 1m
    input_series:
      - {series: 'sterna_redis_request_seconds_bucket{region="us",le="1"}', values: 0+100x15 1590+90x14}
      - {series: 'sterna_redis_request_seconds_bucket{region="us",le="2.5"}', values: 0+100x30}
      - {series: 'sterna_redis_request_seconds_bucket{region="us",le="+Inf"}', values: 0+100x30}
    alert_rule_test:
      - {alertname: SternaRedisSlow, eval_time: 15m}
      - alertname: SternaRedisSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {region: us, severity: warning}
            exp_annotations:
              summary: More than 1 % of the Redis requests in us take over a second.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#stages-of-a-write

  - name: a keyspace fills up
    interval: 1m
    input_series:
      - {series: 'sterna_cache_fill_ratio{region="us",keyspace="k"}', values: 0.89x4 0.9x4 1x4}
    alert_rule_test:
      - {alertname: SternaKeyspaceNearlyFull, eval_time: 4m}
      - alertname: SternaKeyspaceNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {region: us, keyspace: k, severity: warning}
            exp_annotations:
              summary: Keyspace k is 90 % full in us. Use `sterna keyspace set k` with --max-size or --evict.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#full-keyspaces
      - {alertname: SternaKeyspaceFull, eval_time: 9m}
      - alertname: SternaKeyspaceFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {region: us, keyspace: k, severity: critical}
            exp_annotations:
              summary: Keyspace k is full in us, and refuses writes. Use `sterna keyspace set k` with --max-size or --evict.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#full-keyspaces

  - name: misses are normal until a cache evicts
    interval: 1m
    input_series:
      - {series: 'sterna_cache_hits_total{region="us",keyspace="k"}', values: 0+10x80}
      - {series: 'sterna_cache_misses_total{region="us",keyspace="k"}', values: 0+20x80}
      - {series: 'sterna_cache_evicted_keys_total{region="us",keyspace="k"}', values: 0x40 5+5x39}
    alert_rule_test:
      - {alertname: SternaCacheTooSmall, eval_time: 40m}
      - alertname: SternaCacheTooSmall
        eval_time: 75m
        exp_alerts:
          - exp_labels: {region: us, keyspace: k, severity: info}
            exp_annotations:
              summary: Keyspace k evicts keys, and most reads in us miss. Use `sterna keyspace set k` with --max-size.
              runbook_url: file:///usr/share/doc/sterna/docs/monitoring.md#full-keyspaces

  - name: the public certificate and the CA near their ends
    interval: 1m
    input_series:
      - {series: 'sterna_http_certificate_expires_seconds{instance="n1"}', values: 605100x9}
      - {series: 'sterna_ca_certificate_expires_seconds{instance="n1"}', values: 1814700x9}
    alert_rule_test:
      - {alertname: SternaPublicCertificateExpires, eval_time: 4m}
      - alertname: SternaPublicCertificateExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations:
              summary: The certificate in http.pem of n1 expires within 7 days.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-certificate-expires-or-is-refused
      - {alertname: SternaCaExpires, eval_time: 4m}
      - alertname: SternaCaExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A CA in ca.pem expires within 21 days.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-certificate-expires-or-is-refused
  - name: one follower is stuck, and then the other vanishes
    interval: 1m
    input_series:
      - {series: 'sterna_backup_complete_timestamp_seconds{instance="a"}', values: 0x20}
      - {series: 'sterna_backup_complete_timestamp_seconds{instance="b"}', values: 0+60x10 stale}
    alert_rule_test:
      - {alertname: SternaBackupBehind, eval_time: 15m}
      - alertname: SternaBackupBehind
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The continuous backup is more than five minutes behind.
              runbook_url: file:///usr/share/doc/sterna/docs/backup.md#a-follower-is-behind

  - name: a partition is stalled, and then goes on
    interval: 1m
    input_series:
      - {series: 'sterna_replication_stalled_seconds{from="us",to="eu",partition="redis/0",cause="clock"}', values: _ 30 90 stale}
    alert_rule_test:
      - {alertname: SternaReplicationStalled, eval_time: 4m}
      - alertname: SternaReplicationStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: {from: us, to: eu, partition: redis/0, cause: clock, severity: critical}
            exp_annotations:
              summary: "Replication from us to eu makes no progress in redis/0. Cause: clock."
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#replication-is-stalled

  - name: a partition has no leader, while the replica of another is behind but available
    interval: 1m
    input_series:
      - {series: 'sterna_replicas_behind{region="us"}', values: 1x3}
      - {series: 'sterna_catching_up_partitions{region="us"}', values: 0x3}
      - {series: 'sterna_partitions{region="us"}', values: 16x3}
      - {series: 'sterna_available_partitions{region="us"}', values: 15x3}
      - {series: 'sterna_unavailable_strong_partitions{region="us"}', values: 0x3}
    alert_rule_test:
      - alertname: SternaPartitionWithoutLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {region: us, severity: critical}
            exp_annotations:
              summary: Partitions of us have no leader.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-partition-has-no-leader

  - name: a replica stays stuck, unlike one that goes on after a break
    interval: 1m
    input_series:
      - {series: 'sterna_replicas_stuck{instance="a"}', values: 0 1 1 1}
      - {series: 'sterna_replicas_stuck{instance="b"}', values: 0 1 0 1}
      - {series: 'sterna_catching_up_partitions{instance="a"}', values: 1x3}
      - {series: 'sterna_partitions{instance="a"}', values: 16x3}
      - {series: 'sterna_available_partitions{instance="a"}', values: 15x3}
      - {series: 'sterna_unavailable_strong_partitions{instance="a"}', values: 0x3}
    alert_rule_test:
      - {alertname: SternaPartitionWithoutLeader, eval_time: 3m}
      - alertname: SternaReplicaStuck
        eval_time: 3m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: A replica on a cannot finish catching up.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#a-replica-does-not-catch-up

  - name: writes outrun a link, unlike one that is cut, drains a burst, or has more in flight
    interval: 1m
    input_series:
      - {series: 'sterna_replication_backlog_bytes{from="us",to="eu",keyspace="k"}', values: 0+6000x20}
      - {series: 'sterna_replication_sent_bytes_total{from="us",to="eu",keyspace="k"}', values: 0+6000x20}
      - {series: 'sterna_replication_backlog_bytes{from="us",to="cut",keyspace="k"}', values: 0+6000x20}
      - {series: 'sterna_replication_sent_bytes_total{from="us",to="cut",keyspace="k"}', values: 0+6000x3 18000x16}
      - {series: 'sterna_replication_backlog_bytes{from="us",to="draining",keyspace="k"}', values: 0 900000-6000x19}
      - {series: 'sterna_replication_sent_bytes_total{from="us",to="draining",keyspace="k"}', values: 0+6000x20}
      - {series: 'sterna_replication_backlog_bytes{from="us",to="healthy",keyspace="k"}', values: 0+10x20}
      - {series: 'sterna_replication_sent_bytes_total{from="us",to="healthy",keyspace="k"}', values: 0+6000x20}
    alert_rule_test:
      - {alertname: SternaWritesOutrunLink, eval_time: 5m}
      - alertname: SternaWritesOutrunLink
        eval_time: 7m
        exp_alerts:
          - exp_labels: {from: us, to: eu, severity: warning}
            exp_annotations:
              summary: Writes in us outrun the link to eu.
              runbook_url: file:///usr/share/doc/sterna/docs/troubleshooting.md#writes-outrun-a-link
