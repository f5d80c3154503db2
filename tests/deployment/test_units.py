"""Tests that systemd restarts a program only if its problem may end by itself."""

import os
import re
import shlex
import subprocess
import time
from pathlib import Path

import pytest
from support import BIN, ROOT, run

NAMES = ["kvserver", "kvmirror", "kvmon", "kvredis"]
NODE = """node = 1
cluster_name = "test"
data_dir = "data"
nodes = [{ id = 1, client = "127.0.0.1:1", peer = "127.0.0.1:2", http = "127.0.0.1:3" }]
"""
MIRROR = """source = { endpoints = ["127.0.0.1:1"], token_file = "missing" }
target.endpoints = ["127.0.0.1:2"]
"""


def start(name: str, folder: Path, **variables: str) -> tuple[bool, str]:
    """Runs the command of a unit, which must fail. Returns whether systemd would retry it, and its messages."""
    text = (ROOT / f"deploy/systemd/{name}.service").read_text().replace("/etc/synod", str(folder))
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", text))
    # systemd applies RestartPreventExitStatus only to the main process.
    assert "ExecStartPre" not in unit
    # Otherwise `systemctl start` would succeed before the program fails.
    assert "ExecStartPost" in unit
    command = shlex.split(unit["ExecStart"].replace("$FLAGS", ""))
    env = {"PATH": f"{BIN}:{os.defpath}", "KVCTL_ENDPOINTS": "127.0.0.1:1", **variables}
    done = subprocess.run(command, env=env, cwd=folder, timeout=600, check=False, capture_output=True, text=True)
    assert done.returncode
    return str(done.returncode) not in unit.get("RestartPreventExitStatus", "").split(), done.stderr


@pytest.mark.parametrize("name", NAMES)
def test_a_unit_with_invalid_settings_fails_for_good(name: str, tmp_path: Path) -> None:
    for file in ["node.toml", "mirror.toml"]:
        (tmp_path / file).write_text("unknown = 1")
    is_retried, messages = start(name, tmp_path, KVCTL_TIMEOUT="invalid")
    assert not is_retried, messages


@pytest.mark.parametrize("name", NAMES)
def test_a_unit_is_retried_until_its_credentials_exist(name: str, tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(NODE)
    (tmp_path / "mirror.toml").write_text(MIRROR)
    is_retried, messages = start(name, tmp_path, KVCTL_TOKEN_FILE="missing", KVSERVER_CONSUL__TOKEN_FILE="missing")
    assert "missing: No such file" in messages
    assert is_retried


def test_a_node_is_retried_until_its_certificate_is_valid(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(NODE)
    run(BIN / "kvctl", "certs", "create", "--config", "node.toml", "--dir", ".", cwd=tmp_path)
    # This certificate is valid for one second, so the test needs no other clock.
    run("openssl", "x509", "-x509toreq", "-in", "n1.pem", "-signkey", "n1.key", "-out", "n1.csr", cwd=tmp_path)
    (tmp_path / "names").write_text("subjectAltName=DNS:n1.test.synod.internal,IP:127.0.0.1")
    signing = ["-CA", "ca.pem", "-CAkey", "ca.key", "-extfile", "names", "-days", "0"]
    run("openssl", "x509", "-req", "-in", "n1.csr", *signing, "-out", "expired.pem", cwd=tmp_path)
    time.sleep(2)
    files = {"KVSERVER_TLS__CERT": "expired.pem", "KVSERVER_TLS__KEY": "n1.key", "KVSERVER_TLS__CA": "ca.pem"}
    is_retried, messages = start("kvserver", tmp_path, **files)
    assert "expired.pem: the certificate" in messages
    assert is_retried, messages
