"""Three zones of network namespaces, each with a node and a monitor. The test's own namespace is their router."""

import shutil
from signal import SIGCONT, SIGSTOP

import yaml
from harness import DEPLOY, ZONES, query, total, until, values

VERDICTS = 'ALERTS{alertstate="firing", alertname=~"Synod(.*Unreachable|RouteBad|ProcessUnresponsive)"}'
OPEN_PORTS = 'tls = { peers = "off", clients = "off", http = "off" }'
NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups --bounding-set -all --no-new-privs --reset-env"


def add_machine(site, name, subnet):
    """The machine has the address 2 in its subnet, and the router 1."""
    for command in [
        f"netns add {name}",
        f"link add {name} type veth peer name eth0 netns {name}",
        f"addr add {subnet}.1/24 dev {name}",
        f"link set {name} up",
        f"-n {name} addr add {subnet}.2/24 dev eth0",
        f"-n {name} link set eth0 up",
        f"-n {name} link set lo up",
        f"-n {name} route add default via {subnet}.1",
    ]:
        site.run(f"ip {command}")


def start_zones(site):
    site.run("sysctl net.ipv4.ip_forward=1")
    kvmon = shutil.copy(shutil.which("kvmon"), "/run")
    monitors = " ".join(f"--monitor {ZONES[n]}=10.{n}.2.2:7401" for n in (1, 2, 3))
    config = yaml.safe_load((DEPLOY / "prometheus/static.yml").read_text())
    config["rule_files"] = [f"{DEPLOY}/prometheus/rules/*.yml"]
    nodes, probes = [job["static_configs"] for job in config["scrape_configs"]]
    del nodes[:], probes[:], config["alerting"]
    for n in 1, 2, 3:
        add_machine(site, f"n{n}", f"10.{n}.1")
        add_machine(site, f"m{n}", f"10.{n}.2")
        # The backlog of a paused node fills within seconds instead of minutes.
        site.run(f"ip netns exec n{n} sysctl net.core.somaxconn=32")
        if n == 1:
            site.run(f"ip netns exec m{n} sysctl 'net.ipv4.ping_group_range=65534 65534'")
        site.configure(n, OPEN_PORTS, host=lambda node: f"10.{node}.1.2")
        site.start(f"n{n}", f"ip netns exec n{n} kvserver --config n{n}.toml")
        options = f"-e 10.1.1.2:7101 --zone {ZONES[n]} --listen 0.0.0.0:7401 {monitors}"
        site.start(f"m{n}", f"ip netns exec m{n} {NOBODY} {kvmon} run {options}")
        labels = {"cluster": "prod", "zone": ZONES[n]}
        nodes.append({"targets": [f"10.{n}.1.2:730{n}"], "labels": {**labels, "node": str(n)}})
        probes.append({"targets": [f"10.{n}.2.2:7401"], "labels": labels})
    site.write("prometheus.yml", yaml.safe_dump(config))
    site.start_prometheus("prometheus.yml")


def drop(site, match):
    chain = f"chain drops {{ type filter hook prerouting priority 0; {match} drop; }}"
    site.run(f"nft 'table ip faults {{ {chain}; }}'")


def verdicts(expression=VERDICTS):
    labels = ["alertname", "from_zone", "to_zone", "target"]
    return {" ".join(it["metric"][label] for label in labels if label in it["metric"]) for it in query(expression)}


def test_each_fault_is_named_and_no_other(site):
    start_zones(site)
    until(lambda: len(query('synod_probe_hops{remote="true"} == 2')) == 12)
    assert "10.1.2.1 10.3.1.2" in site.log("m1")
    assert values('synod_probe_total{method="icmp", result="ok"} > 0', "from_zone") == {"a"}
    assert site.log("m2").count("ping_group_range") == 1
    named = set()

    def expect(*expected):
        until(lambda: verdicts() >= set(expected))
        named.update(expected)
        assert verdicts() == set(expected)

    def heal():
        site.run("nft flush ruleset")
        until(lambda: not verdicts() and len(query("synod:target_bad == 0")) == 18)
        assert verdicts(f"max_over_time({VERDICTS}[2h])") == named

    # The monitors have no other endpoint than this node.
    drop(site, "ip saddr 10.1.1.2")
    expect("SynodMachineUnreachable a n1")
    heal()
    until(lambda: query('synod:probe_loss:ratio1m{method="icmp", target="n1"} < 0.2'))

    drop(site, "ip saddr 10.3.0.0/16")
    expect("SynodZoneUnreachable c")
    heal()

    drop(site, "ip saddr 10.1.0.0/16 ip daddr { 10.2.1.2, 10.2.2.2 }")
    expect("SynodRouteBad a b", "SynodRouteBad b a")
    heal()

    assert query("synod_probe_route_changes_total > 0") == []
    site.run(
        "nft 'table ip hop { chain c { type filter hook postrouting priority 0; icmp type time-exceeded ip saddr set 10.9.9.9; }; }'"
    )
    site.signal("n2", SIGSTOP)
    expect("SynodProcessUnresponsive b n2")
    until(lambda: len(query('synod:target_bad{target="n2"} == 1')) == 3)
    until(lambda: query('synod_probe_route_changes_total{from_zone="a", target="n3"} == 1'))
    site.signal("n2", SIGCONT)
    heal()
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
