# Alerts from the metrics of kvredis.
groups:
  - name: synod-gateway
    rules:
      - alert: SynodGatewayDown
        expr: up{job="synod-gateway"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "kvredis at {{ $labels.instance }} doesn't answer scrapes."
          runbook: docs/reference/alerts.md#synodgatewaydown

      - alert: SynodGatewayCutOff
        expr: kvredis_cluster_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "kvredis at {{ $labels.instance }} doesn't reach all groups of its cluster."
          runbook: docs/reference/alerts.md#synodgatewaycutoff

      # The other codes are mistakes of clients, or answers that they expect.
      - alert: SynodGatewayErrors
        expr: sum by (cluster, code) (rate(kvredis_errors_total{code=~"OOM|TRYAGAIN|UNKNOWN"}[2m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Redis clients keep getting {{ $labels.code }}."
          runbook: docs/reference/alerts.md#synodgatewayerrors
