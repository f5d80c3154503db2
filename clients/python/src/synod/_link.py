"""The link between a client and a cluster of `synod.testing`: its faults, and the record of its calls.

Other clients have no link. The faults act inside the client, so they need no proxy, and work with TLS.
"""

import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property
from typing import cast

import grpc
from google.protobuf.message import Message

from . import _timeline
from ._errors import Error, Outcome, UnavailableError
from ._streams import Metadata, stream
from ._threads import Flag, Result, start

# Timeout of a delayed request for which nobody waits any more.
_LATE_S = 60

# The endpoints of the running test clusters.
endpoints: set[str] = set()
_numbers = itertools.count(1)


class Link:
    """The faults of one client."""

    def __init__(self) -> None:
        self.heal()

    @cached_property
    def name(self) -> str:
        return f"client {next(_numbers)}"

    def heal(self) -> None:
        self.is_cut = False
        self.delay_s = 0.0
        # One item for each reply that is to be lost. Changes of a list are atomic.
        self.losses: list[None] = []

    async def carry(
        self, method: str, request: Message, call: Callable[[], Awaitable[Result]], *, may_lose: bool = False
    ) -> Result:
        """Makes and records a call. If it loses its reply, it ends as if all its retries had lost theirs too."""
        is_lost = may_lose and self._take_loss()
        line = _timeline.add_call(f"{self.name}: {method}", request)
        try:
            result = await call()
        except Error as error:
            if not is_lost:
                line.end(error)
                raise
            line.end(error, is_lost=True)
            raise _lost_error() from None
        line.end(result, is_lost=is_lost)
        if not is_lost:
            return result
        if isinstance(result, list):
            return cast(Result, [_lost_error() for _ in result])
        raise _lost_error()

    def delay(
        self, channel: grpc.Channel, method: str, request: bytes, timeout: float, metadata: Metadata, closed: Flag
    ) -> float:
        """Holds an attempt back, and returns the rest of its timeout. If it has none, the request arrives later."""
        delay_s = self.delay_s

        def send_late() -> None:
            closed.wait(delay_s)
            # gRPC reports a closed channel as a `ValueError`.
            with suppress(grpc.RpcError, ValueError), stream(channel, method, request, _LATE_S, metadata) as call:
                list(call)

        if not delay_s:
            return timeout
        if delay_s < timeout:
            closed.wait(delay_s)
            return timeout - delay_s
        start("synod-delay", send_late)
        closed.wait(timeout)
        raise UnavailableError("TIMEOUT", "no answer in time, because the test delays the request", Outcome.UNKNOWN)

    def _take_loss(self) -> bool:
        with suppress(IndexError):
            self.losses.pop()
            return True
        return False


def _lost_error() -> Error:
    return UnavailableError("UNAVAILABLE", "the test has lost the reply", Outcome.UNKNOWN)
