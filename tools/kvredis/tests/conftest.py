"""Fixtures. Most tests share a cluster of two groups, and each has its own gateways and root."""

import tempfile
import zlib
from contextlib import ExitStack

import pytest

from servers import start_gateway
from synod.testing import Cluster


@pytest.fixture(scope="session")
def shared():
    with tempfile.TemporaryDirectory() as directory, Cluster(directory, "--nodes", "1", "--shards", "8") as cluster:
        yield cluster


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start_cluster(stack):
    return lambda *flags: stack.enter_context(Cluster(stack.enter_context(tempfile.TemporaryDirectory()), *flags))


@pytest.fixture
def root(request):
    """It is the same in each run, and so are the shards of the keys."""
    return f"test-{zlib.crc32(request.node.nodeid.encode())}"


@pytest.fixture
def start(shared, root, stack):
    return lambda *flags, **options: stack.enter_context(start_gateway(shared.endpoints, *flags, root=root, **options))


@pytest.fixture
def gateway(start):
    return start()


@pytest.fixture
def client(gateway):
    return gateway.connect()


@pytest.fixture
def remote(start):
    """A connection to a second gateway."""
    return start().connect()
