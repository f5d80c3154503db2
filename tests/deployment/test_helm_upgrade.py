"""Upgrades the chart in real control planes. The tests play the kubelet, and run the updater with its own rights."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from support import BIN, CHART, CLIENTS, MODES_OFF, PLAIN, ROOT, get, run, wait

PLATFORMS = Path(os.environ["PLATFORMS"])
RELEASE_0_6_0 = "a01d0f07"
CATCH_UP_SECONDS = 5


@pytest.fixture(autouse=True, params=["1.33-3", "1.33-4", "1.34-4"])
def platform(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Selects the versions of Kubernetes and Helm."""
    monkeypatch.setenv("PATH", f"{PLATFORMS / request.param}/bin:{os.environ['PATH']}")
    assert f"v{request.param.split('-')[0]}." in run("kube-apiserver", "--version")


def pods() -> dict[int, dict]:
    found = get("pods", "--selector=app.kubernetes.io/component=node")["items"]
    return {int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): pod for pod in found}


def uids() -> dict[int, str]:
    return {number: pod["metadata"]["uid"] for number, pod in pods().items()}


def report(*numbers: int, ready: bool = True) -> None:
    """Reports running pods, as a kubelet does."""
    condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": f"{datetime.now(UTC):%FT%TZ}"}
    patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
    for number in numbers:
        wait(lambda: run("kubectl", "patch", "pod", f"a-synod-{number}", "--subresource=status", "--patch", patch))


def upgrade(*values: str, fails: bool = False) -> str:
    return run("helm", "upgrade", "a", CHART, "--reuse-values", *(f"--set={value}" for value in values), fails=fails)


class Updater:
    """Runs the command of the updater's pod with its service account."""

    def __init__(self, start: Callable[..., subprocess.Popen], port: int = 7401) -> None:
        (pod, *_) = wait(lambda: get("pods", "--selector=app.kubernetes.io/component=updater")["items"])
        self.port, self.log = port, Path(f"updater{port}.log")
        Path("token").write_text(run("kubectl", "create", "token", pod["spec"]["serviceAccountName"], "--duration=9h"))
        Path("namespace").write_text("default")
        shutil.copy("apiserver.crt", "ca.crt")
        program, *arguments = pod["spec"]["containers"][0]["command"]
        env = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
        with self.log.open("w") as log:
            start(BIN / program, *arguments, "--account=.", f"--listen=127.0.0.1:{port}", env=env, stderr=log)

    def await_message(self, message: str) -> None:
        wait(lambda: self.log.read_text().endswith(f" {message}\n"))

    def is_ready(self) -> bool:
        try:
            return urlopen(f"http://127.0.0.1:{self.port}/readyz", timeout=60).status == 200
        except HTTPError:
            return False


def await_replacement(before: dict[int, str], *numbers: int) -> dict[int, str]:
    """Waits until pods have been replaced, and checks that no other has."""
    wait(lambda: all(uids().get(number, before[number]) != before[number] for number in numbers))
    after = uids()
    assert {number for number in before if after.get(number) != before[number]} == set(numbers)
    return after


def install_release(commit: str) -> None:
    run("git", "-c", "safe.directory=*", "archive", "--output", Path("old.tar").resolve(), commit, "deploy", cwd=ROOT)
    run("tar", "-xf", "old.tar")
    run("helm", "install", "a", "deploy/helm/synod")


def test_an_upgrade_from_0_6_0_changes_nothing_until_the_modes_are_safe(kubernetes: None) -> None:
    install_release(RELEASE_0_6_0)
    files = get("configmap", "a-synod")["data"]
    assert f"--set {MODES_OFF}." in upgrade(fails=True)
    assert "networkPolicy.from must list" in upgrade(MODES_OFF, fails=True)

    secured = f"{CLIENTS},config.tls.cert=n.pem,config.auth.file=access.toml,config.tls.http=require"
    assert "config.tls.peers=accept" in upgrade(secured, "config.tls.peers=require", fails=True)
    # With a certificate, the client port would require TLS.
    assert "config.tls.clients=accept" in upgrade(secured, "config.tls.peers=accept", fails=True)
    assert get("configmap", "a-synod")["data"] == files

    upgrade(MODES_OFF, CLIENTS)
    assert '"tls"."peers" = "off"' in get("configmap", "a-synod")["data"]["pod-1.toml"]
    assert get("networkpolicy", "a-synod")
    upgrade(secured, "config.tls.peers=accept,config.tls.clients=accept")


