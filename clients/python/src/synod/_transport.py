"""Connects to the nodes, and makes single attempts."""

from __future__ import annotations

import copy
import os
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, NoReturn

import grpc

from . import _link, _replies, _silence, _streams
from ._budget import RetryBudget
from ._clock import now
from ._errors import ClosedError, Error, Outcome, UnavailableError, translate
from ._identity import CLUSTER_KEY, TIMELINE_KEY, Identity
from ._log_time import LogTime
from ._routes import ENDLESS_LANES, Connection, Lane, Node, Nodes
from ._search import Search
from ._survey import Greeting, Survey
from ._threads import Flag, Result, has_eventlet, shield, try_start
from ._tls import Tls, read_pems
from .generated import synod_pb2 as pb

# Maximum size of a message, as in the nodes. Every valid request and response fits.
MESSAGE_BYTES_MAX = 18 << 20
# Minimum time that a deadline must leave for a probe, if its timeout is to show that the node is silent.
_SILENCE_S_MIN = 0.5
# Time for which calls share a search for a node. It limits the greetings that many failed calls cause.
_SEARCH_SHARED_S = 1.0
_HEALTH_SERVICE = "grpc.health.v1.Health"
# The statuses with which gRPC itself, or a proxy, reports that a node hasn't answered.
_UNANSWERED = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED)
_FORK_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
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
        # The tokens of the scans' snapshots that aren't released yet.
        self.snapshots: set[bytes] = set()
        self.identity = Identity()
        self.log_time = LogTime()
        self._survey: Survey | None = None
        self._search: Search | None = None
        self.retry_budget = RetryBudget()
        self.closed = Flag()
        self.link = None if addresses.isdisjoint(_link.endpoints) else _link.Link()
        # Only shielded work takes it. It is reentrant for a signal handler in a process that can start no worker.
        self._mutex = threading.RLock()
        # With one endpoint, calls can't leave a silent node.
        self.is_monitored = self.endpoint_count == 1

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client, lock or watch can't be pickled: create a Client in each process")

    @property
    def metadata(self) -> _streams.Metadata:
        return self._authorization + self.identity.metadata

    def read_headers(self, connection: Connection, call: grpc.Call) -> None:
        """Fails if a response comes from another timeline."""
        headers = dict(call.initial_metadata() or ())
        connection.checks_cluster = CLUSTER_KEY in headers
        if TIMELINE_KEY in headers:
            with self._mutex:
                self.identity.adopt_timeline(int(headers[TIMELINE_KEY]))

    def check_open(self) -> None:
        if self.is_forked():
            raise ClosedError("FORKED", "gRPC doesn't survive a fork: fork before the first call, or use 'spawn'")
        if self.closed.is_set():
            raise ClosedError("CANCELLED", "the client is closed")
        self.identity.check()

    def is_forked(self) -> bool:
        return Transport._grpc_pid not in (None, os.getpid())

    def attempt(
        self, node: Node, lane: Lane, timeout: float, time_left: float, send: Callable[[Connection, float], Result]
    ) -> Result:
        """Runs `send` with a connection and its timeout, and translates its failure.

        A node must first answer a greeting or a health check, as gRPC doesn't report whether it has sent a failed
        request. Only small first attempts and waits for locks go without either, if their connection is proven.
        """
        self.check_open()
        deadline = now() + time_left
        if lane in ENDLESS_LANES:
            return shield(lambda: self._attempt_endless(node, lane, timeout, deadline, send))
        connection = node.find_connection(lane)
        if not (connection and lane is Lane.FIRST and not connection.needs_greeting()):
            connection = shield(lambda: self._connect(node, lane, timeout, deadline))

        def run() -> Result:
            with self._translating(node, lane, connection):
                return send(connection, min(timeout, deadline - now()))

        return shield(run)

    def greet(self, node: Node, lane: Lane, timeout: float, time_left: float) -> None:
        """Learns the log time from a node, unless it has no replica."""
        self.check_open()
        deadline = now() + time_left
        shield(lambda: self._connect(node, lane, timeout, deadline, must_greet=True))

    def search(self, nodes: list[Node], timeout: float) -> Search | None:
        """Returns a recent search, or begins one without blocking. There is none without a cluster or a thread."""
        if self._search and now() - self._search.began < _SEARCH_SHARED_S:
            return self._search
        if not self.identity.id or has_eventlet():
            return None

        def greet(node: Node) -> pb.Hello:
            connection = self._open(node, Lane.RETRY)
            greeting = self._probe(node, Lane.RETRY, connection, timeout, now() + timeout, self._read_greeting)
            self._admit(node, greeting)
            return greeting.hello

        search = Search(nodes)
        if not try_start("synod-search", lambda: search.run(greet)):
            return None
        self._search = search
        return search

    def list_connections(self, node: Node) -> list[Connection]:
        with self._mutex:
            return list(node.opened)

    def ping(self, node: Node, timeout: float) -> bool:
        """Whether a node answers a health check, even with an error."""
        try:
            connection = self._open(node, Lane.PING)
        except Error:
            return False
        try:
            with _streams.stream(connection.channel, "Check", b"", timeout, (), _HEALTH_SERVICE) as call:
                list(call)
        except grpc.RpcError as failure:
            if failure.code() in _UNANSWERED and not _is_from_node(failure):
                self._drop(node, Lane.PING, connection)
                return False
        except ValueError:
            # This is how gRPC reports a closed channel.
            return False
        connection.answered_at = now()
        return True

    def abandon(self, node: Node) -> None:
        """Ends all attempts at a silent node. Their calls continue at another one."""
        with self._mutex:
            node.avoid()
            connections = self._take_connections(node)
            for connection in connections:
                connection.is_abandoned = True
        for connection in connections:
            connection.channel.close()

    def record(self, node: Node, error: Error) -> Error:
        """Notices if an error ends all calls of the client or corrects its log time, and returns it."""
        if error.code == "ANOTHER_CLUSTER" and not error._is_foreign:
            self.identity.has_failed_over = True
        self.log_time.hear_error(node.address, error)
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
        spare._mutex = self._mutex
        spare.identity = self.identity
        spare.log_time = self.log_time
        spare.link = self.link
        return spare

    def _attempt_endless(
        self, node: Node, lane: Lane, timeout: float, deadline: float, send: Callable[[Connection, float], Result]
    ) -> Result:
        """The call has its place on the connection from before its probe, since many calls may begin together."""
        greeting = None if self.identity.id else self._await_survey(node, lane, timeout, deadline)
        with self._mutex:
            connection = self._open(node, lane)
            connection.endless_calls += 1
        try:
            # A queue only gives advice, so a wait does no harm even if another cluster has taken the address.
            if lane is Lane.WATCH or not connection.is_admitted:
                self._prove(node, lane, connection, greeting, timeout, deadline)
            with self._translating(node, lane, connection):
                return send(connection, timeout)
        finally:
            with self._mutex:
                connection.endless_calls -= 1

    def _connect(
        self, node: Node, lane: Lane, timeout: float, deadline: float, *, must_greet: bool = False
    ) -> Connection:
        greeting = None if self.identity.id else self._await_survey(node, lane, timeout, deadline)
        connection = self._open(node, lane)
        self._prove(node, lane, connection, greeting, timeout, deadline, must_greet=must_greet)
        return connection

    def _prove(
        self,
        node: Node,
        lane: Lane,
        connection: Connection,
        greeting: Greeting | None,
        timeout: float,
        deadline: float,
        *,
        must_greet: bool = False,
    ) -> None:
        """Fails unless the node answers on this connection, and may serve the client. `greeting` is the survey's."""
        if greeting and greeting.connection is connection:
            self._admit(node, greeting)
        elif must_greet or connection.needs_greeting():
            self._admit(node, self._probe(node, lane, connection, timeout, deadline, self._read_greeting))
        else:
            self._probe(node, lane, connection, timeout, deadline, _check_health)

    def _await_survey(self, node: Node, lane: Lane, timeout: float, deadline: float) -> Greeting:
        """Chooses the client's cluster if any endpoint answers. Returns the greeting of `node`."""

        def greet(other: Node) -> Greeting:
            connection = self._open(other, lane)
            try:
                return self._probe(other, lane, connection, timeout, deadline, self._read_greeting)
            finally:
                if other is not node:
                    self._drop(other, lane, connection)

        new = Survey(self.nodes.all, timeout)
        with self._mutex:
            survey = self._survey = new if not self._survey or self._survey.is_over() else self._survey
        if survey is new:
            survey.begin(greet, self._admit_late)
        survey.wait(min(now() + timeout, deadline))
        with self._mutex:
            if not self.identity.id and survey.is_over() and (greetings := survey.find_greetings()):
                self.identity.choose({other.address: it.hello for other, it in greetings.items()})
                self._survey = None
                for other in self.nodes.all:
                    if other in greetings:
                        self._admit_late(other, greetings[other])
                    else:
                        other.silent_at = now()
        result = survey.results.get(node)
        if isinstance(result, Error):
            raise copy.copy(result)
        if not (result and self.identity.id):
            raise UnavailableError("TIMEOUT", f"{node.address}: no answer in time")
        return result

    def _admit_late(self, node: Node, greeting: Greeting) -> None:
        """Learns from a greeting for which no call waits. It may show a failover."""
        with self._mutex, suppress(Error):
            if self.identity.id:
                self._admit(node, greeting)

    def _admit(self, node: Node, greeting: Greeting) -> None:
        connection, hello, log_time = greeting
        with self._mutex:
            try:
                self.identity.admit(node.address, hello)
            except Error:
                connection.is_admitted = False
                raise
            connection.is_admitted = True
        # A node without a replica hears the time only in the answers to the calls that it forwards.
        has_replica = any(it.node == hello.node for group in hello.routing.groups for it in group.members)
        self.log_time.hear(node.address, log_time, is_current=has_replica)

    def _read_greeting(self, connection: Connection, timeout: float) -> Greeting:
        """Every user may open the stream of the Rust client, in every release."""
        channel = connection.channel
        with _streams.stream(channel, "Connect", b"", timeout, self._authorization, "synod.v1.Client") as call:
            frame = pb.ServerFrame.FromString(next(call, b""))
        if not frame.hello.cluster:
            raise UnavailableError("NO_LEADER", "the cluster doesn't exist yet: start a majority of its nodes")
        return Greeting(connection, frame.hello, frame.log_time)

    def _probe(
        self,
        node: Node,
        lane: Lane,
        connection: Connection,
        timeout: float,
        deadline: float,
        send: Callable[[Connection, float], Result],
    ) -> Result:
        """Runs a call without an effect, which shows whether the node is silent."""
        began = now()
        try:
            with self._translating(node, lane, connection):
                result = send(connection, min(timeout, deadline - began))
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            had_time = error.code != "TIMEOUT" or deadline - began >= min(timeout, _SILENCE_S_MIN)
            if had_time and max(node.served_at, connection.answered_at) < began:
                node.silent_at = now()
                node.avoid()
            raise
        # A probe with less time may have given the connection up.
        node.connections.setdefault(lane, connection)
        return result

    @contextmanager
    def _translating(self, node: Node, lane: Lane, connection: Connection) -> Iterator[None]:
        """Translates the failure of a call, and gives the connection up if it may be broken."""
        began = now()
        connection.calls.append(began)
        try:
            if not self.is_monitored:
                _silence.monitor(self)
            yield
        except grpc.RpcError as failure:
            if _is_from_node(failure):
                connection.answered_at = now()
            elif connection.is_abandoned:
                raise _silent_error(node) from None
            elif failure.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or connection.answered_at < began:
                self._drop(node, lane, connection)
            error = translate(failure.code(), failure.details(), failure.trailing_metadata(), node.address)
            raise self.record(node, error) from None
        except ValueError:
            # This is how gRPC reports a closed channel.
            if self.closed.is_set():
                raise ClosedError("CANCELLED", "the client is closed", Outcome.UNKNOWN) from None
            if connection.is_abandoned:
                raise _silent_error(node) from None
            raise
        finally:
            connection.calls.pop()
        connection.answered_at = now()

    def _open(self, node: Node, lane: Lane) -> Connection:
        with self._mutex, nullcontext() if Transport._grpc_pid else _without_fork_handlers():
            Transport._grpc_pid = os.getpid()
            self.check_open()
            if self.link and self.link.is_cut:
                raise UnavailableError("UNAVAILABLE", f"{node.address}: the test has cut this client off")
            if connection := node.find_connection(lane):
                return connection
            if self._pems:
                channel = grpc.secure_channel(node.address, grpc.ssl_channel_credentials(*self._pems), _OPTIONS)
            else:
                channel = grpc.insecure_channel(node.address, _OPTIONS)
            connection = node.connections[lane] = Connection(channel)
            node.opened.add(connection)
            return connection

    def _drop(self, node: Node, lane: Lane, connection: Connection) -> None:
        with self._mutex:
            if node.connections.get(lane) is connection:
                node.connections.pop(lane, None)

    def _take_connections(self, node: Node) -> list[Connection]:
        with self._mutex:
            connections = list(node.opened)
            node.opened.clear()
        return connections

    def _close_channels(self) -> None:
        for node in self.nodes.all:
            for connection in self._take_connections(node):
                connection.channel.close()


def _is_from_node(failure: grpc.RpcError) -> bool:
    details: Iterable[Any] = failure.trailing_metadata() or ()
    return any(item.key == "synod-code" for item in details)


def _silent_error(node: Node) -> Error:
    return UnavailableError("UNAVAILABLE", f"{node.address}: no answer, although another node answers", Outcome.UNKNOWN)


def _check_health(connection: Connection, timeout: float) -> None:
    check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = connection.channel.unary_unary(f"/{_HEALTH_SERVICE}/Check")
    check(b"", timeout)


def _parse(endpoints: str | Iterable[str]) -> list[str]:
    parts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    addresses = [str(part).strip() for part in parts]
    for address in addresses or [""]:
        if address.lower().startswith("https://"):
            raise ValueError(f"an endpoint is HOST:PORT, not {address!r}: for TLS, pass tls='ca.pem' or synod.Tls()")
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
