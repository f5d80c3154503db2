# Alerts from the metrics of the nodes. Groups have different members, so majorities are judged per group.
groups:
  - name: synod-cluster
    rules:
      # A node that is cut off may still list groups and nodes that were removed.
      - record: synod:node_informed
        expr: synod_routing_version == on (cluster) group_left max by (cluster) (synod_routing_version)

      - record: synod:group_shards
        expr: max by (cluster, group) (synod_group_shards and on (cluster, node) synod:node_informed)

      - record: synod:node_registered
        expr: |
          max by (cluster, node, drained) (
            label_replace(synod_registered and on (cluster, node) synod:node_informed, "node", "$1", "member", "(.*)"))

      # If only the scrapes of the leader fail, a majority still follows it.
      - record: synod:group_has_leader
        expr: |
          max by (cluster, group) (synod_replica_leads) == 1
          or (sum by (cluster, group) (synod_replica_has_leader) > bool max by (cluster, group) (synod_group_voters) / 2)
          or 0 * synod:group_shards

      - record: synod:replica_lag
        expr: max by (cluster, group) (synod_replica_chosen_end) - on (cluster, group) group_right synod_replica_applied_end

      - record: synod:capacity_used:ratio
        expr: (synod_state_bytes - synod_state_reclaimable_bytes) / synod_state_limit_bytes
        labels: {resource: memory}

      # A node keeps disk space free for its next checkpoint.
      - record: synod:capacity_used:ratio
        expr: 1 - (synod_disk_free_bytes - 9 / 8 * sum without (group) (synod_replica_state_bytes)) / synod_disk_size_bytes
        labels: {resource: disk}

      - alert: SynodGroupUnavailable
        expr: synod:group_has_leader == 0 and synod:group_shards
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no leader."
          runbook: docs/reference/alerts.md#synodgroupunavailable

      # The range also covers targets that have vanished from discovery.
      - alert: SynodClusterInvisible
        expr: group by (cluster) (last_over_time(up{job="synod"}[1d])) unless on (cluster) up{job="synod"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster }} answers scrapes."
          runbook: docs/reference/alerts.md#synodclusterinvisible

      - alert: SynodNodeStoppedVoting
        expr: |
          synod_condition{kind="not_voting"} == 1
          and on (cluster, node) synod:node_registered
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} has stopped voting."
          runbook: docs/reference/alerts.md#synodnodestoppedvoting

      - alert: SynodReplicaDiverged
        expr: synod_replica_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The replica of group {{ $labels.group }} on node {{ $labels.node }} has diverged, and has stopped."
          runbook: docs/reference/alerts.md#synodreplicadiverged

      - alert: SynodReplicasDisagree
        expr: synod_replica_disputed == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} differs from a peer in group {{ $labels.group }}, with no majority."
          runbook: docs/reference/alerts.md#synodreplicasdisagree

      - alert: SynodWritesRefused
        expr: synod_condition{kind=~"memory_full|disk_full"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} is full or nearly full ({{ $labels.kind }})."
          runbook: docs/reference/alerts.md#synodwritesrefused

      # The target gives the alert its zone. If no replica of the shardmaster lists the nodes, all targets count.
      - alert: SynodNodeDown
        expr: |
          (max by (cluster, node, zone) (
              up{job="synod"} and on (cluster, node) synod:node_registered
              or up{job="synod"} unless on (cluster) synod:node_registered)
            or on (cluster, node) max by (cluster, node) (synod:node_registered))
          unless on (cluster, node) (up{job="synod"} == 1 or synod:node_registered{drained="true"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} doesn't answer scrapes."
          runbook: docs/reference/alerts.md#synodnodedown

      - alert: SynodNoRedundancy
        expr: |
          max by (cluster, group) (
            (synod_group_voters_current < synod_group_voters) <= floor(synod_group_voters / 2) + 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One more failure stops group {{ $labels.group }}."
          runbook: docs/reference/alerts.md#synodnoredundancy

      - alert: SynodFrequentElections
        expr: sum by (cluster, group) (increase(synod_leader_changes_total{cause="election"}[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} had four or more elections in 15 minutes."
          runbook: docs/reference/alerts.md#synodfrequentelections

      - alert: SynodReplicaBehind
        expr: synod:replica_lag > 2000 and on (cluster, node) synod:node_registered
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is {{ $value }} slots behind in group {{ $labels.group }}."
          runbook: docs/reference/alerts.md#synodreplicabehind

      - alert: SynodOverloaded
        expr: sum by (cluster, group) (rate(synod_writes_busy_total[2m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} refuses {{ $value | humanize }} writes per second as BUSY."
          runbook: docs/reference/alerts.md#synodoverloaded

      # Leaders change, and the delay comes and goes.
      - alert: SynodWritesSlowed
        expr: sum by (cluster, group) (avg_over_time(synod_writes_slowed[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The leader of group {{ $labels.group }} delays writes most of the time."
          runbook: docs/reference/alerts.md#synodwritesslowed

      - alert: SynodSlowDisk
        expr: histogram_quantile(0.99, rate(synod_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the syncs on node {{ $labels.node }} take over 100 ms."
          runbook: docs/reference/alerts.md#synodslowdisk

      - alert: SynodFillingUp
        expr: synod:capacity_used:ratio > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Less than 20 % of the {{ $labels.resource }} of node {{ $labels.node }} is available."
          runbook: docs/reference/alerts.md#synodfillingup

      - alert: SynodCheckpointsFailing
        expr: increase(synod_checkpoint_failures_total[1h]) >= 2
        labels: {severity: warning}
        annotations:
          summary: "Checkpoints fail on node {{ $labels.node }}."
          runbook: docs/reference/alerts.md#synodcheckpointsfailing

      - alert: SynodMoveStuck
        expr: max by (cluster) (synod_oldest_move_seconds and on (cluster, node) synod:node_informed) > 1800
        labels: {severity: warning}
        annotations:
          summary: "A shard has been moving for {{ $value | humanizeDuration }}."
          runbook: docs/reference/alerts.md#synodmovestuck

      - alert: SynodTransactionStuck
        expr: max by (cluster, group) (synod_oldest_txn_seconds) > 60
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "A transaction in group {{ $labels.group }} has been open for {{ $value | humanizeDuration }}."
          runbook: docs/reference/alerts.md#synodtransactionstuck

      # Issuers renew short-lived certificates when a third of their lifetime is left.
      - alert: SynodCertificateExpiring
        expr: |
          synod_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless synod_certificate_expiry_timestamp_seconds - time() >= synod_certificate_lifetime_seconds / 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} of node {{ $labels.node }} expires soon, or has expired."
          runbook: docs/reference/alerts.md#synodcertificateexpiring

      # A node without an access file counts as one with an empty fingerprint.
      - alert: SynodAccessFilesDiffer
        expr: |
          count by (cluster) (count by (cluster, fingerprint) (
            synod_access_file_info or on (cluster, node) synod_build_info)) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.cluster }} have different access files."
          runbook: docs/reference/alerts.md#synodaccessfilesdiffer

      - alert: SynodReloadFailed
        expr: synod_security_reload_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} can't load its new certificates or users."
          runbook: docs/reference/alerts.md#synodreloadfailed

      # A monitor may vanish from discovery. Only its zone is remembered, because a new pod has another address.
      - alert: SynodMonitorDown
        expr: |
          up{job="synod-monitor"} == 0
          or group by (cluster, zone) (last_over_time(up{job="synod-monitor"}[1d]))
            unless on (cluster, zone) up{job="synod-monitor"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "kvmon {{ with $labels.instance }}at {{ . }}{{ else }}in zone {{ $labels.zone }}{{ end }} doesn't answer scrapes."
          runbook: docs/reference/alerts.md#synodmonitordown

      # SynodClusterInvisible knows only the clusters of the last day.
      - alert: SynodNoTargets
        expr: absent_over_time(up{job="synod"}[1d])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus finds no node to scrape."
          runbook: docs/reference/alerts.md#synodnotargets
