# Tests of network.yml, for `promtool test rules`.
rule_files: [../rules/cluster.yml, ../rules/network.yml]
evaluation_interval: 1m
tests:
  - name: SynodZoneUnreachable fires alone, even if the monitor in that zone is still scraped
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="unreachable"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
      - {series: 'synod_probe_total{from_zone="c", to_zone="a", target="n1", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="a", target="n1", remote="true", method="tcp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="a", target="n1", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (alertname, zone) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SynodZoneUnreachable", zone="c"}', value: 1}]

  - name: SynodZoneUnreachable stays quiet for a dead node whose zone is unknown
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="", target="n3", remote="false", method="tcp", result="timeout"}', values: 0+15x20}
    alert_rule_test: [{alertname: SynodZoneUnreachable, eval_time: 4m, exp_alerts: []}]

  - name: SynodZoneUnreachable stays quiet if its only node is drained
    interval: 15s
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="true"}', values: 1+0x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="b", target="n2", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
    alert_rule_test: [{alertname: SynodZoneUnreachable, eval_time: 4m, exp_alerts: []}]

  - name: SynodMachineUnreachable fires alone if another machine in the zone answers
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="grpc", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n4", remote="true", method="tcp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n4", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (alertname, target) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SynodMachineUnreachable", target="n3"}', value: 1}]

  - name: SynodMachineUnreachable stays quiet if connections are refused
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="c", to_zone="c", target="n3", remote="false", method="tcp", result="refused"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="c", to_zone="c", target="n3", remote="false", method="tcp", result="timeout"}', values: 0+0x20}
    alert_rule_test: [{alertname: SynodMachineUnreachable, eval_time: 4m, exp_alerts: []}]

  - name: SynodRouteBad fires alone if a firewall drops only TCP
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="icmp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="icmp", result="timeout"}', values: 0+0x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (alertname, from_zone, to_zone) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SynodRouteBad", from_zone="a", to_zone="c"}', value: 1}]

  - name: SynodRouteBad stays quiet if only ICMP is filtered
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="icmp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="ok"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="b", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
    alert_rule_test: [{alertname: SynodRouteBad, eval_time: 4m, exp_alerts: []}]

  - name: SynodProcessUnresponsive fires alone when the backlog of a paused process is full
    interval: 15s
    input_series:
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="tcp", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="grpc", result="timeout"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="udp", result="refused"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="c", target="n3", remote="true", method="udp", result="timeout"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (alertname, target) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SynodProcessUnresponsive", target="n3"}', value: 1}]

  - name: SynodProcessUnresponsive stays quiet for a drained node
    interval: 15s
    input_series:
      - {series: 'synod_routing_version{node="1"}', values: 7+0x20}
      - {series: 'synod_registered{node="1", member="2", drained="true"}', values: 1+0x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="b", target="n2", remote="true", method="tcp", result="refused"}', values: 0+15x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="b", target="n2", remote="true", method="tcp", result="timeout"}', values: 0+0x20}
      - {series: 'synod_probe_total{from_zone="a", to_zone="b", target="n2", remote="true", method="grpc", result="error"}', values: 0+15x20}
    alert_rule_test: [{alertname: SynodProcessUnresponsive, eval_time: 4m, exp_alerts: []}]

  - name: SynodRouteSlow fires from 4 ms to 12 ms
    interval: 2m
    input_series:
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="0.008"}', values: 0+120x100 12000+0x640}
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="0.016"}', values: 0+120x740}
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="+Inf"}', values: 0+120x740}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodRouteSlow", alertstate="firing"})
        eval_time: 24h30m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodRouteSlow stays quiet from 0.5 ms to 1.5 ms
    interval: 2m
    input_series:
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="0.001"}', values: 0+120x100 12000+0x640}
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="0.002"}', values: 0+120x740}
      - {series: 'synod_probe_seconds_bucket{method="tcp", le="+Inf"}', values: 0+120x740}
    alert_rule_test: [{alertname: SynodRouteSlow, eval_time: 24h30m, exp_alerts: []}]
