"""Under a hold for release 0.4.0, `kvctl` writes collections that its gateway reads, or warns."""

import json
import os
import subprocess
from shlex import quote

import pytest

from servers import ENV, KVREDIS, start_gateway
from support import TIMEOUT_S
from synod import Client

pytestmark = pytest.mark.slow

# The byte after the reserved bytes and the type.
VERSION_AT = 9


@pytest.fixture
def held(start_cluster, monkeypatch, tmp_path):
    # A cluster of the tests ignores the settings in the environment.
    kvctl = tmp_path / "kvctl"
    kvctl.write_text(f'#!/bin/sh\nKVSERVER_HOLD_UPGRADE=true exec {quote(os.environ["SYNOD_KVCTL"])} "$@"\n')
    kvctl.chmod(0o700)
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_KVCTL", str(kvctl))
        cluster = start_cluster("--nodes", "1", "--shards", "4")
    assert json.loads(cluster.kvctl("-o", "json", "upgrade", "status"))["previous_release"] == "0.4.0"
    return cluster


def warnings_of(cluster, *arguments):
    command = [KVREDIS.with_name("kvctl"), "-e", ",".join(cluster.endpoints), *arguments]
    return subprocess.run(command, env=ENV, capture_output=True, text=True, check=True).stderr


def test_a_restore_and_an_import_keep_the_old_format_or_warn(held, shared, root, client, stack, tmp_path):
    assert client("RPUSH", "medium", *[bytes(1000)] * 700) == 700
    assert client("RPUSH", "large", *[bytes(100_000)] * 80) == 80
    assert client("XGROUP CREATE stream workers 0 MKSTREAM") == "OK"
    shared.kvctl("backup", "create", str(tmp_path / "backup"))
    (tmp_path / "export").write_text(shared.kvctl("export", f"{root}/0/medium"))
    restore = ("backup", "restore", tmp_path / "backup", "--exact")
    store = stack.enter_context(Client(held.endpoints, timeout=TIMEOUT_S))
    for command in [(*restore, f"{root}/0/medium"), ("import", tmp_path / "export")]:
        assert "0.4.0" not in warnings_of(held, *command)
        assert store.get(f"{root}/0/medium")[VERSION_AT] == 1
    for name in ("large", "stream"):
        assert "0.4.0" in warnings_of(held, *restore, f"{root}/0/{name}")
        assert "0.4.0" not in warnings_of(shared, *restore, f"{root}/0/{name}")
    reader = stack.enter_context(start_gateway(held.endpoints, root=root)).connect()
    assert reader("LRANGE medium 0 -1") == [bytes(1000)] * 700
    assert reader("LINDEX large -1") == bytes(100_000)
