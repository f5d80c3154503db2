# Tests of mirror.yml, for `promtool test rules`.
rule_files: [../rules/mirror.yml]
evaluation_interval: 1m
tests:
  - name: SynodMirrorTwoPrimaries fires if one group of the old primary still serves
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="a", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="1", pair="p", role="primary"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="a", group="2"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="2", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="2", node="1", pair="p", role="deposed"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="primary"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (pair) (ALERTS{alertname="SynodMirrorTwoPrimaries", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{pair="p"}', value: 1}]

  - name: SynodMirrorTwoPrimaries stays quiet for a follower that missed a switchover
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="a", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="2", pair="p", role="primary"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="primary"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorTwoPrimaries, eval_time: 9m, exp_alerts: []}]

  - name: SynodMirrorNoPrimary fires for an unfinished switchover
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="a", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="1", pair="p", role="primary"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="a", group="2"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="2", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="2", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (pair) (ALERTS{alertname="SynodMirrorNoPrimary", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{pair="p"}', value: 1}]

  - name: SynodMirrorNoPrimary stays quiet for a pause and a lagging follower
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="a", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="1", pair="p", role="paused"}', values: 1+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="2", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorNoPrimary, eval_time: 9m, exp_alerts: []}]

  - name: SynodMirrorNoPrimary stays quiet if only the secondary is scraped
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorNoPrimary, eval_time: 9m, exp_alerts: []}]

  - name: SynodMirrorLagging fires for one group
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="1", node="1"}', values: 0+60x40}
      - {series: 'synod:group_shards{cluster="b", group="2"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="2", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="2", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="2", node="1"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="SynodMirrorLagging", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{cluster="b"}', value: 1}]

  - name: SynodMirrorLagging stays quiet for lagging followers and a group that has left
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="a", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="1", pair="p", role="primary"}', values: 1+0x40}
      - {series: 'synod_replica_applied_end{cluster="a", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="a", group="1", node="2", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="a", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="1", node="1"}', values: 0+60x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="2", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod:group_shards{cluster="b", group="2"}', values: 0+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="2", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="2", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="2", node="1"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorLagging, eval_time: 9m, exp_alerts: []}]

  - name: SynodMirrorNoCopy fires after 30 minutes
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="SynodMirrorNoCopy", alertstate="firing"})
        eval_time: 31m
        exp_samples: [{labels: '{cluster="b"}', value: 1}]

  - name: SynodMirrorNoCopy stays quiet for a lagging follower
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_mirror_round_timestamp_seconds{cluster="b", group="1", node="1"}', values: 0+60x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="2", pair="p", role="secondary"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorNoCopy, eval_time: 35m, exp_alerts: []}]

  - name: SynodMirrorDeposed fires after ten minutes
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="deposed"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="SynodMirrorDeposed", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{cluster="b"}', value: 1}]

  - name: SynodMirrorDeposed stays quiet for a follower that missed the rejoin
    interval: 1m
    input_series:
      - {series: 'synod:group_shards{cluster="b", group="1"}', values: 8+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="1"}', values: 9+9x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="1", pair="p", role="secondary"}', values: 1+0x40}
      - {series: 'synod_replica_applied_end{cluster="b", group="1", node="2"}', values: 1+0x40}
      - {series: 'synod_mirror_role{cluster="b", group="1", node="2", pair="p", role="deposed"}', values: 1+0x40}
    alert_rule_test: [{alertname: SynodMirrorDeposed, eval_time: 20m, exp_alerts: []}]
