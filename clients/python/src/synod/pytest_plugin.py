"""The fixture `synod_cluster`, and the timeline of a failed test. pytest finds them through the package's entry point.

Every run of pytest imports this module, so its import must work with any version of pytest.
"""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Generator, Iterator
from typing import Any

import pytest

from . import _timeline
from .testing import Cluster

_KEYWORDS = ("nodes", "groups", "replicas", "shards", "restore", "redis", "tls")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "synod(*flags, **keywords): flags of `kvctl demo` for the fixture synod_cluster")


def pytest_runtest_logstart() -> None:
    _timeline.begin()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    report = (yield).get_result()
    if report.failed and (lines := _timeline.render()):
        path = os.path.relpath(item.path, item.config.invocation_params.dir)
        command = shlex.join(["pytest", f"{path}::{item.nodeid.partition('::')[2]}"])
        report.sections.append(("Synod: the last faults and calls", "\n".join([*lines, f"Run it again: {command}"])))


@pytest.fixture
def synod_cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """An empty Synod cluster of three nodes, for one test. `@pytest.mark.synod(redis=True)` adds a gateway.

    `@pytest.mark.synod(nodes=9, groups=3, replicas=3)` gives each group three nodes of its own.
    The markers of the module, the class and the test combine. For each flag, the one closest to the test wins.
    """
    # If a project overrides this fixture, the parameter is meant for that one.
    if hasattr(request, "param") and len(request.node._fixtureinfo.name2fixturedefs["synod_cluster"]) == 1:
        raise TypeError("synod_cluster takes no parameter: use pytest.param(…, marks=pytest.mark.synod(…))")
    with Cluster(None, *_demo_arguments(request.node)) as cluster:
        yield cluster
        # pytest keeps its temporary directories. The logs are worth that, but the data takes about 100 MB.
        kept = tmp_path_factory.mktemp("synod")
        for log in [*cluster.directory.glob("*.log"), *cluster.directory.glob("n*/*.log")]:
            copy = kept / log.relative_to(cluster.directory)
            copy.parent.mkdir(exist_ok=True)
            shutil.copyfile(log, copy)


def _demo_arguments(test: pytest.Item) -> list[str]:
    flags: dict[str, list[str]] = {}
    # iter_markers would prefer a base class to its subclass, and a function to its pytest.param.
    for node in test.listchain():
        markers = [marker for marker in node.own_markers if marker.name == "synod"]
        if isinstance(node, pytest.Class):
            markers = _sort_bases_first(markers, node.obj)
        for marker in markers:
            flags |= _parse_marker(marker)
    return [word for words in flags.values() for word in words]


def _sort_bases_first(markers: list[pytest.Mark], cls: type) -> list[pytest.Mark]:
    """pytest 7.2.0 to 7.4.2 list the markers of a class before those of its bases."""
    depths: dict[int, int] = {}
    for depth, base in enumerate(reversed(cls.__mro__)):
        own = vars(base).get("pytestmark", [])
        for marker in own if isinstance(own, list) else [own]:
            depths.setdefault(id(getattr(marker, "mark", marker)), depth)
    # A plugin may have added further markers.
    return sorted(markers, key=lambda marker: depths.get(id(marker), len(cls.__mro__)))


def _parse_marker(marker: pytest.Mark) -> dict[str, list[str]]:
    """Maps each flag to its words on the command line. A flag that the marker turns off has none."""
    flags: list[tuple[str, list[str]]] = []
    for word in map(str, marker.args):
        if word.startswith("-") or not flags:
            flags.append((word.partition("=")[0], [word]))
        else:
            flags[-1][1].append(word)
    for keyword, value in marker.kwargs.items():
        if keyword not in _KEYWORDS:
            raise TypeError(f"the marker synod has no keyword {keyword}: it has {', '.join(_KEYWORDS)}")
        flag = f"--{keyword}"
        if value is None or value is False:
            flags.append((flag, []))
        else:
            flags.append((flag, [flag if value is True else f"{flag}={value}"]))
    if len(dict(flags)) < len(flags):
        raise ValueError(f"the marker synod has a flag twice: {' '.join(flag for flag, _ in flags)}")
    return dict(flags)
