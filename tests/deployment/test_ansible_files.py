"""Renders the role's node.toml for inventories, without starting a node."""

import json
import sys
import tomllib

import pytest
from support import ROOT, run

NINE = list(range(1, 10))
JOINS = {"synod_joins": True}


@pytest.fixture
def render(tmp_path):
    """Returns each node's file. `has_run` names the nodes that have run in a cluster."""

    def render(nodes, has_run=(), limit=None, fails=False, **settings):
        # The names sort in the opposite order of the ids.
        names = {node: f"h{99 - node}" for node in nodes}
        hosts = {names[node]: {"synod_node_id": node, **variables} for node, variables in nodes.items()}
        settings |= {"ansible_python_interpreter": sys.executable, "synod_data_dir": str(tmp_path / "data")}
        (tmp_path / "hosts.json").write_text(json.dumps({"synod_nodes": {"hosts": hosts, "vars": settings}}))
        destination = f"{tmp_path}/{{{{ synod_node_id }}}}.toml"
        template = {"src": str(ROOT / "deploy/ansible/roles/synod/templates/node.toml.j2"), "dest": destination}
        tasks = [
            {"import_role": {"name": "synod", "tasks_from": "founders"}},
            {"set_fact": {"synod_has_run": True}, "when": f"synod_node_id in {list(has_run)}"},
            {"template": template},
        ]
        (tmp_path / "play.json").write_text(json.dumps([{"hosts": "all", "gather_facts": False, "tasks": tasks}]))
        command = ["env", f"ANSIBLE_ROLES_PATH={ROOT}/deploy/ansible/roles", "ANSIBLE_PIPELINING=1", "ansible-playbook"]
        chosen = "--limit=" + ",".join(names[node] for node in limit or nodes)
        output = run(*command, "-clocal", "-ihosts.json", chosen, "play.json", fails=fails, cwd=tmp_path, input="")
        if fails:
            return output
        return {node: tomllib.loads((tmp_path / f"{node}.toml").read_text()) for node in limit or nodes}

    return render


def listed(files):
    return {node: sorted(entry["id"] for entry in file["nodes"]) for node, file in files.items()}


def joiners(files):
    return sorted(node for node, file in files.items() if file["joins"])


@pytest.mark.parametrize("has_run", [[], NINE])
def test_the_hosts_with_the_lowest_ids_found_a_sharded_cluster(render, has_run):
    files = render({node: {} for node in reversed(NINE)}, has_run, synod_founders=3, synod_config={"groups": 3})
    assert listed(files) == {node: sorted({1, 2, 3, node}) for node in NINE}
    assert joiners(files) == NINE[3:]
    assert {(file["groups"], file["spread_after"]) for file in files.values()} == {(3, "10s")}


def test_ids_are_compared_as_numbers_and_synod_joins_excludes_a_host(render):
    nodes = {1: JOINS, 2: {}, 9: {"synod_node_id": "9"}, 10: {"synod_node_id": "10"}}
    assert joiners(render(nodes, synod_founders="2")) == [1, 10]


def test_the_configuration_overrides_the_short_spread_after(render):
    assert render({1: {}}, synod_founders=1, synod_config={"spread_after": "1m"})[1]["spread_after"] == "1m"


def test_by_default_all_hosts_are_founders_with_the_default_spread_after(render):
    files = render({1: {}, 2: {}, 3: {}, 4: {}})
    assert listed(files) == dict.fromkeys(files, [1, 2, 3, 4])
    assert joiners(files) == []
    assert "spread_after" not in files[1]


@pytest.mark.parametrize("limit", [None, [1, 2]])
def test_hosts_with_synod_joins_dont_become_founders(render, limit):
    files = render({1: {}, 2: {}, 3: JOINS, 4: JOINS}, limit=limit)
    assert listed(files) == {node: sorted({1, 2, node}) for node in files}


@pytest.mark.parametrize(
    ("nodes", "has_run", "options"),
    [
        pytest.param({1: {}, 2: {}, 3: {}, 4: JOINS}, [1, 2, 3], {}, id="a host is added"),
        pytest.param({1: {}, 2: {}, 3: {}, 4: JOINS, 5: JOINS}, [], {"limit": [5]}, id="only that host is run"),
        pytest.param({1: {}, 2: {}, 3: JOINS, 4: JOINS}, [1, 2, 3, 4], {}, id="joiners may be voters"),
        pytest.param({4: JOINS, 5: JOINS, 6: JOINS}, [], {}, id="all founders were replaced"),
        pytest.param({1: {}, 4: JOINS, 5: JOINS}, [4, 5], {}, id="the last founder lost its disk"),
        pytest.param({1: {}, 4: JOINS, 5: JOINS}, [], {"limit": [1]}, id="only that founder is run"),
        pytest.param({1: {}, 2: {}, 3: {}}, [2, 3], {"synod_founders": 1}, id="the only founder lost its disk"),
    ],
)
def test_the_files_of_an_existing_cluster_list_all_hosts(render, nodes, has_run, options):
    files = render(nodes, has_run, **options)
    assert listed(files) == dict.fromkeys(files, sorted(nodes))


@pytest.mark.parametrize(("founders", "hosts"), [(8, 9), (3, 2), (-1, 3), ("three", 3)])
def test_the_role_refuses_an_impossible_number_of_founders(render, founders, hosts):
    output = render({node: {} for node in NINE[:hosts]}, limit=[1], fails=True, synod_founders=founders)
    assert f"synod_founders is {founders};" in output
