"""Measures the Python client, and the CPU time of the consensus thread per unary put, in turn with another build.

Usage: calls.py PROGRAMS BASELINE_PROGRAMS BASELINE_PACKAGE [--rounds 5] [--seconds 2] [--only python|unary]

The first two are directories with kvctl and kvserver, and the third is the baseline's clients/python/src. Needs Linux,
grpcio and protobuf. Every round starts new clusters of three nodes.
"""

import argparse
import asyncio
import json
import os
import random
import selectors
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1] / "clients/python/src"
# A child process runs the load with the package of its build.
sys.path.insert(0, os.environ.get("MEASURED_PACKAGE", str(PACKAGE)))
import synod  # noqa: E402
from synod.generated import synod_pb2 as pb  # noqa: E402
from synod.testing import Cluster  # noqa: E402

KEYS = [b"key-%012d" % number for number in range(10_000)]
VALUE = os.urandom(100)
WARM_UP_S = 0.4
DATA, HEADERS, RESET, SETTINGS, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8


def put_from_python(endpoint: str, threads: int, batch_size: int, seconds: float) -> float:
    """Returns puts per second. With a `batch_size` of 1, the threads call `put`."""
    start = time.monotonic() + WARM_UP_S

    def work(_: int) -> int:
        count = 0
        while True:
            if batch_size == 1:
                client.put(random.choice(KEYS), VALUE)
            else:
                batch = synod.Batch()
                for key in random.choices(KEYS, k=batch_size):
                    batch.put(key, VALUE)
                client.batch(batch)
            elapsed = time.monotonic() - start
            if elapsed > seconds:
                return count
            count += batch_size * (elapsed > 0)

    with synod.Client(endpoint) as client, ThreadPoolExecutor(threads) as pool:
        client.put(KEYS[0], VALUE)
        return sum(pool.map(work, range(threads))) / seconds


async def put_from_tasks(endpoint: str, tasks: int, seconds: float) -> float:
    """Returns puts per second."""
    start = time.monotonic() + WARM_UP_S

    async def work() -> int:
        count = 0
        while True:
            await client.put(random.choice(KEYS), VALUE)
            elapsed = time.monotonic() - start
            if elapsed > seconds:
                return count
            count += elapsed > 0

    async with synod.aio.Client(endpoint) as client:
        return sum(await asyncio.gather(*(work() for _ in range(tasks)))) / seconds


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


class Connection:
    """Keeps 32 unary puts in flight. It writes HTTP/2 itself, because grpcio is too slow to load a node."""

    def __init__(self, endpoint: str, messages: list[bytes]) -> None:
        host, port = endpoint.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        window = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + window)
        self.messages = messages
        self.stream = -1
        self.unread = b""
        fields = {":path": "/synod.v1.Kv/Put", ":authority": host, "content-type": "application/grpc", "te": "trailers"}
        # The first call adds the fields to the table of HPACK, and later ones refer to them.
        literals = "".join(f"@{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items())
        self.send(1, literals.encode())
        self.send(31)

    def send(self, count: int, fields: bytes = b"\xc1\xc0\xbf\xbe") -> None:
        frames: list[bytes] = []
        for message in random.choices(self.messages, k=count):
            self.stream += 2
            frames += frame(HEADERS, 4, self.stream, b"\x83\x86" + fields), frame(DATA, 1, self.stream, message)
        self.socket.sendall(b"".join(frames))

    def receive(self) -> int:
        """Replaces the calls that have ended. Returns the number of successful ones: only they have a message."""
        data = self.unread + self.socket.recv(1 << 16)
        at = ended = succeeded = 0
        while at + 9 <= len(data) and (end := at + 9 + int.from_bytes(data[at : at + 3], "big")) <= len(data):
            kind, flag = data[at + 3], data[at + 4] & 1
            assert kind not in (RESET, GO_AWAY), data[at:end]
            if kind == SETTINGS and not flag:
                self.socket.sendall(frame(SETTINGS, 1, 0))
            ended += kind == HEADERS and flag
            succeeded += kind == DATA
            at = end
        self.unread = data[at:]
        self.send(ended)
        return succeeded


def put_unary(endpoint: str, pid: int, seconds: float) -> tuple[float, float]:
    """Returns the µs of the node's main thread per put of 256 callers, and the puts per second."""
    requests = (pb.PutRequest(key=key, value=VALUE).SerializeToString() for key in KEYS)
    messages = [struct.pack(">BI", 0, len(request)) + request for request in requests]
    connections = [Connection(endpoint, messages) for _ in range(8)]

    def load(seconds: float) -> tuple[int, int]:
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            count += sum(key.data.receive() for key, _ in selector.select(1))
        return count, int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0])

    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection.socket, selectors.EVENT_READ, connection)
        _, before_ns = load(WARM_UP_S)
        count, after_ns = load(seconds)
    for connection in connections:
        connection.socket.close()
    return (after_ns - before_ns) / 1000 / count, count / seconds


