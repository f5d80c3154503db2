"""Installs the chart in a real control plane. Nothing runs pods, so the tests start their commands in the image."""

import json
import shutil
import tomllib
from urllib.request import urlopen

import pytest
import yaml
from support import CHART, PLAIN, ROOT, VERSION, get, run, wait, write_and_read


@pytest.mark.parametrize("founders", [1, 3])
def test_the_pods_form_a_cluster_grow_restart_and_replace_a_volume(founders, kubernetes, container, start, tmp_path):
    release = "r" * 40
    name = f"{release}-synod"
    domain = f"{name}-pods.default.svc.cluster.local"
    files = {"/etc/hosts": "".join(f"127.0.3.{n} {name}-{n}.{domain}\n" for n in range(1, 5))}
    kvctl = [*container("client", files, {}), "kvctl", f"--endpoints={name}-1.{domain}:7101"]

    def start_pod(number):
        pod = wait(lambda: get("pod", f"{name}-{number}"))
        (spec,) = pod["spec"]["containers"]
        assert {"/tmp", "/etc/secret", "/etc/secrets/n2.tls"} < {mount["mountPath"] for mount in spec["volumeMounts"]}
        index = pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]
        configs = {f"/etc/synod/{file}": text for file, text in get("configmap", name)["data"].items()}
        # The pods share one network, so each listens on an address of its own.
        env = {f"KVSERVER_LISTEN__{p['name'].upper()}": f"127.0.3.{index}:{p['containerPort']}" for p in spec["ports"]}
        # As on platforms that assign user ids, only the group gives access to the volume.
        inside = container(f"pod{number}", files | configs, env, user="123456:65532")
        run("chmod", "-R", "g+rwX", tmp_path / f"pod{number}/var/lib/synod")
        return start(*inside, *(word.replace("$(POD_INDEX)", index) for word in spec["command"]))

    def await_node(node):
        wait(lambda: node in [it["id"] for it in json.loads(run(*kvctl, "-ojson", "node", "list"))["nodes"]])

    values = {"replicas": founders, "founders": founders, "config": {"limits": {"queue_requests": 1000000}}}
    values |= {"secret": "keys", "monitor": {"zones": ["a", "b"], "secret": "keys"}, "prometheus": {"dashboards": True}}
    values["secrets"] = values["monitor"]["secrets"] = ["n1.tls", "n2.tls"]
    run("helm", "install", release, CHART, PLAIN, "--values=-", input=json.dumps(values))
    pods = {number: start_pod(number) for number in range(1, founders + 1)}
    write_and_read(*kvctl)

    template = get("statefulset", name)["spec"]["template"]
    run("helm", "upgrade", release, CHART, "--reuse-values", "--set=replicas=4")
    for number in range(founders + 1, 5):
        pods[number] = start_pod(number)
        await_node(number)

    for pod in pods.values():
        pod.terminate()
        assert pod.wait(300) == 0
    shutil.rmtree(tmp_path / "pod2/var/lib/synod/n2")
    run("helm", "upgrade", release, CHART, "--reuse-values", "--set=ids.2=102")
    assert get("statefulset", name)["spec"]["template"] == template, "Kubernetes would restart all pods"
    pods = {number: start_pod(number) for number in pods}
    await_node(102)
    wait(lambda: run(*kvctl, "node", "replace", "2", "--with", "102", "--wait"))
    assert run(*kvctl, "get", "greeting") == "hello"

    (spec,) = wait(lambda: get("pods", "--selector=monitor=0")["items"])[0]["spec"]["containers"]
    start(*container("monitor", files, {it["name"]: it["value"] for it in spec["env"]}), *spec["command"])
    wait(lambda: b'target="n102"' in urlopen("http://127.0.0.1:7401/metrics", timeout=60).read())


