"""Opens the data of earlier releases, and keeps the flags, commands, metrics and exit codes of the previous one."""

import fcntl
import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from resp import Error
from servers import ENV, HOST, KVREDIS, PATIENT, Gateway, start_gateway
from support import until

# The file `kvredis.json` of the last one is written again if RECORD_RELEASE is set.
RELEASES = [Path(__file__).parents[3] / "tests/fixtures/releases" / it for it in ["0.4.0", "0.5.0", "0.6.0"]]
# The address of the node in the released data.
RELEASED_NODE = f"{HOST}:27601"
# Numbers of elements: the collections of one size fit into their heads, and the others have pages.
SIZES = {"small": 5, "large": 5000}


def exit_code(*arguments):
    return subprocess.run([KVREDIS, *arguments], env=ENV, capture_output=True, check=False).returncode


def flags(*command: str) -> list[str]:
    usage = subprocess.run([KVREDIS, *command, "--help"], env=ENV, capture_output=True, text=True, check=True).stdout
    return re.findall(r"(?<= )--?[a-zA-Z][\w-]*|KV[A-Z]+_[A-Z_]+", usage)


def announced_keys(endpoints):
    command = [KVREDIS, "-o", "json", "-e", ",".join(endpoints), "--listen", f"{HOST}:0"]
    with subprocess.Popen(command, env=ENV, stdout=subprocess.PIPE) as process:
        try:
            return list(json.loads(process.stdout.readline()))
        finally:
            process.kill()


def metric_names(page):
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", page, re.MULTILINE):
        yield name
        yield from (f"{name}{{{label}}}" for label in re.findall(r'(\w+)="', labels))


def interface(gateway, endpoints):
    """Lists facts that a program may rely on."""
    client = gateway.connect()
    assert client("SET a x") == "OK"
    assert isinstance(client("INCR a"), Error)
    # The keys are counted in the background.
    until(lambda: b"db0:" in client("INFO"))
    commands = client("COMMAND", "INFO", *client("COMMAND LIST"))
    wrong = [["--nonsense"], ["--memory", "1MiB"], ["--listen", "0.0.0.0:0", "--tls-cert", os.devnull]]
    facts = {
        "flag": flags(),
        "flag of copy": flags("copy"),
        "json": announced_keys(endpoints),
        "exit": [f"{exit_code(*arguments)} for {' '.join(arguments)}" for arguments in wrong],
        "command": [f"{name.decode()}, arity {arity}" for name, arity, *_ in commands],
        "info": re.findall(r"^(\w+):", client("INFO").decode(), re.MULTILINE),
        "metric": metric_names(gateway.page("/metrics")),
        "page": [path for path in ["/livez", "/readyz"] if gateway.page(path)],
    }
    return {f"{kind} {fact}" for kind, found in facts.items() for fact in found}


def test_released_flags_commands_and_metrics_still_exist(gateway, shared):
    now = interface(gateway, shared.endpoints)
    if os.environ.get("RECORD_RELEASE"):
        (RELEASES[-1] / "kvredis.json").write_text(json.dumps(sorted(now), indent=0) + "\n")
    assert set(json.loads((RELEASES[-1] / "kvredis.json").read_text())) - now == set()


@pytest.fixture(params=RELEASES, ids=lambda release: release.name)
def released(request, stack, tmp_path):
    """A gateway in front of a node with released data. That has fixed ports, so only one can run at a time."""
    lock = Path(tempfile.gettempdir(), "synod-released-redis.lock")
    fcntl.flock(stack.enter_context(lock.open("w")), fcntl.LOCK_EX)
    subprocess.run(["tar", "-xJf", request.param / "redis-data.tar.xz"], cwd=tmp_path, check=True)
    command = [KVREDIS.with_name("kvserver"), "--config", "node.toml"]
    node = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=ENV))
    stack.callback(node.kill)
    scan = [KVREDIS.with_name("kvctl"), "-e", RELEASED_NODE, "--timeout", PATIENT, "scan", "--limit", "1"]
    until(lambda: subprocess.run(scan, env=ENV, capture_output=True, check=False).returncode == 0)
    return stack.enter_context(start_gateway([RELEASED_NODE], sweep_interval="1s"))


def assert_collections_are_whole(client, name, size):
    words = [f"élément {number:05d} {'v' * (number % 40)}".encode() for number in range(size)]
    fields = client(f"HGETALL hash:{name}")
    assert dict(zip(fields[::2], map(int, fields[1::2]), strict=True)) == dict(zip(words, range(size), strict=True))
    assert client(f"LRANGE list:{name} 0 -1") == words
    assert sorted(client(f"SMEMBERS set:{name}")) == words
    scored = client(f"ZRANGE zset:{name} 0 -1 WITHSCORES")
    assert scored[::2] == words
    assert list(map(float, scored[1::2])) == [number / 4 for number in range(size)]
    assert client(f"XRANGE stream:{name} - +") == [[b"%d-1" % at, [b"word", word]] for at, word in enumerate(words, 1)]
    assert client(f"RPUSH list:{name} last") == size + 1
    assert client(f"LPOP list:{name}") == words[0]


def test_released_collections_open_whole_and_survive_the_sweeper(released):
    client = released.connect()
    until(lambda: released.metric("sweeps_total") > 0)
    for name, size in SIZES.items():
        assert_collections_are_whole(client, name, size)
    assert client("GET string") == "水".encode()
    assert client("INCR counter") == 42
    assert client("HGET long field") == b"x" * 100_000
    assert client("TTL hash:large") > 10**8
    assert client("DBSIZE") == 13
    assert client.pipeline("SELECT 3", "GET string") == ["OK", b"three"]


@pytest.mark.parametrize("released", RELEASES[1:], ids=lambda release: release.name, indirect=True)
def test_released_large_writes_and_consumer_groups_open_whole(released: Gateway) -> None:
    client = released.connect()
    until(lambda: released.metric("sweeps_total") > 0)
    assert client("SELECT 5") == "OK"
    fields = client("HGETALL staged")
    staged = {b"f%d" % number: b"%04d" % number * 1000 for number in range(2400)}
    assert dict(zip(fields[::2], fields[1::2], strict=True)) == staged
    values = client("MGET", *(f"k{number}" for number in range(9000)))
    assert list(map(int, values)) == list(range(9000))
    assert client("BITPOS bits 1") == 77
    assert client("XPENDING jobs g") == [199, b"2-1", b"200-1", [[b"c", b"199"]]]
    assert client("XREADGROUP GROUP g c COUNT 1 STREAMS jobs >") == [[b"jobs", [[b"201-1", [b"n", b"201"]]]]]
