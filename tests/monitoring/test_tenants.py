"""A tenant at its limits shows in the alerts and in its dashboard, and spends no error budget."""

from harness import query, total, until, values, wrong_panels


def test_a_full_and_throttled_tenant(site):
    site.start_cluster('consul.address = "127.0.0.1:8500"')
    site.start_monitoring()
    site.kvctl("tenant set shop --prefix shop/ --keys 5 --size 1MiB --write-rate 1")
    until(lambda: query("synod:tenant_limit"))
    for number in range(5):
        site.kvctl(f"put shop/{number} x")
    site.kvctl("put shop/5 x", code=8)
    site.kvctl("usage collect samples")

    def overwrite_and_list_alerts():
        site.kvctl("put shop/0 x")
        return values('ALERTS{cluster="prod", tenant="shop"}', "alertname")

    until(lambda: overwrite_and_list_alerts() == {"SynodTenantFillingUp", "SynodTenantThrottled"})
    until(lambda: values("synod:tenant_quota_used:ratio == 1", "resource") == {"keys"})
    until(lambda: values("synod_client_calls_total > 0", "code") >= {"quota_exceeded", "throttled"})
    until(lambda: len(query("synod_usage_collections_total == 1")) == 3)
    until(lambda: wrong_panels("tenants") == [])
    assert query('synod_client_calls_total{code=~"full|unavailable"} > 0') == []
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
