"""A gateway fills its dashboard, and shows in the alerts when it loses its cluster or ends."""

import json
import socket
from signal import SIGKILL

from harness import DEPLOY, query, total, until, values, wrong_panels

METRICS = "127.0.0.1:7601"
JOB = {"job_name": "synod-gateway", "static_configs": [{"targets": [METRICS], "labels": {"cluster": "prod"}}]}
PROMETHEUS = {
    "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
    "rule_files": [str(DEPLOY / "prometheus/rules/gateway.yml")],
    "scrape_configs": [JOB],
}


def reply_to(command):
    with socket.create_connection(("127.0.0.1", 6379), timeout=300) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.makefile().readline().strip()


def test_a_gateway_that_loses_its_cluster_and_ends(site):
    site.start_cluster()
    site.start("kvredis", f"kvredis --metrics {METRICS}")
    site.write("prometheus.yml", json.dumps(PROMETHEUS))
    site.start_prometheus("prometheus.yml")
    until(lambda: query("kvredis_cluster_up == 1"))
    until(lambda: reply_to("SET name ann") == "+OK")
    until(lambda: reply_to("LPUSH name bob").startswith("-WRONGTYPE"))
    until(lambda: wrong_panels("gateways") == [])
    until(lambda: query("ALERTS") == [])

    site.stop("n1", SIGKILL)
    site.stop("n2", SIGKILL)
    until(lambda: values('ALERTS{cluster="prod"}', "alertname") == {"SynodGatewayCutOff"})
    site.stop("kvredis")
    until(lambda: values('ALERTS{cluster="prod"}', "alertname") == {"SynodGatewayDown"})
    assert total("127.0.0.1:9090", "prometheus_rule_evaluation_failures_total") == 0
