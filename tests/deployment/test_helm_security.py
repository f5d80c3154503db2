"""Renders the chart with values that would open a port, and with those that protect it."""

import json
import tomllib

import pytest
import yaml
from support import CHART, run

OFF = {"peers": "off", "clients": "off", "http": "off"}
REQUIRE = {"cert": "n.pem", "peers": "require", "clients": "require", "http": "require"}
SECURED = {"tls": REQUIRE, "auth": {"file": "access.toml"}}
MONITORING = [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}]


def render(**values: object) -> dict[str, dict]:
    """Returns the last object of each kind."""
    values.setdefault("networkPolicy", {"from": MONITORING})
    text = run("helm", "template", "a", CHART, "--values=-", input=json.dumps(values))
    return {it["kind"]: it for it in yaml.safe_load_all(text) if it}


def refusal(**values: object) -> str:
    values.setdefault("networkPolicy", {"from": MONITORING})
    return run("helm", "template", "a", CHART, "--values=-", input=json.dumps(values), fails=True)


@pytest.mark.parametrize(
    ("config", "advice"),
    [
        ({}, "config.tls.peers=off,config.tls.clients=off,config.tls.http=off"),
        ({"tls": None}, "config.tls.peers=off,config.tls.clients=off,config.tls.http=off"),
        ({"tls": OFF | {"http": ""}}, "config.tls.http=off"),
        (SECURED | {"tls": {"cert": "n.pem"}}, "config.tls.peers=off,config.tls.http=off"),
        ({"tls": REQUIRE}, "config.tls.clients=accept,config.tls.http=accept"),
    ],
)
def test_the_chart_names_the_modes_that_it_needs(config: dict, advice: str) -> None:
    said = refusal(config=config)
    assert f"--set {advice}." in said
    assert "can join the cluster, and read and write all data" in said
    assert "Switching a running cluster" in said


def test_an_unquoted_off_is_a_mode() -> None:
    config = yaml.safe_load("tls: { peers: off, clients: off, http: off }")
    assert tomllib.loads(render(config=config)["ConfigMap"]["data"]["pod-1.toml"])["tls"] == OFF


def test_only_the_pods_of_the_release_reach_the_peer_port() -> None:
    objects = render(config=SECURED)
    policy = objects["NetworkPolicy"]["spec"]
    own, others = policy["ingress"]
    assert own == {"from": [{"podSelector": policy["podSelector"]}]}
    for kind in ("StatefulSet", "Deployment"):
        labels = objects[kind]["spec"]["template"]["metadata"]["labels"]
        assert policy["podSelector"]["matchLabels"].items() <= labels.items()
    assert {it["port"] for it in others["ports"]} == {7101, 7301, 7401, 6379, 7601}
    assert others["from"] == MONITORING


def test_the_policy_needs_a_list_of_clients_unless_it_is_turned_off() -> None:
    for policy in (None, {"from": []}):
        assert "networkPolicy.from must list" in refusal(config=SECURED, networkPolicy=policy)
    assert "NetworkPolicy" not in render(config=SECURED, networkPolicy={"enabled": False})


def test_gateways_with_tls_need_a_flag_for_each_open_port() -> None:
    def gateway(*flags: str) -> dict:
        return {"replicas": 1, "env": {"KVREDIS_TLS_CERT": "redis.pem"}, "flags": flags}

    metrics = "--allow-public-metrics"
    assert metrics in refusal(config=SECURED, gateway=gateway())
    render(config=SECURED, gateway=gateway(metrics))
    assert "--allow-anonymous" in refusal(config={"tls": OFF}, gateway=gateway(metrics))
    render(config=SECURED, gateway=gateway(metrics, "--share-credentials"))
    render(config={"tls": OFF}, gateway=gateway(metrics, "--allow-anonymous"))
