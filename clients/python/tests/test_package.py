"""Installation, test clusters, and the code in the manual."""

import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support import PACKAGE, TIMEOUT_S, program, run, until

import synod
from synod.testing import Cluster


def processes_in(directory: Path) -> list[str]:
    return [line for line in run("ps", "-Aww", "-o", "args").splitlines() if str(directory) in line]


def test_the_version_matches_the_programs(shared: Cluster) -> None:
    assert synod.__version__ == importlib.metadata.version("synod-client")
    assert synod.__version__ in shared.kvctl("--version").split()


@pytest.mark.slow
@pytest.mark.parametrize("source", ["wheel", "git"])
def test_the_package_installs(source: str, tmp_path: Path, shared: Cluster, key: bytes) -> None:
    pip, offline = [sys.executable, "-m", "pip"], ["--no-index", "--no-deps", "--no-build-isolation"]
    if source == "wheel":
        run(*pip, "wheel", *offline, "--wheel-dir", tmp_path, PACKAGE)
        requirement = str(next(tmp_path.glob("synod_client-*-py3-none-any.whl")))
    else:
        shutil.copytree(PACKAGE, tmp_path / "clients/python")
        for command in ("init", "add .", "-c user.name=test -c user.email=test commit --no-gpg-sign -m test"):
            run("git", *command.split(), cwd=tmp_path)
        requirement = f"git+{tmp_path.as_uri()}#subdirectory=clients/python"
    site = tmp_path / "site"
    run(*pip, "install", *offline, "--target", site, requirement)
    code = f"import synod; print(synod.__file__, synod.Client({shared.endpoints}, timeout={TIMEOUT_S}).incr({key!r}))"
    assert run(sys.executable, "-c", code, cwd=site) == f"{site}/synod/__init__.py 1\n"
    assert (site / "synod/py.typed").exists() and (site / "synod/generated/synod_pb2.pyi").exists()


@pytest.mark.slow
def test_the_code_of_the_manual_runs(shared: Cluster, tmp_path: Path) -> None:
    page = (PACKAGE / "../../docs/how-to/python.md").read_text()
    code = "\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    code, replaced = re.subn(r'"127\.0\.0\.1:7101.*?"', repr(shared.endpoints), code)
    assert replaced == 1
    code = re.sub(r"(synod(?:\.aio)?\.Client\(.*?)\)", rf"\1, timeout={TIMEOUT_S})", code)
    output = run(sys.executable, "-c", code, cwd=tmp_path)
    assert output.startswith("\n".join(re.findall(r"print\(.*\)  # (.*)", code)))


def test_the_code_of_the_readme_runs(shared: Cluster, tmp_path: Path) -> None:
    (code,) = re.findall(r"```python\n(.*?)```", (PACKAGE / "../../README.md").read_text(), re.DOTALL)
    code = code.replace("(address)", f"({shared.endpoints}, timeout={TIMEOUT_S})")
    assert run(sys.executable, "-c", code, cwd=tmp_path) == "[4]\n"


@pytest.mark.slow
def test_a_killed_pytest_leaves_nothing(tmp_path: Path) -> None:
    (tmp_path / "test_killed.py").write_text("import os\ndef test(synod_cluster):\n    os.killpg(0, 9)\n")
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    env = os.environ | {"TMPDIR": str(temporary)}
    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=env, start_new_session=True)
    assert done.returncode == -9
    until(lambda: not processes_in(temporary) and not list(temporary.iterdir()))


@pytest.mark.slow
def test_no_node_outlives_a_killed_test(tmp_path: Path, dead_address: str) -> None:
    code = f"""
        from synod.testing import Cluster
        cluster = Cluster({str(tmp_path)!r}, "--nodes", "1")
        cluster.kill(1)
        cluster.restart(1)
        cluster.pause(1)
        print("ready")
        signal.pause()
    """
    with program([dead_address], code) as process:
        assert process.stdout and process.stdout.readline() == "ready\n"
        assert any("kvserver" in line for line in processes_in(tmp_path))
    until(lambda: not processes_in(tmp_path))
    shutil.rmtree(tmp_path / "n1")


def test_a_cluster_says_why_it_cannot_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(RuntimeError, match="--nonsense"):
        Cluster(tmp_path, "--nonsense")
    monkeypatch.setenv("SYNOD_KVCTL", str(tmp_path / "missing"))
    with pytest.raises(FileNotFoundError, match="SYNOD_KVCTL"):
        Cluster(tmp_path)
