"""The fixture with groups on different nodes."""

import json

import pytest
from support import TIMEOUT_S

from synod import Client
from synod.testing import Cluster

pytestmark = pytest.mark.slow


@pytest.mark.synod("--nodes", 9, "--groups", 3, "--replicas", 3)
def test_the_fixture_gives_each_group_its_own_nodes(synod_cluster: Cluster) -> None:
    groups = json.loads(synod_cluster.kvctl("-o", "json", "member", "list"))["groups"]
    voters = {group["group"]: sorted(group["voters"]) for group in groups}
    assert voters == {0: [1, 2, 3], 1: [1, 2, 3], 2: [4, 5, 6], 3: [7, 8, 9]}

    keys = [f"key{number}" for number in range(30)]
    with Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as client:
        for key in keys:
            client.put(key, key)
        # Each group keeps its majority.
        synod_cluster.kill(*(synod_cluster.leader(group) for group in (1, 2, 3)))
        assert [client.get(key) for key in keys] == [key.encode() for key in keys]
