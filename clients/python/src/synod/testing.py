"""A cluster of real processes on loopback, for tests."""

from __future__ import annotations

import importlib.metadata
import json
import numbers
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _link, _timeline
from ._client import Client
from ._tls import Tls
from ._values import Seconds, to_seconds

if TYPE_CHECKING:
    from . import aio

Argument = str | float | os.PathLike[str]

# Maximum wait for an election or a node. Many tests may share a slow machine.
_WAIT_S = 120

# Stops the demo when stdin has a line or ends. So no node outlives the tests, even if they are killed.
# Unlike --exit-with-stdin, this also works if a forked child keeps the pipe open.
_SUPERVISOR = '"$@" & exec >&-; read -r _; kill $! 2>/dev/null; wait'


class Cluster:
    """Runs `kvctl demo` with further `arguments`, such as `--redis`. Node N is `endpoints[N - 1]`.

    The data stays in `directory`. Without one, the demo removes its data at the end, even if this process is killed.
    With `--tls`, `tls` has the files of the user `admin`. A method that can't do what it is asked raises an exception.
    """

    def __init__(self, directory: str | Path | None = None, *arguments: Argument) -> None:
        if isinstance(directory, str) and directory.startswith("--"):
            raise ValueError(f"the first argument is a directory: write Cluster(None, {directory!r}, …)")
        self._program = _find_kvctl()
        # A paused node can't report or end the faults of its links, so `pause` notes who has some.
        self._had_link_faults: dict[int, bool] = {}
        self._clients: list[Client] = []
        self._faulty_links: set[_link.Link] = set()
        self.endpoints: list[str] = []
        log = None
        if directory is not None:
            directory = Path(directory).resolve()
            directory.mkdir(parents=True, exist_ok=True)
            arguments = ("--data-dir", str(directory), *arguments)
            log = directory / "demo.log"
        # The developer's variables may name a real cluster.
        self._env = {key: value for key, value in os.environ.items() if not key.startswith(("KVCTL_", "KVSERVER_"))}
        self._env |= {"KVCTL_CONFIG": os.devnull, "KVCTL_TIMEOUT": "60s"}
        demo = ["-o", "json", "demo", "--no-shell", "--base-port", "0", *map(_to_text, arguments)]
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
        self.endpoints = self._demo["endpoints"]
        _link.endpoints.update(self.endpoints)
        self.directory = Path(self._demo["nodes"][0]["data_dir"]).parents[1]
        files = (self.directory / "certs" / name for name in ("ca.pem", "admin.pem", "admin.key"))
        self.tls = Tls(*files) if "--tls" in demo else None

    @cached_property
    def redis(self) -> str:
        """The gateway's `HOST:PORT`."""
        if "redis" not in self._demo:
            raise AttributeError('there is no gateway: pass "--redis", with the fixture in @pytest.mark.synod(…)')
        return str(self._demo["redis"])

    def client(self, **options: Any) -> Client:
        """Returns a new client with the cluster's endpoints and `tls`, and further options. `close` closes it too."""
        client = Client(self.endpoints, **{"tls": self.tls, **options})
        self._clients.append(client)
        return client

    def kvctl(self, *arguments: Argument) -> str:
        """Runs a command of `kvctl` on this cluster, and returns its output."""
        words = [_to_text(argument) for argument in arguments]
        env = self._env | {"KVCTL_DEMO": str(self.directory)}
        done = subprocess.run([self._program, *words], env=env, input="", capture_output=True, encoding="utf-8")
        if done.returncode:
            raise RuntimeError(f"kvctl {' '.join(words)} exited with {done.returncode}: {done.stderr}")
        if "fault" in words[:3] and "list" not in words:
            _timeline.add_fault(" ".join(words[words.index("fault") + 1 :]))
        return done.stdout

    def leader(self, group: int = 1) -> int:
        """Returns the node that leads `group`. It waits up to two minutes for an election."""
        deadline = time.monotonic() + _WAIT_S
        while time.monotonic() < deadline:
            # The command fails if no node answers in time.
            with suppress(RuntimeError):
                status = json.loads(self.kvctl("-o", "json", "status"))
                leaders = {row["id"]: row["leader"] for row in status["groups"]}
                if leaders.get(group):
                    return int(leaders[group])
                # Only the shardmaster knows the groups whose nodes are all down.
                if members := status.get("members"):
                    groups = sorted({*leaders, *(row["group"] for row in members["groups"])})
                    if group not in groups:
                        raise ValueError(f"there is no group {group!r}: the groups are {groups}")
            time.sleep(0.05)
        raise TimeoutError(f"group {group} has no leader: see the logs in {self.directory}")

    def crash(self, *nodes: int) -> None:
        """Kills nodes with SIGKILL."""
        self.kvctl("fault", "kill", *nodes)

    def kill(self, *nodes: int) -> None:
        """The same as `crash`."""
        self.crash(*nodes)

    def restart(self, *nodes: int) -> None:
        """Stops those of the nodes that are up with SIGTERM. Then starts all, with their data and ports."""
        # A role would name another node after the stop.
        if {"leader", "follower"} & {str(node).lower() for node in nodes}:
            raise ValueError("restart takes the ids of nodes, such as the result of leader()")
        # A node keeps the faults of its links only in memory.
        faults = {fault for row in self._list_nodes() for fault in _link_faults(row)}
        self.kvctl("fault", "stop", *nodes)
        self.kvctl("fault", "start", *nodes)
        if faults:
            self._wait_for_answers()
        for fault in faults:
            self.kvctl("fault", *fault)

    def pause(self, *nodes: int) -> None:
        """Freezes nodes with SIGSTOP. Their connections stay open."""
        rows = self._list_nodes()
        _reject(rows, nodes, "down")
        self.kvctl("fault", "pause", *nodes)
        self._had_link_faults |= {row["id"]: bool(_link_faults(row)) for row in rows if row["links"]}

    def resume(self, *nodes: int) -> None:
        """Lets paused nodes continue."""
        _reject(self._list_nodes(), nodes, "down")
        self.kvctl("fault", "resume", *nodes)

    def isolate(self, node: int) -> None:
        """Drops all messages between a node and the other nodes. Clients still reach it."""
        self._check_links([node])
        self.kvctl("fault", "isolate", node)

    def partition(self, a: Collection[int], b: Collection[int]) -> None:
        """Drops all messages between the nodes of `a` and those of `b`. Clients still reach all nodes."""
        self._check_links([*a, *b])
        self.kvctl("fault", "partition", "|".join(",".join(map(str, side)) for side in (a, b)))

    def one_way(self, sender: int, receiver: int) -> None:
        """Drops all messages from `sender` to `receiver`."""
        self._check_links([sender, receiver])
        self.kvctl("fault", "oneway", sender, receiver)

    def slow(self, a: int, b: int, delay: Seconds) -> None:
        """Delays all messages between two nodes, in each direction, by at most a minute."""
        self._check_links([a, b])
        self.kvctl("fault", "slow", a, b, _to_delay_ms(delay))

    def lossy(self, percent: int) -> None:
        """Drops this percentage of all messages between nodes."""
        self._check_links([node["id"] for node in self._demo["nodes"]])
        self.kvctl("fault", "loss", percent)

    def drop_replies(self, count: int = 1) -> None:
        """Executes the next `count` writes, but drops their replies. Each retry counts as a write."""
        self.kvctl("fault", "drop-replies", count)

    def lose_next_reply(self, client: Client | aio.Client) -> None:
        """Executes the client's next call that may write, but fails it with an unknown outcome.

        The call ends as if none of its attempts had got a reply, but without waiting for its timeout. Reads and the
        requests of locks don't count.
        """
        self._begin_fault(client, "loses the reply to its next write").losses.append(None)

    def cut_off(self, client: Client | aio.Client) -> None:
        """Breaks the connections of one client, and lets its new ones fail. Its locks expire."""
        self._begin_fault(client, "is cut off").is_cut = True
        transport = client._caller.transport
        for node in transport.nodes.all:
            transport.abandon(node)

    def delay_requests(self, delay: Seconds, *, client: Client | aio.Client | None = None) -> None:
        """Delays each read and write, of one client or of all. A write is executed even after its timeout."""
        delay_ms = _to_delay_ms(delay)
        if client is None:
            self.kvctl("fault", "delay-requests", delay_ms)
        else:
            self._begin_fault(client, f"has its requests delayed by {delay_ms} ms").delay_s = delay_ms / 1000

    def disconnect(self) -> None:
        """Breaks the connections of all clients once, except those to paused nodes."""
        self.kvctl("fault", "disconnect")

    def heal(self) -> None:
        """Ends the faults of links and of clients. Nodes that are down or paused stay so."""
        _reject(self._list_nodes(), [node for node, had in self._had_link_faults.items() if had], "paused")
        self.kvctl("fault", "heal")
        self._had_link_faults.clear()
        while self._faulty_links:
            self._faulty_links.pop().heal()

    def close(self) -> None:
        """Closes the results of `client`, stops all nodes, and waits for them."""
        while self._clients:
            self._clients.pop().close()
        if self._process.returncode is None:
            _link.endpoints.difference_update(self.endpoints)
            self._process.communicate(b"\n")

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin_fault(self, client: Client | aio.Client, description: str) -> _link.Link:
        if not hasattr(client, "_caller"):
            raise TypeError(f"this fault hits a synod.Client or a synod.aio.Client, not {type(client).__name__}")
        transport = client._caller.transport
        if not (transport.link and any(node.address in self.endpoints for node in transport.nodes.all)):
            raise ValueError("the client has none of this cluster's endpoints: create it with `client` or `endpoints`")
        _timeline.add_fault(f"{transport.link.name} {description}")
        self._faulty_links.add(transport.link)
        return transport.link

    def _list_nodes(self) -> list[dict[str, Any]]:
        return list(json.loads(self.kvctl("-o", "json", "fault", "list"))["nodes"])

    def _wait_for_answers(self) -> None:
        """Without a majority, `kvctl fault start` returns before the node listens."""
        deadline = time.monotonic() + _WAIT_S
        while any(row["process"] == "runs" and not row["links"] for row in self._list_nodes()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"a running node doesn't answer: see the logs in {self.directory}")
            time.sleep(0.05)

    def _check_links(self, nodes: list[int]) -> None:
        """Raises if `kvctl` would accept a fault of these nodes' links without injecting all of it."""
        if len(self.endpoints) == 1:
            raise ValueError("a cluster of one node has no links")
        if len(set(nodes)) < len(nodes):
            raise ValueError(f"a node is named twice in {nodes}")
        _reject(self._list_nodes(), nodes, "down", "paused")


