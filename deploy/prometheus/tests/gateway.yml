# Tests of gateway.yml, for `promtool test rules`.
rule_files: [../rules/gateway.yml]
evaluation_interval: 1m
tests:
  - name: SynodGatewayDown fires for a gateway only
    interval: 1m
    input_series:
      - {series: 'up{job="synod-gateway", instance="a"}', values: 0+0x20}
      - {series: 'up{job="synod", instance="b"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="SynodGatewayDown", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: SynodGatewayDown stays quiet during a restart
    interval: 1m
    input_series:
      - {series: 'up{job="synod-gateway"}', values: 1+0x14 0 1}
    alert_rule_test: [{alertname: SynodGatewayDown, eval_time: 15m, exp_alerts: []}]

  - name: SynodGatewayCutOff fires without the cluster
    interval: 1m
    input_series:
      - {series: 'kvredis_cluster_up{instance="a"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="SynodGatewayCutOff", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: SynodGatewayCutOff stays quiet during an election
    interval: 1m
    input_series:
      - {series: 'kvredis_cluster_up', values: 1+0x14 0 1}
    alert_rule_test: [{alertname: SynodGatewayCutOff, eval_time: 15m, exp_alerts: []}]

  - name: SynodGatewayErrors fires for a full store
    interval: 1m
    input_series:
      - {series: 'kvredis_errors_total{code="OOM"}', values: 0+60x20}
    promql_expr_test:
      - expr: count by (code) (ALERTS{alertname="SynodGatewayErrors", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{code="OOM"}', value: 1}]

  - name: SynodGatewayErrors stays quiet for scripts that clients must send again
    interval: 1m
    input_series:
      - {series: 'kvredis_errors_total{code="NOSCRIPT"}', values: 0+60x20}
    alert_rule_test: [{alertname: SynodGatewayErrors, eval_time: 15m, exp_alerts: []}]
