"""Waits for conditions, runs programs, and puts a faulty relay in front of a node."""

import subprocess
import sys
import textwrap
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

import synod
from synod.generated import synod_pb2 as pb

PACKAGE = Path(__file__).parents[1]
# Only a test that fails waits this long.
TIMEOUT_S = 120
# The calls with which a client checks a node.
PROBES = ("Check", "Connect")


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.01)


def next_event(watch: synod.Watch) -> synod.Event:
    event = watch.poll(TIMEOUT_S)
    assert event
    return event


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def program(endpoints: list[str], code: str, *, before_import: str = "") -> Iterator[subprocess.Popen[str]]:
    """Runs code that has a `client` in another process."""
    start = f"{before_import}\nimport os, signal, sys, synod\nclient = synod.Client({endpoints}, timeout={TIMEOUT_S})\n"
    # A shell starts background jobs with SIGINT ignored.
    start += "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    command = [sys.executable, "-uc", start + textwrap.dedent(code)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@dataclass
class Fault:
    """An error response. Without a `code`, it looks like a broken connection."""

    status: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE
    code: str = ""
    outcome: str = "not executed"
    executes: bool = False
    hangs: bool = False
    metadata: tuple[tuple[str, str], ...] = ()
    # Number of results of an executed batch that arrive before the error.
    results: int = 0


class Relay(grpc.GenericRpcHandler):
    """Passes calls on to a node. Each write takes the next fault, and all calls of `broken` methods fail.

    It passes on no headers, so a client sees a node of release 0.6.0.
    """

    def __init__(self, node: str) -> None:
        self.faults: deque[Fault | None] = deque()
        self.broken: dict[str, Fault] = {}
        self.writes: list[bytes] = []
        self.change_greeting: Callable[[pb.ServerFrame], object] = lambda _: None
        self.change_page: Callable[[pb.ScanResponse], object] = lambda _: None
        # The method and the client's address of each call.
        self.calls: list[tuple[str, str]] = []
        self.channel = grpc.insecure_channel(node, [("grpc.enable_http_proxy", 0)])
        self.server = grpc.server(ThreadPoolExecutor(8), [self])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def sessions(self) -> set[bytes]:
        return {pb.IncrRequest.FromString(write).session.client for write in self.writes}

    def count(self, method: str) -> int:
        return sum(name == method for name, _ in self.calls)

    def close(self) -> None:
        self.server.stop(None).wait()
        self.channel.close()

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        return grpc.unary_stream_rpc_method_handler(
            lambda request, context: self.relay(details.method, request, context)
        )

    def relay(self, path: str, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        method = path.rpartition("/")[2]
        self.calls.append((method, context.peer()))
        fault = self.broken.get(method)
        if method not in (*PROBES, "Get", "Ttl", "Wait"):
            self.writes.append(request)
            fault = self.faults.popleft() if self.faults else fault
        call: grpc.UnaryStreamMultiCallable[bytes, bytes] = self.channel.unary_stream(path)
        if not fault:
            try:
                passed: Any = call(request)
                context.add_callback(passed.cancel)
                if method == "Connect":
                    frame = pb.ServerFrame.FromString(next(passed))
                    self.change_greeting(frame)
                    passed = [frame.SerializeToString()]
                if method == "Scan":
                    page = pb.ScanResponse.FromString(b"".join(passed))
                    self.change_page(page)
                    passed = [page.SerializeToString()]
                yield from passed
            except grpc.RpcError as error:
                details: Any = error.trailing_metadata()
                context.set_trailing_metadata(details)
                context.abort(error.code(), error.details() or "")
            return
        if fault.executes:
            responses = b"".join(call(request))
            if fault.results:
                results = pb.BatchResponse.FromString(responses).results[: fault.results]
                yield pb.BatchResponse(results=results).SerializeToString()
        if fault.hangs:
            until(lambda: not context.is_active())
        if fault.code:
            refusal = (("synod-code", fault.code), ("synod-outcome", fault.outcome))
            context.set_trailing_metadata(refusal + fault.metadata)
        context.abort(fault.status, "injected")