def test_the_chart_has_the_repositorys_version_rules_and_dashboards():
    chart = yaml.safe_load((ROOT / "deploy/helm/synod/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION
    options = [f"--set=prometheus.{name}=true" for name in ("podMonitor", "rules", "dashboards")]
    options += [PLAIN, "--set=ids.2=102,zones.1=a"]
    objects = list(yaml.safe_load_all(run("helm", "template", "a", CHART, *options)))
    rules = [yaml.safe_load(path.read_text()) for path in sorted(ROOT.glob("deploy/prometheus/rules/*.yml"))]
    assert [it["spec"] for it in objects if it["kind"] == "PrometheusRule"] == rules != []
    (dashboards,) = [it["data"] for it in objects if it["metadata"]["name"] == "a-synod-dashboards"]
    assert set(dashboards.values()) == {path.read_text() for path in ROOT.glob("deploy/grafana/dashboards/*.json")}


def test_nine_pods_have_three_founders_and_spread_three_groups_soon():
    values = "--set=replicas=9,config.groups=3,config.spread_after=10s"
    objects = yaml.safe_load_all(run("helm", "template", CHART, PLAIN, values))
    (texts,) = [it["data"] for it in objects if it["kind"] == "ConfigMap"]
    files = [tomllib.loads(texts[f"pod-{pod}.toml"]) for pod in range(1, 10)]
    assert [file["joins"] for file in files] == [False] * 3 + [True] * 6
    assert [[node["id"] for node in file["nodes"]] for file in files[:3]] == [[1, 2, 3]] * 3
    assert {(repr(file["groups"]), file["spread_after"]) for file in files} == {("3", "10s")}


def test_the_chart_holds_an_upgrade_only_if_asked():
    for value, expected in [("true", "true"), ("false", None), ("null", None)]:
        objects = yaml.safe_load_all(run("helm", "template", CHART, PLAIN, f"--set=holdUpgrade={value}"))
        (pod,) = [it["spec"]["template"]["spec"] for it in objects if it["kind"] == "StatefulSet"]
        variables = {it["name"]: it.get("value") for it in pod["containers"][0]["env"]}
        assert variables.get("KVSERVER_HOLD_UPGRADE") == expected


def test_only_the_budget_of_one_or_two_pods_always_lets_a_broken_pod_go():
    for replicas, policy in [(1, "AlwaysAllow"), (2, "AlwaysAllow"), (3, None)]:
        values = f"--set=replicas={replicas},founders={replicas}"
        objects = yaml.safe_load_all(run("helm", "template", CHART, PLAIN, values))
        (budget,) = [it["spec"] for it in objects if it["kind"] == "PodDisruptionBudget"]
        assert budget.get("unhealthyPodEvictionPolicy") == policy


def test_gateways_need_tls_or_the_permission_to_do_without():
    assert "--allow-plaintext" in run("helm", "template", CHART, PLAIN, "--set=gateway.replicas=2", fails=True)
    values = "--set=gateway.replicas=2,gateway.flags={--allow-plaintext,--redeliver}"
    objects = [it for it in yaml.safe_load_all(run("helm", "template", "a", CHART, PLAIN, values)) if it]
    kinds = {it["kind"]: it for it in objects if it["metadata"]["name"] == "a-synod-redis"}
    pod = kinds["Deployment"]["spec"]["template"]
    assert kinds["Service"]["spec"]["selector"] == pod["metadata"]["labels"]
    assert pod["spec"]["containers"][0]["command"] == ["kvredis", "--allow-plaintext", "--redeliver"]


def test_gateways_spread_and_stop_one_at_a_time():
    values = "--set=gateway.replicas=4,gateway.flags={--allow-plaintext}"
    objects = [it for it in yaml.safe_load_all(run("helm", "template", "a", CHART, PLAIN, values)) if it]
    specs = {it["kind"]: it["spec"] for it in objects if it["metadata"]["name"] == "a-synod-redis"}
    deployment = specs["Deployment"]
    assert specs["PodDisruptionBudget"]["selector"] == deployment["selector"]
    assert specs["PodDisruptionBudget"]["maxUnavailable"] == 1
    assert deployment["strategy"]["rollingUpdate"]["maxUnavailable"] == 0
    (spread,) = deployment["template"]["spec"]["topologySpreadConstraints"]
    assert spread["labelSelector"] == deployment["selector"]
    assert spread["topologyKey"] == "kubernetes.io/hostname"


def test_the_chart_refuses_values_that_cant_work():
    assert "at most 40" in run("helm", "template", "r" * 41, CHART, PLAIN, fails=True)
    assert "founders must be" in run("helm", "template", CHART, PLAIN, "--set=replicas=2", fails=True)
    assert "never used" in run("helm", "template", CHART, PLAIN, "--set=replicas=4,ids.2=4", fails=True)
