"""Two clusters, and the `kvmirror` between them."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support import TIMEOUT_S, run, until

from synod import Client
from synod.testing import Cluster

KVMIRROR = Path(shutil.which(os.environ.get("SYNOD_KVCTL") or "kvctl") or "kvctl").with_name("kvmirror")


@dataclass
class Mirror:
    file: Path
    source: list[str]
    target: list[str]

    def connect(self) -> Client:
        """The first endpoints are those of the initial secondary."""
        return Client(self.target + self.source, timeout=TIMEOUT_S)

    def has_copy(self) -> bool:
        return subprocess.run([KVMIRROR, "status", self.file, "--max-lag", "10m"], capture_output=True).returncode == 0

    def switch_over(self, to: str) -> None:
        run(KVMIRROR, "switchover", self.file, "--to", to, "--max-pause", "1m")

    def fail_over(self) -> None:
        run(KVMIRROR, "failover", self.file, "--to", "target", "--accept-loss")


@contextmanager
def start_mirror() -> Iterator[Mirror]:
    size = ("--nodes", "1", "--shards", "4")
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory, "source"), *size) as source,
        Cluster(Path(directory, "target"), *size) as target,
    ):
        mirror = Mirror(Path(directory, "mirror.toml"), source.endpoints, target.endpoints)
        mirror.file.write_text(
            f"timeout = '1m'\n[source]\nendpoints = {mirror.source}\n[target]\nendpoints = {mirror.target}\n"
        )
        with subprocess.Popen([KVMIRROR, "run", mirror.file]) as process:
            try:
                until(mirror.has_copy)
                yield mirror
            finally:
                process.kill()
