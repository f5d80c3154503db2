"""OpenTelemetry's instrumentation, which wraps each gRPC channel of a process."""

import asyncio
import importlib
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from support import TIMEOUT_S, Relay, next_event

from synod import Batch, Client, aio
from synod.testing import Cluster


@pytest.fixture(autouse=True)
def traced_methods(relay: Relay) -> Iterator[list[str]]:
    """Turns the instrumentation on, after the relay has its channel. Lists the calls that it sees."""
    methods = []

    def record(call: Any) -> bool:
        methods.append(call.full_method.rpartition("/")[2])
        return True

    instrumentor = importlib.import_module("opentelemetry.instrumentation.grpc").GrpcInstrumentorClient(record)
    instrumentor.instrument()
    yield methods
    instrumentor.uninstrument()


def test_single_calls_are_traced_and_streams_work(client: Client, key: bytes, traced_methods: list[str]) -> None:
    with client.watch(key, exact=True) as watch, client.lock(key + b"lock", ttl=3600):
        assert client.incr(key) == 1
        assert client.batch(Batch().incr(key)) == [2]
        assert next_event(watch).value == b"1"
    assert "Incr" in traced_methods


def test_asyncio_works(shared: Cluster, key: bytes) -> None:
    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client, client.watch(key) as watch:
            assert await client.batch(Batch().incr(key)) == [1]
            assert await client.incr(key) == 2
            assert (await anext(watch)).value == b"1"

    asyncio.run(use())


def test_a_second_wrapper_does_no_harm(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    class Interceptor(grpc.UnaryStreamClientInterceptor):
        def intercept_unary_stream(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
            return continuation(client_call_details, request)

    connect = grpc.insecure_channel
    with monkeypatch.context() as patch:
        patch.setattr(grpc, "insecure_channel", lambda *args: grpc.intercept_channel(connect(*args), Interceptor()))
        assert client.batch(Batch().incr(key)) == [1]
