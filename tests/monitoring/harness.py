"""Runs nodes, monitors, Consul, Prometheus and Alertmanager. monitoring.sh provides a private network."""

import json
import os
import shlex
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from signal import SIGKILL, SIGTERM

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
ZONES = dict(zip([1, 2, 3, 4], "abca"))


def until(condition, seconds=900):
    """Waits until the condition is true, and returns its value."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if last := condition():
                return last
        except OSError as error:
            last = error
        assert time.monotonic() < deadline, last
        time.sleep(0.5)


def get(url):
    with urllib.request.urlopen(f"http://{url}", timeout=60) as response:
        return response.read().decode()


def total(address, name, **labels):
    """Adds up the series of a metrics page that have these labels."""
    lines = [line for line in get(f"{address}/metrics").splitlines() if line.startswith((name + "{", name + " "))]
    return sum(float(line.split()[-1]) for line in lines if all(f'{k}="{v}"' in line for k, v in labels.items()))


def query(expression, path="query", **options):
    parameters = urllib.parse.urlencode({"query": expression, **options})
    return json.loads(get(f"127.0.0.1:9090/api/v1/{path}?{parameters}"))["data"]["result"]


def values(expression, label):
    return {series["metric"].get(label) for series in query(expression)}


def wrong_panels(dashboard):
    """Returns the queries that have no data for the cluster, or have some for another one."""
    board = json.loads((DEPLOY / f"grafana/dashboards/{dashboard}.json").read_text())
    targets = [target for panel in board["panels"] for target in panel["targets"]]
    assert targets

    def has_data(target, cluster):
        expression = target["expr"].replace("$cluster", cluster).replace("$__rate_interval", "1m")
        if target.get("instant"):
            return any(series["value"][1] != "NaN" for series in query(expression))
        found = query(expression, "query_range", start=time.time() - 3600, end=time.time(), step=30)
        return any(value != "NaN" for series in found for _, value in series["values"])

    return [target["expr"] for target in targets if not has_data(target, "prod") or has_data(target, "other")]


class Site:
    """The processes of one test."""

    def __init__(self, directory):
        self.directory = directory
        self.processes = {}
        self.commands = {}
        self.environment = {**os.environ, "HOME": str(directory), "KVCTL_NODE_TIMEOUT": "20s"}
        self.notifications = []

    def start(self, name, command=None):
        """Starts a process, or starts it again."""
        self.commands[name] = command or self.commands[name]
        with open(self.directory / f"{name}.log", "a") as log:
            words = shlex.split(self.commands[name])
            # In our group, the kernel would continue a paused process when the calling shell exits.
            self.processes[name] = subprocess.Popen(
                words, cwd=self.directory, env=self.environment, stdout=log, stderr=log, process_group=0
            )

    def signal(self, name, number):
        self.processes[name].send_signal(number)

    def stop(self, name, number=SIGTERM):
        self.signal(name, number)
        return self.processes.pop(name).wait(300)

    def close(self):
        for name in list(self.processes):
            self.stop(name, SIGKILL)

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def run(self, command, code=0):
        done = subprocess.run(
            shlex.split(command), cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=600
        )
        assert code in (None, done.returncode), f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def kvctl(self, arguments, code=0):
        return self.run(f"kvctl --timeout 120s {arguments}", code)

    def configure(self, node, settings="", host=lambda node: "127.0.0.1"):
        """Writes the file of a node. Its timeouts are long, so that a busy machine causes no elections."""
        text = f"""
            node = {node}
            data_dir = "data/n{node}"
            cluster_name = "prod"
            zone = "{ZONES[node]}"
            shards = 16
            groups = 2
            joins = {str(node > 3).lower()}
            timing = {{ check_quorum = "2s", lease = "2s", transfer = "2s", election_min = "2s", election_max = "3s" }}
            {settings.replace("NODE", f"n{node}")}
        """
        for n in sorted({1, 2, 3, node}):
            text += f'[[nodes]]\nid = {n}\nclient = "{host(n)}:710{n}"\npeer = "{host(n)}:720{n}"\nhttp = "{host(n)}:730{n}"\n'
        self.write(f"n{node}.toml", text)
        self.commands[f"n{node}"] = f"kvserver --config n{node}.toml"

    def start_cluster(self, settings=""):
        for node in 1, 2, 3:
            self.configure(node, settings)
        if "tls" in settings:
            self.kvctl("certs create --config n1.toml --dir certs")
        for node in 1, 2, 3:
            self.start(f"n{node}")
        self.kvctl("health --wait 300s")

    def start_prometheus(self, config):
        self.start(
            "prometheus",
            f"prometheus --config.file '{config}' --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:9090",
        )

    def start_monitoring(self):
        """Starts the whole chain with the shipped files, and a receiver of notifications."""
        notifications = self.notifications

        class Webhook(BaseHTTPRequestHandler):
            def do_POST(self):
                for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
                    notifications.append({**alert["labels"], "to": self.path[1:], "status": alert["status"]})
                    print(notifications[-1])
                self.send_response(200)
                self.end_headers()

        threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 5001), Webhook).serve_forever, daemon=True).start()
        self.start_consul()
        self.start_prometheus(DEPLOY / "prometheus/consul.yml")
        options = "--storage.path alerts --web.listen-address 127.0.0.1:9093 --cluster.listen-address="
        self.start(
            "alertmanager", f"prometheus-alertmanager --config.file '{DEPLOY}/alertmanager/alertmanager.yml' {options}"
        )
        self.start("kvmon", "kvmon run --zone a --consul 127.0.0.1:8500 --cluster-name prod")
        until(lambda: len(query("up == 1")) == 4)
        until(lambda: get("127.0.0.1:9093/-/ready"))

    def start_consul(self, options=""):
        self.start("consul", f"consul agent -dev -bind 127.0.0.1 -node test -hcl disable_update_check=true {options}")

    def notified(self, **labels):
        return [it for it in self.notifications if labels.items() <= it.items()]
