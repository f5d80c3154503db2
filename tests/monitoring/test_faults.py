"""Real faults fire the right alerts, which then resolve, and every panel has data afterwards."""

from signal import SIGCONT, SIGKILL, SIGSTOP

from harness import DEPLOY, query, total, until, wrong_panels

SETTINGS = """
    consul.address = "127.0.0.1:8500"
    limits.state = "16MiB"
    tls = { cert = "certs/NODE.pem", key = "certs/NODE.key", ca = "certs/ca.pem", clients = "off", http = "off" }
"""


def test_a_paused_node_a_lost_majority_and_full_memory(site):
    def expect(status, alert, **labels):
        until(lambda: site.notified(status=status, alertname=f"Synod{alert}", cluster="prod", **labels))

    site.start_cluster(SETTINGS)
    site.start_monitoring()

    site.signal("n3", SIGSTOP)
    expect("firing", "ProcessUnresponsive", to="ticket", target="n3")
    expect("firing", "NodeDown", to="ticket", node="3", zone="c")
    assert len(query('ALERTS{alertname="SynodNoRedundancy"}')) == 3
    site.signal("n3", SIGCONT)
    expect("resolved", "ProcessUnresponsive")
    expect("resolved", "NodeDown")
    assert site.notified(to="page") == []

    site.stop("n1", SIGKILL)
    site.stop("n2", SIGKILL)
    for group in "012":
        expect("firing", "GroupUnavailable", to="page", group=group)
    expect("firing", "BudgetBurningFast", to="page", objective="availability")
    site.start("n1")
    site.start("n2")
    for group in "012":
        expect("resolved", "GroupUnavailable", group=group)

    site.write("value", "x" * (256 << 10))
    assert any(site.kvctl(f"put fill/{number} @value", None).returncode == 8 for number in range(100))
    expect("firing", "WritesRefused", to="page", kind="memory_full")
    expect("firing", "FillingUp", to="ticket", resource="memory")
    assert "memory is full" in site.run("kvmon check", 5).stdout
    assert query('synod_client_calls_total{op="put", code="full"} > 0')
    site.kvctl("del --prefix fill/")
    expect("resolved", "WritesRefused")
    expect("resolved", "FillingUp", resource="memory")

    pages = {it["alertname"] for it in site.notified(to="page")}
    assert pages == {"SynodGroupUnavailable", "SynodBudgetBurningFast", "SynodWritesRefused"}
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
    tested_elsewhere = {"gateways", "mirrors", "tenants"}
    for name in {path.stem for path in (DEPLOY / "grafana/dashboards").iterdir()} - tested_elsewhere:
        assert wrong_panels(name) == []
    check_inhibition(site)


def check_inhibition(site):
    amtool = "amtool --alertmanager.url http://127.0.0.1:9093 alert"
    for alert, zone in ("ZoneUnreachable", "x"), ("NodeDown", "x"), ("NodeDown", "y"):
        site.run(f"{amtool} add alertname=Synod{alert} cluster=other zone={zone}")
    sent = until(lambda: site.notified(alertname="SynodNodeDown", cluster="other"))
    assert [it["zone"] for it in sent] == ["y"]