def start(directory: str, programs: Path, groups: int, threads: int | None = None) -> Cluster:
    launcher = Path(directory, "kvctl")
    setting = f"KVSERVER_LIMITS__THREADS={threads}" if threads else ""
    launcher.write_text(f'#!/bin/sh\nexec env {setting} "{programs.resolve()}/kvctl" "$@"\n')
    launcher.chmod(0o755)
    os.environ["SYNOD_KVCTL"] = str(launcher)
    return Cluster(Path(directory, "data"), "--groups", str(groups))


def measure_python(args: argparse.Namespace, is_new: bool) -> dict[str, float]:
    """The client's node leads one of two groups, and forwards the other half of the puts."""
    programs, package = (args.programs, PACKAGE) if is_new else (args.baseline, args.baseline_package)
    with tempfile.TemporaryDirectory() as directory, start(directory, programs, 2) as cluster:
        node = cluster.leader(1)
        if cluster.leader(2) == node:
            cluster.kvctl("member", "transfer-leader", "--group", "2", "--to", str(node % 3 + 1))

        def run(threads: int, batch_size: int, seconds: float) -> float:
            arguments = (cluster.endpoints[node - 1], threads, batch_size, seconds)
            command = [sys.executable, "-c", f"import calls; print(calls.put_from_python{arguments})"]
            env = os.environ | {"MEASURED_PACKAGE": str(package.resolve())}
            return float(subprocess.check_output(command, env=env, cwd=Path(__file__).parent))

        def run_tasks(tasks: int) -> float:
            return asyncio.run(put_from_tasks(cluster.endpoints[node - 1], tasks, args.seconds)) if is_new else threaded

        threaded = run(64, 1, args.seconds)
        return {
            "puts/s, 1 Python thread": run(1, 1, args.seconds / 4),
            "puts/s, 64 Python threads": threaded,
            "puts/s, 64 asyncio tasks (baseline: 64 threads)": run_tasks(64),
            "puts/s, 2,000 asyncio tasks (baseline: 64 threads)": run_tasks(2000),
            "puts/s, 4 threads with batches of 500 (baseline: 64 threads)": run(4, 500, args.seconds)
            if is_new
            else threaded,
        }


def measure_unary(args: argparse.Namespace, is_new: bool) -> dict[str, float]:
    programs, threads = (args.programs, 2) if is_new else (args.baseline, None)
    with tempfile.TemporaryDirectory() as directory, start(directory, programs, 1, threads) as cluster:
        index = cluster.leader() - 1
        pid = json.loads((cluster.directory / "demo.json").read_text())["nodes"][index]["pid"]
        us, rate = put_unary(cluster.endpoints[index], pid, args.seconds)
        return {"µs of the consensus thread per unary put, one client thread": us, "unary puts/s meanwhile": rate}


def summarize(values: list[float]) -> str:
    digits = 0 if min(values) >= 100 else 2
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("programs", "baseline", "baseline_package"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--only", choices=["python", "unary"])
    args = parser.parse_args()
    rows: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    for name, measure in (("python", measure_python), ("unary", measure_unary)):
        for number in range(args.rounds if args.only in (None, name) else 0):
            for is_new in (True, False) if number % 2 else (False, True):
                for row, value in measure(args, is_new).items():
                    rows[row][is_new].append(value)
    print("| work | baseline | this build | ratio |\n|---|---|---|---|")
    for row, (old, new) in rows.items():
        ratios = [after / before for before, after in zip(old, new, strict=True)]
        print(f"| {row} | {summarize(old)} | {summarize(new)} | {summarize(ratios)} |")


if __name__ == "__main__":
    main()
