"""Checks the rules, their runbook and the dashboards, without a server."""

import json
import re
import subprocess
import sys

import pytest
import yaml
from harness import DEPLOY, ROOT

PROMETHEUS = DEPLOY / "prometheus"


@pytest.mark.parametrize("name", [path.name for path in PROMETHEUS.glob("rules/*.yml")])
def test_each_alert_fires_stays_quiet_and_has_a_runbook(name):
    subprocess.run(["promtool", "test", "rules", PROMETHEUS / "tests" / name], check=True)
    tests = (PROMETHEUS / "tests" / name).read_text()
    [group] = yaml.safe_load((PROMETHEUS / "rules" / name).read_text())["groups"]
    for rule in [rule for rule in group["rules"] if "alert" in rule]:
        alert = rule["alert"]
        assert f"name: {alert} fires" in tests and f"name: {alert} stays quiet" in tests
        page, anchor = rule["annotations"]["runbook"].split("#")
        assert anchor == alert.lower() and f"### {alert}\n" in (ROOT / page).read_text()


def test_the_rules_use_only_metrics_that_exist():
    rules = "".join(path.read_text() for path in PROMETHEUS.glob("rules/*.yml"))
    reference = "".join((ROOT / "docs/reference" / page).read_text() for page in ["metrics.md", "kvmon.md", "redis.md"])
    for metric in set(re.findall(r"(?:synod|kvredis)[_:][\w:]+", rules)):
        assert f"| `{metric.removesuffix('_bucket')}` |" in reference or f"record: {metric}\n" in rules, metric


def test_the_dashboards_match_the_generator(tmp_path):
    subprocess.run([sys.executable, DEPLOY / "grafana/generate.py", tmp_path], check=True)
    subprocess.run(["diff", "-r", tmp_path, DEPLOY / "grafana/dashboards"], check=True)


def test_every_graph_has_a_legend():
    boards = [json.loads(path.read_text()) for path in DEPLOY.glob("grafana/dashboards/*.json")]
    graphs = [panel for board in boards for panel in board["panels"] if panel["type"] == "timeseries"]
    assert {graph["options"]["legend"]["showLegend"] for graph in graphs} == {True}


def test_the_static_configuration_is_valid():
    subprocess.run(["promtool", "check", "config", PROMETHEUS / "static.yml"], check=True)
