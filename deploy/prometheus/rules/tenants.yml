# Alerts about the limits of tenants, and about the collector of the usage report.
groups:
  - name: synod-tenants
    rules:
      # Only leaders report. While a leader changes, two nodes may report its group, or none.
      - record: synod:tenant_usage
        expr: sum without (group) (max by (cluster, tenant, resource, group) (last_over_time(synod_tenant_usage[1m])))

      - record: synod:tenant_limit
        expr: max by (cluster, tenant, resource) (last_over_time(synod_tenant_limit[1m]))

      # A limit of 0 stops a tenant's growth on purpose.
      - record: synod:tenant_quota_used:ratio
        expr: synod:tenant_usage / (synod:tenant_limit > 0)

      - alert: SynodTenantFillingUp
        expr: synod:tenant_quota_used:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}."
          runbook: docs/reference/alerts.md#synodtenantfillingup

      - alert: SynodTenantThrottled
        expr: |
          sum by (cluster, tenant) (rate(synod_tenant_refusals_total{code="throttled"}[5m]))
          > 0.1 * sum by (cluster, tenant) (rate(synod_tenant_calls_total[5m]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The tenant {{ $labels.tenant }} keeps exceeding its rate."
          runbook: docs/reference/alerts.md#synodtenantthrottled

      # The history shows that there was a collector, since a restart resets the counter. A few runs by hand don't count.
      - alert: SynodUsageCollectorStopped
        expr: |
          max by (cluster) (increase(synod_usage_collections_total[1h])) == 0
          and max by (cluster) (increase(synod_usage_collections_total[7d])) >= 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The usage of {{ $labels.cluster }} hasn't been collected for over an hour."
          runbook: docs/reference/alerts.md#synodusagecollectorstopped