def _reject(rows: list[dict[str, Any]], nodes: Iterable[int], *states: str) -> None:
    """Raises if one of the nodes is in one of these states. `kvctl` would skip it."""
    names = {str(node).removeprefix("n") for node in nodes}
    for row in rows:
        if str(row["id"]) in names and row["process"] in states:
            remedy = "resume" if row["process"] == "paused" else "restart"
            raise RuntimeError(f"node {row['id']} is {row['process']}: {remedy} it first")


def _link_faults(row: dict[str, Any]) -> list[tuple[Argument, ...]]:
    """Returns the arguments of `kvctl fault` that inject the faults of a node's links. Only a running node has them."""
    node = row["id"]
    links = row["links"]
    if not links:
        return []
    faults: list[tuple[Argument, ...]] = [("loss", links["loss_percent"])] if links["loss_percent"] else []
    faults += [("oneway", node, other) for other in links["mute_to"]]
    faults += [("oneway", other, node) for other in links["deaf_to"]]
    faults += [("slow", *sorted([node, link["node"]]), link["delay_ms"]) for link in links["slow"]]
    return faults


def _to_text(argument: Argument) -> str:
    if isinstance(argument, str | bytes | os.PathLike):
        return os.fsdecode(argument)
    if isinstance(argument, bool) or not isinstance(argument, numbers.Number):
        raise TypeError(f"arguments of kvctl are text, numbers or paths, not {type(argument).__name__}")
    return str(argument)


def _to_delay_ms(delay: Seconds) -> int:
    seconds = to_seconds(delay, "delay")
    if seconds < 0:
        raise ValueError(f"delay is 0 or more seconds, not {seconds}")
    # For kvctl, 0 ends the delay.
    return max(1, round(seconds * 1000)) if seconds else 0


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
