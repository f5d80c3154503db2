"""Connects to the nodes, and makes single attempts."""

from __future__ import annotations

import math
import os
import re
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any, NoReturn

import grpc

from . import _replies, _streams
from ._budget import RetryBudget
from ._clock import now
from ._errors import ClosedError, Error, Outcome, PreconditionError, translate
from ._routes import Connection, Lane, Node, Nodes
from ._threads import Flag, Result, shield
from ._tls import Tls, read_pems

# Maximum size of a message, as in the nodes. Every valid request and response fits.
MESSAGE_BYTES_MAX = 18 << 20
# Minimum time that a deadline must leave for a health check, if its timeout is to show that the node is silent.
_SILENCE_S_MIN = 0.5
_HEALTH_CHECK = "/grpc.health.v1.Health/Check"
_FORK_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
_TIMELINE_KEY = "synod-timeline"
_FAILED_OVER = "the mirror has failed over, and may lack writes that this client has seen: create a new client"
_OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
    # A hidden retry could report "not executed" for a write whose first attempt took effect.
    ("grpc.enable_retries", 0),
    # A new channel must not inherit the broken connection or the backoff of an old one.
    ("grpc.use_local_subchannel_pool", 1),
    _streams.CHANNEL_OPTION,
]


class Transport:
    """The state that the calls of a client share. It connects at the first attempt."""

    # The process that has started gRPC. A forked child that uses gRPC can crash both itself and its parent.
    _grpc_pid: int | None = None

    def __init__(self, endpoints: str | Iterable[str], tls: Tls | str | Path | None, token: str | None) -> None:
        self.nodes = Nodes(_parse(endpoints))
        self.endpoint_count = len(self.nodes.all)
        if tls and not isinstance(tls, Tls | str | os.PathLike):
            raise TypeError(f"tls is a synod.Tls, or the path of the authority's PEM file, not {type(tls).__name__}")
        if tls == "":
            raise ValueError("tls is an empty path: is a variable unset?")
        self._pems = read_pems(tls if isinstance(tls, Tls) else Tls(tls)) if tls else None
        if not isinstance(token, str | None):
            raise TypeError(f"token is the text of a token as str, not {type(token).__name__}")
        if token is not None and not re.fullmatch(r"[ -~]+", token.strip()):
            raise ValueError("a token is one line of ASCII text")
        self._authorization = (("authorization", f"Bearer {token.strip()}"),) if token else ()
        addresses = frozenset(node.address for node in self.nodes.all)
        self.replies = _replies.find((addresses, self._pems, self._authorization))
        self._timeline: str | bytes | None = None
        # It stays set, so that the client never returns to an old primary that is still running.
        self.has_failed_over = False
        self.retry_budget = RetryBudget()
        self.closed = Flag()
        # Only shielded work takes it. It is reentrant for a signal handler in a process that can start no worker.
        self._mutex = threading.RLock()
        self._channels: weakref.WeakSet[grpc.Channel] = weakref.WeakSet()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client, lock or watch can't be pickled: create a Client in each process")

    @property
    def metadata(self) -> _streams.Metadata:
        if self._timeline is None:
            return self._authorization
        return (*self._authorization, (_TIMELINE_KEY, self._timeline))

    def adopt_timeline(self, call: grpc.Call) -> None:
        """Keeps the timeline of the first response. Calls that began before it had none, so no node checked them."""
        timeline = dict(call.initial_metadata() or ()).get(_TIMELINE_KEY)
        with self._mutex:
            if self._timeline is None:
                self._timeline = timeline
            elif timeline not in (None, self._timeline):
                self.has_failed_over = True
                raise PreconditionError("ANOTHER_CLUSTER", _FAILED_OVER, Outcome.UNKNOWN)

    def check_open(self) -> None:
        if self.is_forked():
            raise ClosedError("FORKED", "gRPC doesn't survive a fork: fork before the first call, or use 'spawn'")
        if self.closed.is_set():
            raise ClosedError("CANCELLED", "the client is closed")
        if self.has_failed_over:
            raise PreconditionError("ANOTHER_CLUSTER", _FAILED_OVER)

    def is_forked(self) -> bool:
        return Transport._grpc_pid not in (None, os.getpid())

    def attempt(
        self, node: Node, lane: Lane, timeout: float, time_left: float, send: Callable[[Connection, float], Result]
    ) -> Result:
        """Runs `send` with a connection and its timeout, and translates its failure.

        A node must first answer a health check, as gRPC doesn't report whether it has sent a failed request. Only small
        first attempts on a proven connection go without one.
        """
        self.check_open()
        deadline = now() + time_left
        connection = node.find_connection(lane)
        if not (connection and lane is Lane.FIRST and connection.answered_at > -math.inf):
            connection = shield(lambda: self._connect(node, lane, timeout, deadline))

        def run() -> Result:
            with self._translating(node, lane, connection):
                return send(connection, min(timeout, deadline - now()))

        return shield(run)

    def record(self, error: Error) -> Error:
        """Notices if an error ends all calls of the client, and returns it."""
        if error.code == "ANOTHER_CLUSTER":
            self.has_failed_over = True
        return error

    def close(self) -> None:
        if self.is_forked():
            return
        self.closed.set()
        if Transport._grpc_pid:
            shield(self._close_channels)

    def reopen(self) -> Transport:
        """Returns an open copy for the cleanup after `close`. It begins at the node that this one would use."""
        first = self.nodes.choose()
        others = [node.address for node in self.nodes.all if node is not first]
        spare = Transport([first.address, *others], None, None)
        spare._pems = self._pems
        spare._authorization = self._authorization
        spare._timeline = self._timeline
        spare.has_failed_over = self.has_failed_over
        return spare

    def _connect(self, node: Node, lane: Lane, timeout: float, deadline: float) -> Connection:
        began = now()
        connection = self._open(node, lane)
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = connection.channel.unary_unary(_HEALTH_CHECK)
        try:
            with self._translating(node, lane, connection):
                check(b"", min(timeout, deadline - began))
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            had_time = error.code != "TIMEOUT" or deadline - began >= min(timeout, _SILENCE_S_MIN)
            if had_time and node.served_at < began:
                node.silent_at = now()
                node.avoid()
            raise
        # A check with less time may have given the connection up.
        node.connections.setdefault(lane, connection)
        return connection

    @contextmanager
    def _translating(self, node: Node, lane: Lane, connection: Connection) -> Iterator[None]:
        """Translates the failure of a call, and gives the connection up if it may be broken."""
        began = now()
        connection.calls.append(None)
        try:
            yield
        except grpc.RpcError as failure:
            details: Iterable[Any] = failure.trailing_metadata() or ()
            if any(item.key == "synod-code" for item in details):
                connection.answered_at = now()
            elif failure.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or connection.answered_at < began:
                with self._mutex:
                    if node.connections.get(lane) is connection:
                        node.connections.pop(lane, None)
            raise self.record(translate(failure.code(), failure.details(), details, node.address)) from None
        except ValueError:
            # This is how gRPC reports a closed channel.
            if not self.closed.is_set():
                raise
            raise ClosedError("CANCELLED", "the client is closed", Outcome.UNKNOWN) from None
        finally:
            connection.calls.pop()
        connection.answered_at = now()

    def _open(self, node: Node, lane: Lane) -> Connection:
        with self._mutex, nullcontext() if Transport._grpc_pid else _without_fork_handlers():
            Transport._grpc_pid = os.getpid()
            self.check_open()
            if connection := node.find_connection(lane):
                return connection
            if self._pems:
                channel = grpc.secure_channel(node.address, grpc.ssl_channel_credentials(*self._pems), _OPTIONS)
            else:
                channel = grpc.insecure_channel(node.address, _OPTIONS)
            self._channels.add(channel)
            connection = node.connections[lane] = Connection(channel)
            return connection

    def _close_channels(self) -> None:
        with self._mutex:
            channels = list(self._channels)
            self._channels.clear()
        for channel in channels:
            channel.close()


def _parse(endpoints: str | Iterable[str]) -> list[str]:
    parts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    addresses = [str(part).strip() for part in parts]
    for address in addresses or [""]:
        match = re.fullmatch(r"(?:[\w.-]+|\[[\w:.%]+\]):(\d+)", address)
        if not match or not 0 < int(match[1]) < 65536:
            raise ValueError(f"an endpoint is HOST:PORT, such as 127.0.0.1:7101, not {address!r}")
    return addresses


@contextmanager
def _without_fork_handlers() -> Iterator[None]:
    """Keeps gRPC from starting threads in forked children, which can crash them before they make any call.

    gRPC reads the variable when it starts. Other programs that this one runs don't inherit it.
    """
    if _FORK_VARIABLE in os.environ:
        yield
        return
    os.environ[_FORK_VARIABLE] = "0"
    try:
        yield
    finally:
        os.environ.pop(_FORK_VARIABLE, None)
