"""The fixture `synod_cluster`. pytest finds it through the package's entry point."""

import shutil
from collections.abc import Iterator

import pytest

from .testing import Cluster


@pytest.fixture
def synod_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """An empty Synod cluster of three nodes, for one test."""
    with Cluster(tmp_path_factory.mktemp("synod")) as cluster:
        yield cluster
    # pytest keeps temporary directories. The logs are worth that, but the data takes about 100 MB.
    for data in cluster.directory.glob("n*/data"):
        shutil.rmtree(data)
