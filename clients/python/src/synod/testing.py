"""A cluster of real processes on loopback, for tests."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

# Stops the demo when stdin has a line or ends. So no node outlives the tests, even if they are killed.
_SUPERVISOR = '"$@" & exec >&-; read -r _; kill $! 2>/dev/null; wait'


class Cluster:
    """Runs `kvctl demo` in `directory`, with further `arguments` such as `--tls`. Node N is `endpoints[N - 1]`."""

    def __init__(self, directory: str | Path, *arguments: str) -> None:
        name = os.environ.get("SYNOD_KVCTL") or "kvctl"
        program = shutil.which(name)
        if program is None:
            raise FileNotFoundError(f"can't find {name}: put kvctl and kvserver in PATH, or set SYNOD_KVCTL to kvctl")
        self._program = os.path.abspath(program)
        self.directory = Path(directory).resolve()
        self.directory.mkdir(parents=True, exist_ok=True)
        # The developer's variables may name a real cluster.
        self._env = {key: value for key, value in os.environ.items() if not key.startswith(("KVCTL_", "KVSERVER_"))}
        self._env |= {"KVCTL_CONFIG": os.devnull, "KVCTL_TIMEOUT": "60s"}
        demo = ["-o", "json", "demo", "--no-shell", "--base-port", "0", "--data-dir", str(self.directory), *arguments]
        log = self.directory / "demo.log"
        with log.open("wb") as stderr:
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
                raise RuntimeError(f"the cluster didn't start: {log.read_text()}")
            self.endpoints: list[str] = json.loads(ready)["endpoints"]
        except BaseException:
            self.close()
            raise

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

    def close(self) -> None:
        """Stops all nodes, and waits for them."""
        if self._process.returncode is None:
            self._process.communicate(b"\n")

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
