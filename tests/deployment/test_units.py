"""Tests that systemd doesn't restart a program whose settings are invalid."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from support import BIN, ROOT


@pytest.mark.parametrize("name", ["kvserver", "kvmirror", "kvmon", "kvredis"])
def test_a_unit_with_invalid_settings_fails_for_good(name: str, tmp_path: Path) -> None:
    text = (ROOT / f"deploy/systemd/{name}.service").read_text().replace("/etc/synod", str(tmp_path))
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", text))
    # systemd applies RestartPreventExitStatus only to the main process.
    assert "ExecStartPre" not in unit
    for file in ["node.toml", "mirror.toml"]:
        (tmp_path / file).write_text("unknown = 1")
    command = shlex.split(unit["ExecStart"].replace("$FLAGS", ""))
    env = {"PATH": f"{BIN}:{os.defpath}", "KVCTL_TIMEOUT": "invalid"}
    code = subprocess.run(command, env=env, timeout=600, check=False).returncode
    assert str(code) in unit.get("RestartPreventExitStatus", "").split()
