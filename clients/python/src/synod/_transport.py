"""Connections to the nodes, and the choice of the node for the next attempt."""

import os
import re
import threading
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any, NoReturn

import grpc

from ._budget import RetryBudget
from ._clock import now
from ._errors import AccessError, ClosedError, Error, Outcome, PreconditionError, UnavailableError, translate
from ._tls import Tls, read_pems

# Maximum size of a message, as in the nodes. Every valid request and response fits.
MESSAGE_BYTES_MAX = 18 << 20
# Time after which a node that didn't know batches is asked again. It may have been upgraded.
_UNBATCHED_S = 300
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
]


class Transport:
    """Uses one node until it fails, and then the next one. It connects at the first attempt."""

    # The process that has started gRPC. A forked child that uses gRPC can crash both itself and its parent.
    _grpc_pid: int | None = None

    def __init__(self, endpoints: str | Iterable[str], tls: Tls | str | Path | None, token: str | None) -> None:
        self._addresses = _parse(endpoints)
        self.endpoint_count = len(self._addresses)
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
        self._timeline: str | bytes | None = None
        # It stays set, so that the client never returns to an old primary that is still running.
        self.has_failed_over = False
        self.retry_budget = RetryBudget()
        self.closed = threading.Event()
        # Reentrant, because a signal handler may close the client.
        self._mutex = threading.RLock()
        self._turn = 0
        self._current: grpc.Channel | None = None
        # The turn of each channel. A replaced channel lives until its last call ends.
        self._channels: weakref.WeakKeyDictionary[grpc.Channel, int] = weakref.WeakKeyDictionary()
        self._unbatched_turn = -1
        self._unbatched_until = 0.0

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client, lock or watch can't be pickled: create a Client in each process")

    @property
    def metadata(self) -> tuple[tuple[str, str | bytes], ...]:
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

    @contextmanager
    def attempt(self, connect_timeout: float, *, probe: bool = False) -> Iterator[grpc.Channel]:
        """Provides a channel for one attempt, and translates its failure.

        A new channel must first answer a health check, as gRPC doesn't report whether it has sent a failed request.
        """
        self.check_open()
        with self._mutex:
            turn, channel = self._turn, self._current
        is_new = channel is None
        channel = channel or self._open(turn)
        outcome = Outcome.NOT_EXECUTED
        try:
            if is_new or probe:
                check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
                check(b"", connect_timeout)
                with self._mutex:
                    if turn == self._turn:
                        self._current = channel
            outcome = Outcome.UNKNOWN
            yield channel
        except grpc.RpcError as failure:
            error = self.record_failure(channel, failure.code(), failure.details(), failure.trailing_metadata())
            if outcome is Outcome.NOT_EXECUTED:
                error.outcome = outcome
            raise error from None
        except ValueError:
            # This is how gRPC reports a closed channel.
            if not self.closed.is_set():
                raise
            raise ClosedError("CANCELLED", "the client is closed", outcome) from None

    def record_failure(
        self, channel: grpc.Channel, status: grpc.StatusCode, message: str | None, details: Iterable[Any] | None
    ) -> Error:
        """Returns the error of an attempt, and moves on to the next node if that may help."""
        turn = self._channels[channel]
        error = translate(status, message, details, self._addresses[turn % self.endpoint_count])
        if error.code == "ANOTHER_CLUSTER":
            self.has_failed_over = True
        with self._mutex:
            # A tenant's rate is the same through every node, but new credentials reach the nodes one by one.
            may_pass_elsewhere = isinstance(error, UnavailableError | AccessError) and error.code != "THROTTLED"
            if may_pass_elsewhere and turn == self._turn:
                self._turn += 1
                self._current = None
        return error

    def knows_batches(self) -> bool:
        """Whether the current node may know `Kv.Batch`."""
        return self._turn != self._unbatched_turn or now() >= self._unbatched_until

    def avoid_batches(self, channel: grpc.Channel) -> None:
        self._unbatched_until = now() + _UNBATCHED_S
        self._unbatched_turn = self._channels[channel]

    def close(self) -> None:
        if self.is_forked():
            return
        with self._mutex:
            self.closed.set()
            channels = list(self._channels)
        for channel in channels:
            channel.close()

    def _open(self, turn: int) -> grpc.Channel:
        address = self._addresses[turn % self.endpoint_count]
        with self._mutex, nullcontext() if Transport._grpc_pid else _without_fork_handlers():
            self.check_open()
            Transport._grpc_pid = os.getpid()
            if self._pems:
                channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(*self._pems), _OPTIONS)
            else:
                channel = grpc.insecure_channel(address, _OPTIONS)
            self._channels[channel] = turn
            return channel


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
