"""Real faults fire the right alerts, which then resolve, and every panel has data afterwards."""

import json
import time
from signal import SIGCONT, SIGKILL, SIGSTOP

from harness import DEPLOY, query, total, until

SETTINGS = """
    consul.address = "127.0.0.1:8500"
    limits.state = "16MiB"
    tls = { cert = "certs/NODE.pem", key = "certs/NODE.key", ca = "certs/ca.pem", peers = "require", clients = "off" }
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
    check_panels()
    check_inhibition(site)


def check_panels():
    # test_mirror.py checks the remaining dashboard.
    paths = [path for path in DEPLOY.glob("grafana/dashboards/*.json") if path.stem != "mirrors"]
    boards = [json.loads(path.read_text()) for path in paths]
    targets = [target for board in boards for panel in board["panels"] for target in panel["targets"]]
    assert len(boards) == 4 and len(targets) > 40

    def has_data(target, cluster):
        expression = target["expr"].replace("$cluster", cluster).replace("$__rate_interval", "1m")
        if target.get("instant"):
            return any(series["value"][1] != "NaN" for series in query(expression))
        found = query(expression, "query_range", start=time.time() - 3600, end=time.time(), step=30)
        return any(value != "NaN" for series in found for _, value in series["values"])

    assert [target["expr"] for target in targets if not has_data(target, "prod") or has_data(target, "other")] == []


def check_inhibition(site):
    amtool = "amtool --alertmanager.url http://127.0.0.1:9093 alert"
    for alert, zone in ("ZoneUnreachable", "x"), ("NodeDown", "x"), ("NodeDown", "y"):
        site.run(f"{amtool} add alertname=Synod{alert} cluster=other zone={zone}")
    sent = until(lambda: site.notified(alertname="SynodNodeDown", cluster="other"))
    assert [it["zone"] for it in sent] == ["y"]
