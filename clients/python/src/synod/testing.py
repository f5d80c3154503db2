"""A cluster of real processes on loopback, for tests."""

from __future__ import annotations

import importlib.metadata
import json
import os
import shutil
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from ._values import Seconds, to_seconds

# Stops the demo when stdin has a line or ends. So no node outlives the tests, even if they are killed.
# Unlike --exit-with-stdin, this works with every release of kvctl, and if a forked child keeps the pipe open.
_SUPERVISOR = '"$@" & exec >&-; read -r _; kill $! 2>/dev/null; wait'


class Cluster:
    """Runs `kvctl demo` with further `arguments`, such as `--redis`. Node N is `endpoints[N - 1]`.

    The data stays in `directory`. Without one, the demo removes its data at the end, even if this process is killed.
    """

    def __init__(self, directory: str | Path | None = None, *arguments: str) -> None:
        self._program = _find_kvctl()
        log = None
        if directory is not None:
            directory = Path(directory).resolve()
            directory.mkdir(parents=True, exist_ok=True)
            arguments = ("--data-dir", str(directory), *arguments)
            log = directory / "demo.log"
        # The developer's variables may name a real cluster.
        self._env = {key: value for key, value in os.environ.items() if not key.startswith(("KVCTL_", "KVSERVER_"))}
        self._env |= {"KVCTL_CONFIG": os.devnull, "KVCTL_TIMEOUT": "60s"}
        demo = ["-o", "json", "demo", "--no-shell", "--base-port", "0", *arguments]
        with log.open("w+b") if log else tempfile.TemporaryFile() as stderr:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", _SUPERVISOR, "sh", self._program, *demo],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=self._env,
                start_new_session=True,
            )
            try:
                ready = self._process.stdout and self._process.stdout.readline()
                if not ready:
                    stderr.seek(0)
                    raise RuntimeError(f"the cluster didn't start: {stderr.read().decode(errors='replace')}")
                self._demo = json.loads(ready)
            except BaseException:
                self.close()
                raise
        self.endpoints: list[str] = self._demo["endpoints"]
        self.directory = Path(self._demo["nodes"][0]["data_dir"]).parents[1]

    @cached_property
    def redis(self) -> str:
        """The gateway's `HOST:PORT`."""
        if "redis" not in self._demo:
            raise AttributeError('there is no gateway: pass "--redis", with the fixture in @pytest.mark.synod(…)')
        return str(self._demo["redis"])

    def kvctl(self, *arguments: str) -> str:
        """Runs a command of `kvctl` on this cluster, and returns its output."""
        env = self._env | {"KVCTL_DEMO": str(self.directory)}
        done = subprocess.run([self._program, *arguments], env=env, input="", capture_output=True, encoding="utf-8")
        if done.returncode:
            raise RuntimeError(f"kvctl {' '.join(arguments)} exited with {done.returncode}: {done.stderr}")
        return done.stdout

    def leader(self, group: int = 1) -> int:
        """Returns the node that leads `group`. It waits up to two minutes for an election."""
        deadline = time.monotonic() + 120
        while time.monotonic() < deadline:
            # The command fails if no node answers in time.
            with suppress(RuntimeError):
                for row in json.loads(self.kvctl("-o", "json", "status"))["groups"]:
                    if row["id"] == group and row["leader"]:
                        return int(row["leader"])
            time.sleep(0.05)
        raise TimeoutError(f"group {group} has no leader: see the logs in {self.directory}")

    def kill(self, *nodes: int) -> None:
        """Kills nodes with SIGKILL."""
        self.kvctl("fault", "kill", *map(str, nodes))

    def restart(self, *nodes: int) -> None:
        """Starts killed nodes again, with their data and ports."""
        self.kvctl("fault", "start", *map(str, nodes))

    def pause(self, *nodes: int) -> None:
        """Freezes nodes with SIGSTOP. Their connections stay open."""
        self.kvctl("fault", "pause", *map(str, nodes))

    def resume(self, *nodes: int) -> None:
        """Lets paused nodes continue."""
        self.kvctl("fault", "resume", *map(str, nodes))

    def drop_replies(self, count: int = 1) -> None:
        """Executes the next `count` writes, but drops their replies. Each retry counts as a write."""
        self.kvctl("fault", "drop-replies", str(count))

    def delay_requests(self, delay: Seconds) -> None:
        """Delays each read and write. A write is executed even if its client has given up."""
        self.kvctl("fault", "delay-requests", str(round(to_seconds(delay, "delay") * 1000)))

    def disconnect(self) -> None:
        """Breaks the connections of all clients once."""
        self.kvctl("fault", "disconnect")

    def heal(self) -> None:
        """Ends lost replies, delays and partitions. Nodes that are down or paused stay so."""
        self.kvctl("fault", "heal")

    def close(self) -> None:
        """Stops all nodes, and waits for them."""
        if self._process.returncode is None:
            self._process.communicate(b"\n")

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _find_kvctl() -> str:
    name = os.environ.get("SYNOD_KVCTL") or _find_in_wheel() or "kvctl"
    program = shutil.which(name)
    if program is None:
        hint = "install the wheel synod-programs, put kvctl and kvserver in PATH, or set SYNOD_KVCTL to kvctl"
        raise FileNotFoundError(f"can't find {name}: {hint}")
    return os.path.abspath(program)


def _find_in_wheel() -> str | None:
    """Editors run tests without activating the virtual environment, so `PATH` may lack its programs."""
    with suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("synod-programs") or ():
            if file.name == "kvctl":
                return shutil.which(str(file.locate()))
    return None
