# Tests of cluster.yml, for `promtool test rules`.
rule_files: [../rules/cluster.yml]
evaluation_interval: 1m
tests:
  - name: SynodGroupUnavailable fires without a leader, whatever another cluster has
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_group_shards{node="1", group="2"}', values: 9+0x20}
      - {series: 'synod_group_voters{node="1", group="2"}', values: 3+0x20}
      - {series: 'synod_replica_has_leader{node="1", group="2"}', values: 0+0x20}
      - {series: 'synod_replica_leads{cluster="other", group="2"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="SynodGroupUnavailable", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{group="2"}', value: 1}]

  - name: SynodGroupUnavailable fires if no replica of the group is left
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_group_shards{node="1", group="2"}', values: 9+0x20}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="SynodGroupUnavailable", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{group="2"}', value: 1}]

  - name: SynodGroupUnavailable stays quiet if only the leader isn't scraped
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_group_shards{node="1", group="2"}', values: 9+0x20}
      - {series: 'synod_group_voters{node="1", group="2"}', values: 3+0x20}
      - {series: 'synod_replica_has_leader{node="1", group="2"}', values: 1+0x20}
      - {series: 'synod_replica_has_leader{node="2", group="2"}', values: 1+0x20}
    alert_rule_test: [{alertname: SynodGroupUnavailable, eval_time: 15m, exp_alerts: []}]

  - name: SynodGroupUnavailable stays quiet for a removed group that an outdated node lists
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_group_shards{node="1", group="2"}', values: 9+0x20}
      - {series: 'synod_group_voters{node="1", group="2"}', values: 3+0x20}
      - {series: 'synod_replica_has_leader{node="1", group="2"}', values: 0+0x20}
      - {series: 'synod_routing_version{node="2"}', values: 8+0x20}
    alert_rule_test: [{alertname: SynodGroupUnavailable, eval_time: 15m, exp_alerts: []}]

  - name: SynodClusterInvisible fires if the targets vanish
    interval: 1m
    input_series:
      - {series: 'up{job="synod", cluster="a"}', values: 1 1 stale}
      - {series: 'up{job="synod", cluster="b"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="SynodClusterInvisible", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{cluster="a"}', value: 1}]

  - name: SynodClusterInvisible stays quiet while one node answers
    interval: 1m
    input_series:
      - {series: 'up{job="synod", node="1"}', values: 0+0x20}
      - {series: 'up{job="synod", node="2"}', values: 1+0x20}
    alert_rule_test: [{alertname: SynodClusterInvisible, eval_time: 15m, exp_alerts: []}]

  - name: SynodNodeStoppedVoting fires for a member
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
      - {series: 'synod_condition{node="2", kind="not_voting"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="SynodNodeStoppedVoting", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2"}', value: 1}]

  - name: SynodNodeStoppedVoting stays quiet for a removed node
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
      - {series: 'synod_condition{node="3", kind="not_voting"}', values: 1+0x20}
    alert_rule_test: [{alertname: SynodNodeStoppedVoting, eval_time: 15m, exp_alerts: []}]

  - name: SynodReplicaDiverged fires with the node and the group
    interval: 1m
    input_series:
      - {series: 'synod_replica_diverged{node="2", group="1"}', values: 1+0x20}
      - {series: 'synod_replica_diverged{node="2", group="2"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (node, group) (ALERTS{alertname="SynodReplicaDiverged", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2", group="1"}', value: 1}]

  - name: SynodReplicaDiverged stays quiet after the repair
    interval: 1m
    input_series:
      - {series: 'synod_replica_diverged{node="2", group="1"}', values: 1+0x9 0+0x10}
    alert_rule_test: [{alertname: SynodReplicaDiverged, eval_time: 15m, exp_alerts: []}]

  - name: SynodReplicasDisagree fires with the node and the group
    interval: 1m
    input_series:
      - {series: 'synod_replica_disputed{node="2", group="1"}', values: 1+0x20}
      - {series: 'synod_replica_disputed{node="2", group="2"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (node, group) (ALERTS{alertname="SynodReplicasDisagree", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2", group="1"}', value: 1}]

  - name: SynodReplicasDisagree stays quiet after the repair
    interval: 1m
    input_series:
      - {series: 'synod_replica_disputed{node="2", group="1"}', values: 1+0x9 0+0x10}
    alert_rule_test: [{alertname: SynodReplicasDisagree, eval_time: 15m, exp_alerts: []}]

  - name: SynodWritesRefused fires for a full disk
    interval: 1m
    input_series:
      - {series: 'synod_condition{kind="disk_full"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodWritesRefused", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodWritesRefused stays quiet in the first minute
    interval: 1m
    input_series:
      - {series: 'synod_condition{kind="disk_full"}', values: 0+0x14 1}
    alert_rule_test: [{alertname: SynodWritesRefused, eval_time: 15m, exp_alerts: []}]

  - name: SynodNodeDown fires with the zone of the node
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
      - {series: 'up{job="synod", node="2", zone="b"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (node, zone) (ALERTS{alertname="SynodNodeDown", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2", zone="b"}', value: 1}]

  - name: SynodNodeDown fires for a node without a target
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="SynodNodeDown", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2"}', value: 1}]

  - name: SynodNodeDown fires if the whole shardmaster is down
    interval: 1m
    input_series:
      - {series: 'up{job="synod", node="2"}', values: 0+0x20}
      - {series: 'up{job="synod", node="4"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="SynodNodeDown", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2"}', value: 1}]

  - name: SynodNodeDown stays quiet for drained and removed nodes
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="true"}', values: 1+0x20}
      - {series: 'up{job="synod", node="2"}', values: 0+0x20}
      - {series: 'up{job="synod", node="3"}', values: 0+0x20}
    alert_rule_test: [{alertname: SynodNodeDown, eval_time: 15m, exp_alerts: []}]

  - name: SynodNoRedundancy fires with three of five voters
    interval: 1m
    input_series:
      - {series: 'synod_group_voters{group="1"}', values: 5+0x20}
      - {series: 'synod_group_voters_current{group="1"}', values: 3+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodNoRedundancy", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodNoRedundancy stays quiet with four of five
    interval: 1m
    input_series:
      - {series: 'synod_group_voters{group="1"}', values: 5+0x20}
      - {series: 'synod_group_voters_current{group="1"}', values: 4+0x20}
    alert_rule_test: [{alertname: SynodNoRedundancy, eval_time: 15m, exp_alerts: []}]

  - name: SynodNoRedundancy stays quiet for a single node
    interval: 1m
    input_series:
      - {series: 'synod_group_voters', values: 1+0x20}
      - {series: 'synod_group_voters_current', values: 1+0x20}
    alert_rule_test: [{alertname: SynodNoRedundancy, eval_time: 15m, exp_alerts: []}]

  - name: SynodFrequentElections fires for the sum of all nodes
    interval: 1m
    input_series:
      - {series: 'synod_leader_changes_total{node="1", cause="election"}', values: 0+0x5 2+0x10}
      - {series: 'synod_leader_changes_total{node="2", cause="election"}', values: 0+0x5 2+0x10}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodFrequentElections", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodFrequentElections stays quiet during a rolling restart of many nodes
    interval: 1m
    input_series:
      - {series: 'synod_leader_changes_total{cause="transfer"}', values: 0+1x20}
      - {series: 'synod_leader_changes_total{cause="election"}', values: 9+0x5 0 1+0x10}
    alert_rule_test: [{alertname: SynodFrequentElections, eval_time: 15m, exp_alerts: []}]

  - name: SynodReplicaBehind fires at 2,001 slots
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
      - {series: 'synod_replica_chosen_end{node="1"}', values: 9000+0x20}
      - {series: 'synod_replica_applied_end{node="2"}', values: 6999+0x20}
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="SynodReplicaBehind", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{node="2"}', value: 1}]

  - name: SynodReplicaBehind stays quiet at 2,000
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="false"}', values: 1+0x20}
      - {series: 'synod_replica_chosen_end{node="1"}', values: 9000+0x20}
      - {series: 'synod_replica_applied_end{node="2"}', values: 7000+0x20}
    alert_rule_test: [{alertname: SynodReplicaBehind, eval_time: 15m, exp_alerts: []}]

  - name: SynodOverloaded fires while a group refuses writes
    interval: 1m
    input_series:
      - {series: 'synod_writes_busy_total{node="1", group="2"}', values: 0+600x20}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="SynodOverloaded", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{group="2"}', value: 1}]

  - name: SynodOverloaded stays quiet after a burst
    interval: 1m
    input_series:
      - {series: 'synod_writes_busy_total{node="1", group="2"}', values: 0+0x13 90000+0x6}
    alert_rule_test: [{alertname: SynodOverloaded, eval_time: 15m, exp_alerts: []}]

  - name: SynodWritesSlowed fires although the leader changes
    interval: 1m
    input_series:
      - {series: 'synod_writes_slowed{node="1", group="2"}', values: 1+0x7 0+0x12}
      - {series: 'synod_writes_slowed{node="2", group="2"}', values: 0+0x7 1+0x12}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="SynodWritesSlowed", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{group="2"}', value: 1}]

  - name: SynodWritesSlowed stays quiet during a short catch-up
    interval: 1m
    input_series:
      - {series: 'synod_writes_slowed{node="1", group="2"}', values: 0+0x9 1+0x10}
    alert_rule_test: [{alertname: SynodWritesSlowed, eval_time: 15m, exp_alerts: []}]

  - name: SynodSlowDisk fires if 2 % are slow
    interval: 1m
    input_series:
      - {series: 'synod_sync_seconds_bucket{le="1"}', values: 0+1000x20}
      - {series: 'synod_sync_seconds_bucket{le="+Inf"}', values: 0+1000x20}
      - {series: 'synod_sync_seconds_bucket{le="0.1"}', values: 0+980x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodSlowDisk", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodSlowDisk stays quiet if 0.5 % are
    interval: 1m
    input_series:
      - {series: 'synod_sync_seconds_bucket{le="1"}', values: 0+1000x20}
      - {series: 'synod_sync_seconds_bucket{le="+Inf"}', values: 0+1000x20}
      - {series: 'synod_sync_seconds_bucket{le="0.1"}', values: 0+995x20}
    alert_rule_test: [{alertname: SynodSlowDisk, eval_time: 15m, exp_alerts: []}]

  - name: SynodFillingUp fires for data
    interval: 1m
    input_series:
      - {series: 'synod_state_bytes', values: 85+0x20}
      - {series: 'synod_state_limit_bytes', values: 100+0x20}
      - {series: 'synod_state_reclaimable_bytes', values: 0+0x20}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="SynodFillingUp", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{resource="memory"}', value: 1}]

  - name: SynodFillingUp stays quiet for changes that are kept for watches
    interval: 1m
    input_series:
      - {series: 'synod_state_bytes', values: 85+0x20}
      - {series: 'synod_state_limit_bytes', values: 100+0x20}
      - {series: 'synod_state_reclaimable_bytes', values: 20+0x20}
    alert_rule_test: [{alertname: SynodFillingUp, eval_time: 15m, exp_alerts: []}]

  - name: SynodFillingUp fires for a disk that is half free, but needed for a checkpoint
    interval: 1m
    input_series:
      - {series: 'synod_disk_free_bytes', values: 50+0x20}
      - {series: 'synod_replica_state_bytes{group="1"}', values: 30+0x20}
      - {series: 'synod_disk_size_bytes', values: 100+0x20}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="SynodFillingUp", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{resource="disk"}', value: 1}]

  - name: SynodCheckpointsFailing fires after two failures
    interval: 1m
    input_series:
      - {series: 'synod_checkpoint_failures_total', values: 0 0 1 2+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodCheckpointsFailing", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodCheckpointsFailing stays quiet after one
    interval: 1m
    input_series:
      - {series: 'synod_checkpoint_failures_total', values: 0 0 1+0x20}
    alert_rule_test: [{alertname: SynodCheckpointsFailing, eval_time: 15m, exp_alerts: []}]

  - name: SynodMoveStuck fires after half an hour
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_oldest_move_seconds{node="1"}', values: 1801+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodMoveStuck", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodMoveStuck stays quiet before
    interval: 1m
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_oldest_move_seconds{node="1"}', values: 1799+0x20}
    alert_rule_test: [{alertname: SynodMoveStuck, eval_time: 15m, exp_alerts: []}]

  - name: SynodTransactionStuck fires after a minute
    interval: 1m
    input_series:
      - {series: 'synod_oldest_txn_seconds', values: 61+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodTransactionStuck", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodTransactionStuck stays quiet before
    interval: 1m
    input_series:
      - {series: 'synod_oldest_txn_seconds', values: 59+0x20}
    alert_rule_test: [{alertname: SynodTransactionStuck, eval_time: 15m, exp_alerts: []}]

  - name: SynodCertificateExpiring fires with 13 days left
    interval: 1m
    input_series:
      - {series: 'synod_certificate_expiry_timestamp_seconds', values: 1123200+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodCertificateExpiring", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodCertificateExpiring stays quiet with 15
    interval: 1m
    input_series:
      - {series: 'synod_certificate_expiry_timestamp_seconds', values: 1296000+0x20}
    alert_rule_test: [{alertname: SynodCertificateExpiring, eval_time: 15m, exp_alerts: []}]

  - name: SynodCertificateExpiring fires only in the last quarter of a short lifetime
    interval: 1m
    input_series:
      - {series: 'synod_certificate_expiry_timestamp_seconds{file="tls.cert"}', values: 3600+0x70}
      - {series: 'synod_certificate_lifetime_seconds{file="tls.cert"}', values: 3600+0x70}
      - {series: 'synod_certificate_expiry_timestamp_seconds{file="tls.ca"}', values: 1296000+0x70}
      - {series: 'synod_certificate_lifetime_seconds{file="tls.ca"}', values: 31536000+0x70}
    alert_rule_test: [{alertname: SynodCertificateExpiring, eval_time: 41m, exp_alerts: []}]
    promql_expr_test:
      - expr: count by (file) (ALERTS{alertname="SynodCertificateExpiring", alertstate="firing"})
        eval_time: 47m
        exp_samples: [{labels: '{file="tls.cert"}', value: 1}]
      - expr: count by (file) (ALERTS{alertname="SynodCertificateExpiring", alertstate="firing"})
        eval_time: 65m
        exp_samples: [{labels: '{file="tls.cert"}', value: 1}]

  - name: SynodAccessFilesDiffer fires if one node has none
    interval: 1m
    input_series:
      - {series: 'synod_access_file_info{node="1", fingerprint="a"}', values: 1+0x20}
      - {series: 'synod_build_info{node="2"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodAccessFilesDiffer", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodAccessFilesDiffer stays quiet if all have the same
    interval: 1m
    input_series:
      - {series: 'synod_access_file_info{node="1", fingerprint="a"}', values: 1+0x20}
      - {series: 'synod_access_file_info{node="2", fingerprint="a"}', values: 1+0x20}
      - {series: 'synod_build_info{node="2"}', values: 1+0x20}
    alert_rule_test: [{alertname: SynodAccessFilesDiffer, eval_time: 15m, exp_alerts: []}]

  - name: SynodReloadFailed fires after ten minutes
    interval: 1m
    input_series:
      - {series: 'synod_security_reload_failed', values: 1+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodReloadFailed", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodReloadFailed stays quiet before
    interval: 1m
    input_series:
      - {series: 'synod_security_reload_failed', values: 0+0x10 1+0x10}
    alert_rule_test: [{alertname: SynodReloadFailed, eval_time: 15m, exp_alerts: []}]

  - name: SynodMonitorDown fires after ten minutes
    interval: 1m
    input_series:
      - {series: 'up{job="synod-monitor"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodMonitorDown", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodMonitorDown stays quiet before
    interval: 1m
    input_series:
      - {series: 'up{job="synod-monitor"}', values: 1+0x10 0+0x10}
    alert_rule_test: [{alertname: SynodMonitorDown, eval_time: 15m, exp_alerts: []}]

  - name: SynodMonitorDown fires for a monitor that has vanished, but not for one that has moved
    interval: 1m
    input_series:
      - {series: 'up{job="synod-monitor", cluster="c", zone="a", instance="gone"}', values: 1x10 stale}
      - {series: 'up{job="synod-monitor", cluster="c", zone="b", instance="old"}', values: 1x10 stale}
      - {series: 'up{job="synod-monitor", cluster="c", zone="b", instance="new"}', values: _x12 1x40}
    alert_rule_test:
      - alertname: SynodMonitorDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {cluster: c, zone: a, severity: warning}
            exp_annotations:
              summary: "kvmon in zone a doesn't answer scrapes."
              runbook: docs/reference/alerts.md#synodmonitordown

  - name: SynodNoTargets fires if discovery has never found a node
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodNoTargets", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodNoTargets stays quiet if a node is down
    interval: 1m
    input_series:
      - {series: 'up{job="synod"}', values: 0+0x20}
    alert_rule_test: [{alertname: SynodNoTargets, eval_time: 15m, exp_alerts: []}]
