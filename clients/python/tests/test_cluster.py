"""`Cluster` does what it is asked, or raises."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from support import TIMEOUT_S, until

from synod.testing import Cluster

INTACT = {"deaf_to": [], "mute_to": [], "loss_percent": 0, "slow": []}


@pytest.fixture(scope="module")
def three_nodes() -> Iterator[Cluster]:
    with Cluster(None, "--groups", 1, "--shards", 8) as cluster:
        yield cluster


@pytest.fixture
def cluster(three_nodes: Cluster) -> Iterator[Cluster]:
    yield three_nodes
    three_nodes.kvctl("fault", "resume", 1, 2, 3)
    three_nodes.heal()
    three_nodes.kvctl("fault", "start", 1, 2, 3)


def faults(cluster: Cluster) -> Any:
    return json.loads(cluster.kvctl("-o", "json", "fault", "list"))


def node(cluster: Cluster, number: int) -> Any:
    return faults(cluster)["nodes"][number - 1]


def test_kvctl_takes_numbers_and_paths(shared: Cluster, key: bytes, tmp_path: Path) -> None:
    shared.kvctl("put", key.decode(), 1.5)
    assert shared.kvctl("get", key.decode()) == "1.5\n"
    with pytest.raises(RuntimeError, match="missing exited with"):
        shared.kvctl("import", tmp_path / "missing")


def test_a_flag_is_no_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match="the first argument is a directory"):
        Cluster("--redis").close()


def test_a_tiny_delay_is_not_rounded_to_none(cluster: Cluster) -> None:
    cluster.delay_requests(0.0001)
    assert faults(cluster)["clients"]["delay_ms"] == 1


def test_restart_replaces_a_running_and_a_paused_process(cluster: Cluster) -> None:
    before = faults(cluster)["nodes"]
    cluster.pause(2)
    cluster.restart(1, 2)
    after = faults(cluster)["nodes"]
    assert [row["process"] for row in after] == ["runs"] * 3
    assert [old["id"] for old, new in zip(before, after, strict=True) if old["pid"] != new["pid"]] == [1, 2]


@pytest.mark.parametrize(
    ("verb", "arguments", "links"),
    [
        ("isolate", [1], {"deaf_to": [2, 3], "mute_to": [2, 3]}),
        ("partition", [[1, 2], [3]], {"deaf_to": [3], "mute_to": [3]}),
        ("one_way", [1, 2], {"mute_to": [2]}),
        ("slow", [1, 2, timedelta(milliseconds=20)], {"slow": [{"node": 2, "delay_ms": 20}]}),
        ("lossy", [5], {"loss_percent": 5}),
    ],
)
def test_each_verb_changes_the_links(cluster: Cluster, verb: str, arguments: list[Any], links: dict[str, Any]) -> None:
    getattr(cluster, verb)(*arguments)
    assert node(cluster, 1)["links"] == INTACT | links


def test_link_faults_outlast_a_restart(cluster: Cluster) -> None:
    cluster.slow(1, 2, 0.002)
    cluster.lossy(1)
    cluster.one_way(1, 2)
    before = node(cluster, 1)["links"]
    # Without a majority, the start doesn't wait for the node.
    cluster.crash(2, 3)
    cluster.restart(1)
    assert node(cluster, 1)["links"] == before


def test_a_node_that_would_be_skipped_raises(cluster: Cluster) -> None:
    cluster.crash(3)
    for request in (cluster.pause, cluster.resume, cluster.isolate):
        with pytest.raises(RuntimeError, match="node 3 is down"):
            request(3)
    cluster.pause(2)
    with pytest.raises(RuntimeError, match="node 2 is paused"):
        cluster.slow(1, 2, 1)


def test_heal_raises_only_if_a_paused_node_has_link_faults(cluster: Cluster) -> None:
    cluster.pause(3)
    cluster.one_way(1, 2)
    cluster.heal()
    cluster.one_way(1, 2)
    cluster.pause(2)
    with pytest.raises(RuntimeError, match="node 2 is paused"):
        cluster.heal()
    cluster.resume(2)
    cluster.heal()
    assert node(cluster, 2)["links"] == INTACT


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda cluster: cluster.restart(1, 4), "no node 4"),
        (lambda cluster: cluster.restart("leader"), "ids of nodes"),
        (lambda cluster: cluster.isolate(4), "no node 4"),
        (lambda cluster: cluster.one_way(1, 1), "twice"),
        (lambda cluster: cluster.partition([1], []), "expected a node"),
        (lambda cluster: cluster.lossy(101), "at most 100"),
        (lambda cluster: cluster.delay_requests(-0.0001), "0 or more"),
        (lambda cluster: cluster.kvctl("put", "a", None), "not NoneType"),
    ],
)
def test_an_impossible_request_raises(three_nodes: Cluster, call: Callable[[Cluster], None], message: str) -> None:
    with pytest.raises((RuntimeError, TypeError, ValueError), match=message):
        call(three_nodes)


@pytest.mark.slow
@pytest.mark.synod(nodes=4, groups=1, replicas=3, shards=4)
def test_the_restart_of_a_removed_node_names_the_reason(synod_cluster: Cluster) -> None:
    def knows_removal() -> bool:
        with closing(HTTPConnection(synod_cluster._demo["nodes"][3]["http"], timeout=TIMEOUT_S)) as connection:
            connection.request("GET", "/readyz")
            return b"was removed" in connection.getresponse().read()

    def restart() -> None:
        until(knows_removal)
        synod_cluster.restart(4)

    synod_cluster.kvctl("node", "remove", 4, "--wait")
    # The node saves its removal in the background. If it stops before that, it is ready once more.
    with pytest.raises(RuntimeError, match="never becomes ready: it was removed"):
        until(restart)


def test_an_unknown_group_raises(shared: Cluster) -> None:
    with pytest.raises(ValueError, match="no group 9"):
        shared.leader(9)


def test_a_single_node_has_no_links(shared: Cluster) -> None:
    with pytest.raises(ValueError, match="no links"):
        shared.isolate(1)
