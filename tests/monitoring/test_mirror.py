"""Monitors two mirrored clusters through a stopped kvmirror and a failover."""

import json

from harness import DEPLOY, get, query, total, until, values

PORTS = {"east": 7100, "west": 6100}
EAST_MONITOR, WEST_MONITOR = "127.0.0.1:7401", "127.0.0.1:6401"
MIRROR = """
    metrics = "127.0.0.1:7501"
    timeout = "120s"
    source.endpoints = ["127.0.0.1:7101"]
    target.endpoints = ["127.0.0.1:6101"]
    consul = { address = "127.0.0.1:8500", cluster_name = "east" }
"""


def start_clusters(site):
    site.start_consul()
    until(lambda: json.loads(get("127.0.0.1:8500/v1/status/leader")))
    for name, base in PORTS.items():
        site.start(name, f"kvctl demo --no-shell --shards 16 --data-dir {name} --base-port {base}")
        site.kvctl(f"-e 127.0.0.1:{base + 1} health --wait 300s")
        for node in 1, 2, 3:
            meta = f"-meta cluster={name} -meta node={node}"
            site.run(f"consul services register -name synod -id {name}{node} -port {base + 200 + node} {meta}")


def await_rounds(monitor, metric, **labels):
    until(lambda: get(f"{monitor}/readyz"))
    before = total(monitor, metric, **labels)
    until(lambda: total(monitor, metric, **labels) >= before + 6)


def healthy_report(site, endpoint):
    done = site.run(f"kvmon -e {endpoint} check", None)
    return done.returncode == 0 and done.stdout


def test_a_mirror_is_discovered_and_alerts_when_it_stops(site):
    start_clusters(site)
    site.write("mirror.toml", MIRROR)
    site.start("kvmirror", "kvmirror run mirror.toml")
    site.start_prometheus(DEPLOY / "prometheus/consul.yml")
    until(lambda: query('up{job="synod-mirror", cluster="east"} == 1'))
    until(lambda: len(query('synod_mirror_round_timestamp_seconds{cluster="west"}')) == 6)

    site.start("east-monitor", f"kvmon run -e 127.0.0.1:7101 --listen {EAST_MONITOR}")
    site.start("west-monitor", f"kvmon run -e 127.0.0.1:6101 --listen {WEST_MONITOR}")
    await_rounds(EAST_MONITOR, "synod_canary_events_total", result="good")
    await_rounds(WEST_MONITOR, "synod_canary_skipped_rounds_total")
    assert "not the primary" in until(lambda: healthy_report(site, "127.0.0.1:6101"))
    assert "10 of 10" in until(lambda: healthy_report(site, "127.0.0.1:7101"))

    for panel in json.loads((DEPLOY / "grafana/dashboards/mirrors.json").read_text())["panels"]:
        expression = panel["targets"][0]["expr"].replace("$__rate_interval", "5m")
        until(lambda: any(series["value"][1] != "NaN" for series in query(expression)))
    until(lambda: query('count by (pair) (synod:mirror_primary:ratio{pair!=""}) == 2'))

    site.stop("kvmirror")
    firing = 'ALERTS{alertname=~"SynodMirror.*", alertstate="firing"}'
    until(lambda: values(firing, "alertname") == {"SynodMirrorLagging"} and values(firing, "cluster") == {"west"})
    assert [total(WEST_MONITOR, "synod_canary_events_total", group=group) for group in (1, 2)] == [0, 0]
    assert query('synod_client_calls_total{cluster="west", op!="other", code="unavailable"} > 0') == []

    # The failover ends the client of the eastern canary. Only a new one can find that its cluster is deposed.
    site.run("kvmirror failover mirror.toml --to target --accept-loss")
    await_rounds(WEST_MONITOR, "synod_canary_events_total", result="good")
    await_rounds(EAST_MONITOR, "synod_canary_skipped_rounds_total")
    until(lambda: site.log("east-monitor").count("the canary is connected") >= 2)
    until(lambda: query('ALERTS{alertname="SynodMirrorDeposed", cluster="east"}'))
    until(lambda: not query('ALERTS{alertname="SynodMirrorLagging"}'))
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
