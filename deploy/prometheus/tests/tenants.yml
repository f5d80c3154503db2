# Tests of tenants.yml, for `promtool test rules`.
rule_files: [../rules/tenants.yml]
evaluation_interval: 1m
tests:
  - name: SynodTenantFillingUp fires for the sum of the groups, by cluster and resource
    interval: 1m
    input_series:
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="shop", resource="keys"}', values: 41+0x10}
      - {series: 'synod_tenant_usage{cluster="a", node="2", group="2", tenant="shop", resource="keys"}', values: 40+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="1", tenant="shop", resource="keys"}', values: 100+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="2", tenant="shop", resource="keys"}', values: 100+0x10}
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="shop", resource="bytes"}', values: 500+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="1", tenant="shop", resource="bytes"}', values: 1000+0x10}
      - {series: 'synod_tenant_usage{cluster="b", node="1", group="1", tenant="shop", resource="keys"}', values: 90+0x10}
      - {series: 'synod_tenant_limit{cluster="b", node="1", tenant="shop", resource="keys"}', values: 200+0x10}
    promql_expr_test:
      - expr: count by (cluster, tenant, resource) (ALERTS{alertname="SynodTenantFillingUp", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="a", tenant="shop", resource="keys"}', value: 1}]

  - name: SynodTenantFillingUp fires although the group is briefly without a leader
    interval: 20s
    input_series:
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="shop", resource="keys"}', values: 90+0x11 stale}
      - {series: 'synod_tenant_limit{cluster="a", node="1", tenant="shop", resource="keys"}', values: 100+0x11 stale}
      - {series: 'synod_tenant_usage{cluster="a", node="2", group="1", tenant="shop", resource="keys"}', values: _x13 90+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="2", tenant="shop", resource="keys"}', values: _x13 100+0x10}
    promql_expr_test:
      - expr: count by (cluster, tenant, resource) (ALERTS{alertname="SynodTenantFillingUp", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="a", tenant="shop", resource="keys"}', value: 1}]

  - name: SynodTenantFillingUp stays quiet if two nodes report one group
    interval: 1m
    input_series:
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="shop", resource="keys"}', values: 60+0x10}
      - {series: 'synod_tenant_usage{cluster="a", node="2", group="1", tenant="shop", resource="keys"}', values: 60+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="1", tenant="shop", resource="keys"}', values: 100+0x10}
    alert_rule_test: [{alertname: SynodTenantFillingUp, eval_time: 10m, exp_alerts: []}]

  - name: SynodTenantFillingUp stays quiet with a limit of 0, and without a limit
    interval: 1m
    input_series:
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="shop", resource="keys"}', values: 60+0x10}
      - {series: 'synod_tenant_limit{cluster="a", node="1", tenant="shop", resource="keys"}', values: 0+0x10}
      - {series: 'synod_tenant_usage{cluster="a", node="1", group="1", tenant="default", resource="keys"}', values: 60+0x10}
    alert_rule_test: [{alertname: SynodTenantFillingUp, eval_time: 10m, exp_alerts: []}]

  - name: SynodTenantThrottled fires after half an hour, unless refusals are rare
    interval: 1m
    input_series:
      - {series: 'synod_tenant_refusals_total{cluster="a", tenant="shop", code="throttled"}', values: 0+120x40}
      - {series: 'synod_tenant_calls_total{cluster="a", tenant="shop", kind="write"}', values: 0+600x40}
      - {series: 'synod_tenant_refusals_total{cluster="b", tenant="shop", code="throttled"}', values: 0+120x40}
      - {series: 'synod_tenant_calls_total{cluster="b", tenant="shop", kind="write"}', values: 0+6000x40}
    promql_expr_test:
      - expr: count by (cluster, tenant) (ALERTS{alertname="SynodTenantThrottled", alertstate="firing"})
        eval_time: 32m
        exp_samples: [{labels: '{cluster="a", tenant="shop"}', value: 1}]

  - name: SynodTenantThrottled stays quiet after a burst, and for a full tenant
    interval: 1m
    input_series:
      - {series: 'synod_tenant_refusals_total{cluster="a", tenant="shop", code="throttled"}', values: 0+600x20 12000+0x20}
      - {series: 'synod_tenant_refusals_total{cluster="a", tenant="shop", code="quota_exceeded"}', values: 0+600x40}
      - {series: 'synod_tenant_calls_total{cluster="a", tenant="shop", kind="write"}', values: 0+600x20 12000+0x20}
    alert_rule_test: [{alertname: SynodTenantThrottled, eval_time: 32m, exp_alerts: []}]

  - name: SynodUsageCollectorStopped fires for its cluster, also after all nodes have restarted
    interval: 1m
    input_series:
      - {series: 'synod_usage_collections_total{cluster="a", node="1"}', values: 0+1x20 20+0x40 stale _ 0+0x40}
      - {series: 'synod_usage_collections_total{cluster="a", node="2"}', values: 0+1x20 20+0x65 0+0x20}
      - {series: 'synod_usage_collections_total{cluster="b", node="1"}', values: 0+1x100}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="SynodUsageCollectorStopped", alertstate="firing"})
        eval_time: 92m
        exp_samples: [{labels: '{cluster="a"}', value: 1}]

  - name: SynodUsageCollectorStopped stays quiet without a collector, and after a few runs by hand
    interval: 1m
    input_series:
      - {series: 'synod_usage_collections_total{cluster="a", node="1"}', values: 0+0x100}
      - {series: 'synod_usage_collections_total{cluster="b", node="1"}', values: 0 1 2 3+0x100}
    alert_rule_test: [{alertname: SynodUsageCollectorStopped, eval_time: 92m, exp_alerts: []}]

  - name: SynodUsageCollectorStopped stays quiet if a node restarts or is missed
    interval: 1m
    input_series:
      - {series: 'synod_usage_collections_total{cluster="a", node="1"}', values: 0+1x70 stale _ 0+1x30}
      - {series: 'synod_usage_collections_total{cluster="a", node="2"}', values: 0+1x20 20+0x80}
    alert_rule_test: [{alertname: SynodUsageCollectorStopped, eval_time: 92m, exp_alerts: []}]

  - name: SynodUsageCollectorStopped stays quiet for a retired cluster
    interval: 1m
    input_series:
      - {series: 'synod_usage_collections_total{cluster="a", node="1"}', values: 0+1x20 stale}
    alert_rule_test: [{alertname: SynodUsageCollectorStopped, eval_time: 92m, exp_alerts: []}]
