"""The fixture of all tests that start processes."""

import socket

import pytest
from harness import Site


@pytest.fixture
def site(tmp_path):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run the tests with tests/scripts/monitoring.sh"
    site = Site(tmp_path)
    yield site
    site.close()
