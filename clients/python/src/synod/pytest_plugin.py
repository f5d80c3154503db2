"""The fixture `synod_cluster`. pytest finds it through the package's entry point."""

import shutil
from collections.abc import Iterator

import pytest

from .testing import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "synod(*arguments): arguments of `kvctl demo` for the fixture synod_cluster")


@pytest.fixture
def synod_cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """An empty Synod cluster of three nodes, for one test. `@pytest.mark.synod("--redis")` adds a gateway.

    `@pytest.mark.synod("--nodes", 9, "--groups", 3, "--replicas", 3)` gives each group three nodes of its own.
    """
    marker = request.node.get_closest_marker("synod")
    with Cluster(None, *map(str, marker.args if marker else ())) as cluster:
        yield cluster
        # pytest keeps its temporary directories. The logs are worth that, but the data takes about 100 MB.
        kept = tmp_path_factory.mktemp("synod")
        for log in [*cluster.directory.glob("*.log"), *cluster.directory.glob("n*/*.log")]:
            copy = kept / log.relative_to(cluster.directory)
            copy.parent.mkdir(exist_ok=True)
            shutil.copyfile(log, copy)
