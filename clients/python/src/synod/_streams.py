"""Streaming calls that their own thread drives.

By default, grpcio serves all streams of a channel with one more thread. If that can't start, they all hang for good.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import grpc

CHANNEL_OPTION = ("SingleThreadedUnaryStream", 1)

Metadata = tuple[tuple[str, str | bytes], ...]


@contextmanager
def stream(
    channel: grpc.Channel,
    method: str,
    request: bytes,
    timeout: float | None,
    metadata: Metadata,
    service: str = "synod.v1.Kv",
) -> Iterator[Any]:
    """Provides a call, which yields encoded responses. Any thread may cancel it."""
    begin: grpc.UnaryStreamMultiCallable[bytes, bytes] = _unwrap(channel).unary_stream(f"/{service}/{method}")
    call: Any = begin(request, timeout, metadata)
    try:
        yield call
    finally:
        call.cancel()
        # grpcio frees a call only after its last event, and has no public way to read those of a cancelled one.
        with suppress(AttributeError):
            while call._state.due:
                call._consume_next_event()


def _unwrap(channel: grpc.Channel) -> grpc.Channel:
    """Returns grpcio's own channel. OpenTelemetry's wrapper makes a stream a generator, which nobody can cancel.

    That wrapper and the one for grpcio's interceptors have no public way to their inner channel.
    """
    while isinstance(inner := getattr(channel, "_channel", None), grpc.Channel):
        channel = inner
    return channel
