"""The marker `synod` decides the arguments of the fixture's cluster."""

import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support import run

from synod import pytest_plugin

pytestmark = pytest.mark.synod("--redis", "--nodes", 5)


@pytest.fixture(autouse=True)
def no_processes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Replaces the cluster by a record of its arguments."""

    def record(_: None, *arguments: str) -> nullcontext[SimpleNamespace]:
        return nullcontext(SimpleNamespace(directory=tmp_path, arguments=" ".join(arguments)))

    monkeypatch.setattr(pytest_plugin, "Cluster", record)


@pytest.mark.synod(groups=3)
class Base:
    pass


@pytest.mark.synod("--groups=4")
class TestSubclass(Base):
    @pytest.mark.synod(nodes=1, tls=True)
    def test_markers_combine_and_the_closest_wins(self, synod_cluster: Any) -> None:
        assert synod_cluster.arguments == "--redis --nodes=1 --groups=4 --tls"


def test_a_subclass_wins_in_any_order_of_pytest() -> None:
    base, subclass = (vars(cls)["pytestmark"][-1] for cls in (Base, TestSubclass))
    assert pytest_plugin._sort_bases_first([subclass, base], TestSubclass) == [base, subclass]


def test_the_import_of_the_plugin_needs_no_class_of_a_recent_pytest() -> None:
    old_pytest = "import pytest; del pytest.Config, pytest.FixtureRequest, pytest.TempPathFactory, pytest.Mark"
    run(sys.executable, "-c", f"{old_pytest}; import synod.pytest_plugin")


@pytest.mark.synod(redis=False, nodes=None)
def test_a_keyword_turns_a_flag_off(synod_cluster: Any) -> None:
    assert synod_cluster.arguments == ""


@pytest.mark.synod(nodes=1)
@pytest.mark.parametrize("nodes", [pytest.param(2, marks=pytest.mark.synod(nodes=2))])
def test_the_marker_of_a_parameter_wins(synod_cluster: Any, nodes: int) -> None:
    assert synod_cluster.arguments == f"--redis --nodes={nodes}"


@pytest.mark.synod(node=1)
def test_an_unknown_keyword_raises(request: pytest.FixtureRequest) -> None:
    with pytest.raises(TypeError, match="no keyword node"):
        request.getfixturevalue("synod_cluster")


@pytest.mark.synod("--nodes", 1, nodes=2)
def test_a_repeated_flag_raises(request: pytest.FixtureRequest) -> None:
    with pytest.raises(ValueError, match="twice"):
        request.getfixturevalue("synod_cluster")


@pytest.mark.xfail(raises=TypeError, strict=True, reason="the setup must fail")
@pytest.mark.parametrize("synod_cluster", ["--tls"], indirect=True)
def test_an_indirect_parameter_raises(synod_cluster: Any) -> None:
    pass


class TestOverride:
    @pytest.fixture(params=["mine"])
    def synod_cluster(self, synod_cluster: Any, request: pytest.FixtureRequest) -> Any:
        return request.param

    def test_an_overriding_fixture_keeps_its_parameter(self, synod_cluster: Any) -> None:
        assert synod_cluster == "mine"