def test_an_upgrade_waits_for_pods_that_are_down(kubernetes: None, start: Callable) -> None:
    install_release(RELEASE_0_6_0)
    report(2, 3)
    report(1, ready=False)
    current = uids()
    upgrade(MODES_OFF, CLIENTS, "image.tag=next", f"minReadySeconds={CATCH_UP_SECONDS}")
    # Two updaters run while their Deployment changes.
    updaters = [Updater(start), Updater(start, 7402)]

    # The pod that is down goes first, and blocks the others until it is back.
    current = await_replacement(current, 1)
    report(1, ready=False)
    for updater in updaters:
        updater.await_message("waiting for a-synod-1 (not ready)")
    assert uids() == current and not updaters[0].is_ready()
    began = time.monotonic()
    report(1)
    current = await_replacement(current, 3)
    assert time.monotonic() - began >= CATCH_UP_SECONDS

    # Another pod fails in the middle of the update.
    report(1, ready=False)
    report(3)
    for updater in updaters:
        updater.await_message("waiting for a-synod-1 (not ready)")
    assert uids() == current
    report(1)
    current = await_replacement(current, 2)
    report(2)
    wait(updaters[0].is_ready)
    assert {pod["spec"]["containers"][0]["image"] for pod in pods().values()} == {"synod:next"}

    # A rollback replaces the pod that a bad upgrade has broken, and no other.
    upgrade("image.tag=broken")
    # Pod 2 goes first if it is still catching up.
    (broken,) = wait(lambda: [number for number, uid in uids().items() if uid != current[number]])
    current = await_replacement(current, broken)
    report(broken, ready=False)
    wait(lambda: not updaters[0].is_ready())
    run("helm", "rollback", "a")
    await_replacement(current, broken)
    assert not updaters[0].is_ready(), "`helm rollback --wait` would end too early"
    assert pods()[broken]["spec"]["containers"][0]["image"] == "synod:next"


def test_pods_start_together_and_never_stop_together(kubernetes: None, start: Callable) -> None:
    run("helm", "install", "a", CHART, PLAIN, "--set=replicas=5,image.tag=misspelled,minReadySeconds=0")
    wait(lambda: len(pods()) == 5)
    current = uids()
    updater = Updater(start)
    upgrade("image.tag=right")
    current = await_replacement(current, 1, 2, 3, 4, 5)
    report(1, 2, 3, 4, 5)
    wait(updater.is_ready)

    # The disruption budget has the last word.
    budget = ["kubectl", "patch", "poddisruptionbudget", "a-synod", "--patch"]
    run(*budget, '{"spec": {"maxUnavailable": 0}}')
    wait(lambda: get("poddisruptionbudget", "a-synod")["status"]["desiredHealthy"] == 5)
    run("kubectl", "rollout", "restart", "statefulset", "a-synod")
    wait(lambda: "would violate the pod's disruption budget" in updater.log.read_text())
    assert uids() == current

    # No pod is ready without the others, so all must return at once after an outage.
    run("kubectl", "delete", "pods", "--selector=app.kubernetes.io/component=node", "--wait=false")
    current = await_replacement(current, 1, 2, 3, 4, 5)
    run(*budget, '{"spec": {"maxUnavailable": 1}}')

    report(2, 3, 4, 5)
    assert "would fall from 5 to 3" in upgrade("replicas=3", fails=True)
    assert "another pod isn't ready" in upgrade("replicas=4", fails=True)
    assert uids() == current
    report(5, ready=False)
    upgrade("replicas=4")
    wait(lambda: len(pods()) == 4)
