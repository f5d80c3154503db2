"""Routine work on a healthy cluster pages nobody."""

import json
import subprocess
import time

from harness import get, query, total, until, values

SETTINGS = """
    consul.address = "127.0.0.1:8500"
    spread_after = "0s"
"""


def test_a_join_a_rolling_restart_and_ten_minutes_of_load(site):
    site.start_cluster(SETTINGS)
    site.start_monitoring()
    site.start("load", "kvctl --timeout 120s bench --workload mixed --clients 2 --keys 100 --seconds 600")

    site.configure(4, SETTINGS)
    site.start("n4")
    until(lambda: query('up{job="synod", cluster="prod", node="4", zone="a"} == 1'))
    until(lambda: query('synod_probe_total{target="n4", to_zone="a", method="grpc", result="ok"} > 0'))
    site.kvctl("group join 3 2 3 4 --wait")
    until(lambda: query('synod_canary_events_total{group="3", objective="propagation", result="good"} > 0'))

    for node in 1, 2, 3, 4:
        site.start("watcher", "kvctl watch config/")
        site.kvctl("cas absent old new", code=4)
        assert site.stop(f"n{node}") == 0
        site.start(f"n{node}")
        until(lambda: get(f"127.0.0.1:730{node}/readyz"))
        until(lambda: site.run("kvmon check", None).returncode == 0)
        site.stop("watcher")

    site.kvctl("group leave 3 --wait")
    site.kvctl("node remove 4 --wait")
    until(lambda: values('up{job="synod"}', "node") == {"1", "2", "3"})
    until(lambda: values("synod_probe_total", "target") == {"n1", "n2", "n3"})

    # An agent that has lost its state learns the services again, and repeated registrations don't reset their checks.
    site.stop("consul")
    site.start("consul")

    def passing():
        return len(json.loads(get("127.0.0.1:8500/v1/health/service/synod?passing")))

    until(lambda: passing() == 3)
    for _ in range(80):
        assert passing() == 3
        time.sleep(0.5)

    assert site.processes["load"].wait(1800) == 0
    print(site.log("load"))
    assert site.notified(to="page") == []
    assert query('max_over_time(ALERTS{alertstate="firing", severity="critical"}[2h])') == []
    assert query('max_over_time(ALERTS{alertname="SynodFrequentElections"}[2h])') == []
    assert query('max_over_time(synod_leader_changes_total{cause="transfer"}[2h]) > 0')
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
    assert total("127.0.0.1:7401", "process_open_fds") < 100
    for port in 7301, 7401:
        subprocess.run(["promtool", "check", "metrics"], input=get(f"127.0.0.1:{port}/metrics"), text=True, check=True)
