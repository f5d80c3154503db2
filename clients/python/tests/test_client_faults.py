"""The faults between a demo cluster and plain gRPC clients, and the demo under a test runner."""

import json
import os
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
from support import TIMEOUT_S, run, until

import synod
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

DEMO = ["demo", "--exit-with-stdin", "-o", "json"]


def call(endpoint: str, method: str, request: Any, timeout: float = TIMEOUT_S) -> grpc.StatusCode:
    with grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]) as channel:
        grpc.channel_ready_future(channel).result(TIMEOUT_S)
        responses: Any = channel.unary_stream(f"/synod.v1.Kv/{method}")(request.SerializeToString(), timeout)
        try:
            list(responses)
        except grpc.RpcError as error:
            return error.code()
    return grpc.StatusCode.OK


def replies_to_drop(cluster: Cluster) -> int:
    return int(json.loads(cluster.kvctl("-o", "json", "fault", "list"))["clients"]["replies_to_drop"])


def test_all_nodes_together_drop_the_next_replies(synod_cluster: Cluster) -> None:
    synod_cluster.drop_replies(4)
    assert json.loads(synod_cluster.kvctl("-o", "json", "fault", "kill", "3"))["nodes"] == [3]
    synod_cluster.restart(3)
    with synod.Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as client:
        assert client.mget("a", "b") == [None, None]
        assert not client.cas("a", "1", "2")
        assert replies_to_drop(synod_cluster) == 4
        for left, endpoint in zip((3, 2, 1), synod_cluster.endpoints, strict=True):
            with synod.Client(endpoint, timeout=TIMEOUT_S) as direct:
                direct.get("a")
            assert call(endpoint, "Incr", pb.IncrRequest(key=b"a", by=1)) is grpc.StatusCode.UNAVAILABLE
            assert replies_to_drop(synod_cluster) == left
        assert client.incr("a") == 4
        assert replies_to_drop(synod_cluster) == 0


@pytest.mark.synod("--nodes", "1")
@pytest.mark.parametrize("method", ["Incr", "Batch"])
def test_a_delayed_write_runs_after_its_timeout(synod_cluster: Cluster, method: str) -> None:
    incr = pb.IncrRequest(key=b"a", by=1)
    request = incr if method == "Incr" else pb.BatchRequest(operations=[pb.BatchOperation(incr=incr)])
    with synod.Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as client, client.watch("a") as watch:
        synod_cluster.delay_requests(1)

        def runs_late() -> object:
            assert call(synod_cluster.endpoints[0], method, request, 0.5) is not grpc.StatusCode.OK
            return watch.poll(5)

        until(runs_late)


@pytest.mark.synod("--nodes", "1")
def test_a_disconnect_breaks_an_idle_stream(synod_cluster: Cluster) -> None:
    with grpc.insecure_channel(synod_cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
        begin: Any = channel.unary_stream("/synod.v1.Kv/Watch")
        watch = begin(pb.WatchRequest(prefix=b"a").SerializeToString(), TIMEOUT_S)
        next(watch)
        synod_cluster.disconnect()
        assert watch.code() is grpc.StatusCode.UNAVAILABLE


@pytest.mark.synod("--tls")
def test_faults_work_with_tls(synod_cluster: Cluster) -> None:
    synod_cluster.drop_replies(2)
    synod_cluster.disconnect()
    synod_cluster.kvctl("fault", "isolate", "3")
    synod_cluster.kvctl("incr", "a")
    assert replies_to_drop(synod_cluster) == 0
    synod_cluster.drop_replies(2)
    synod_cluster.heal()
    assert replies_to_drop(synod_cluster) == 0
    assert synod_cluster.kvctl("get", "a") == "1\n"
    with synod.Client(synod_cluster.endpoints, timeout=TIMEOUT_S, tls=synod_cluster.tls) as client:
        assert client.get("a") == b"1"


@pytest.mark.slow
def test_twenty_demos_start_together_and_end_with_their_killed_runners(shared: Cluster, tmp_path: Path) -> None:
    env = os.environ | {"TMPDIR": str(tmp_path)}
    runner = ["sh", "-c", 'sleep 600 | "$@"', "sh", shared._program, *DEMO]
    with ExitStack() as stack:
        runners: list[Any] = []
        for _ in range(20):
            runners.append(
                stack.enter_context(subprocess.Popen(runner, env=env, stdout=subprocess.PIPE, start_new_session=True))
            )
            stack.callback(os.killpg, runners[-1].pid, signal.SIGKILL)
        demos = [json.loads(runner.stdout.readline()) for runner in runners]
        assert len({endpoint for demo in demos for endpoint in demo["endpoints"]}) == 60
        assert {demo["directory"] for demo in demos} == set(map(str, tmp_path.iterdir()))
    until(lambda: not list(tmp_path.iterdir()) and str(tmp_path) not in run("ps", "-Aww", "-o", "args"))


def test_a_demo_says_that_it_needs_an_open_stdin(shared: Cluster, tmp_path: Path) -> None:
    env = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run([shared._program, *DEMO], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert "keep it open" in done.stderr
    assert done.stdout == ""
    assert list(tmp_path.iterdir()) == []
