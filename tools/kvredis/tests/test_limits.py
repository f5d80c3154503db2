"""Each limit of the reference page gets a refusal, while the gateway's memory stays under a cap."""

import re
import resource
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from resp import Refusal
from support import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit and /proc")]

MIB = 1 << 20
# The budget, one script thread, and the program with its connections.
RESIDENT_MIB_MAX = 128 + 200 + 72


@pytest.fixture
def gateway(start):
    gateway = start(memory="128MiB", script_threads=1)
    # Allocators reserve far more addresses than they use, so this only protects the machine.
    resource.prlimit(gateway.process.pid, resource.RLIMIT_AS, (4096 * MIB, 4096 * MIB))
    yield gateway
    assert gateway.connect().pipeline("GET refused", "INCR alive") == [None, 1]
    peak_kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{gateway.process.pid}/status").read_text())[1]
    print(f"peak memory: {int(peak_kib) // 1024} MiB")
    assert int(peak_kib) // 1024 <= RESIDENT_MIB_MAX


def test_a_large_command_is_refused_before_it_has_arrived(gateway):
    for beginning in (b"*1048577\r\n", b"*1\r\n$8388609\r\n", b"*1\r\n$%d\r\n" % 2**62, b"x" * 65_537):
        client = gateway.connect()
        client.socket.sendall(beginning)
        assert client.read() == Refusal("ERR", "Protocol error") and client.ends()


def test_keys_and_patterns_are_limited(client):
    assert client("SET", "k" * 4096, 1) == "OK"
    for verb in ("GET", "KEYS"):
        assert client(verb, "*" * 4097) == Refusal("ERR", "at most 4096"), verb
    for verb in ("MGET", "WATCH", "DEL"):
        assert client(verb, *range(130_001)) == Refusal("ERR", "at most 130000"), verb
    assert client("GET", b"a\xffsynod\x00\xfe") == Refusal("ERR", "reserved")


def test_a_large_multi_is_refused_whole(client):
    for command in (("ECHO", bytes(8 * MIB)), ("MGET", *"k" * 120_000)):
        assert client.multi("SET refused 1", *[command] * 9) == Refusal("EXECABORT")


def test_data_and_replies_are_limited(client):
    writes = [("SETRANGE", key, 3 * MIB - 1, "x") for key in "abcdef"]
    assert client.multi("SET refused 1", *writes) == Refusal("ERR", "16 MiB")
    assert client.pipeline(*writes) == [3 * MIB] * 6
    assert client.multi("SET refused 1", ("MGET", *"a" * 1000)) == Refusal("ERR", "64 MiB")
    assert client("SETRANGE", "refused", 2**40, "x") == Refusal("ERR", "8 MiB")


def test_scripts_are_limited(client):
    for code, words in [
        (" " * MIB, "1 MiB"),
        ("return " + "(" * 100_000, "compiling"),
        ("local text = 'xx' " + "local text = text .. text " * 40 + "return text", "64 MiB"),
        ("for key = 1, 1e9 do redis.pcall('set', key, 1) end", "130000"),
        ("redis.pcall('set', 'a', ('x'):rep(9e6))", "8 MiB"),
        ("local list = {('x'):rep(1e6)} for _ = 1, 50 do list = {list, list} end return list", "64 MiB"),
        ("local list while true do list = {list, 1, 2, 3, 4, 5, 6, 7} end", "64 MiB"),
    ]:
        assert client("EVAL", f"redis.call('set', 'refused', 1) {code}", 0) == Refusal("ERR", words), code[:80]
    assert client("EVAL", "return ('a'):rep(1e6):find(('a'):rep(1e4) .. 'b', 1, true)", 0) == Refusal("ERR", "too long")


def test_unfinished_commands_share_one_budget(gateway):
    clients = [gateway.connect() for _ in range(70)]
    for client in clients:
        with suppress(ConnectionError):
            client.socket.sendall(b"PING\r\n*2\r\n$4\r\nECHO\r\n$8000000\r\n" + bytes(7 * MIB))
    until(lambda: gateway.metric('errors_total{code="OOM"}') >= len(clients) - 128 // 7)
    assert gateway.connect()("INCR small") == 1
    for client in clients:
        client.close()
    until(lambda: gateway.metric("buffer_bytes") == 0)


def test_many_readers_of_a_large_value_share_one_budget(gateway, client):
    value = bytes(7 * MIB)
    assert client("SET", "a", value) == "OK"
    readers = [gateway.connect() for _ in range(70)]
    for reader in readers:
        reader.send("GET a")
    for reader in readers:
        assert reader.read() in (value, Refusal("OOM"), Refusal("UNKNOWN", "memory"))


def test_a_client_that_reads_nothing_is_disconnected(gateway, client):
    client("SET", "a", bytes(MIB))
    client.send(*[("MGET", *"a" * 30), "PING"] * 30, "SET refused 1")

    def is_disconnected():
        # It takes up to a minute, so frequent requests would be a waste.
        time.sleep(1)
        return gateway.metric("connections") == 0

    until(is_disconnected)


def test_the_number_of_tokens_in_use_is_limited(start, root):
    gateway = start(user_root=f"app={root}")
    clients = []
    for number in range(257):
        clients.append(gateway.connect())
        assert clients[-1]("AUTH", "app", f"token-{number}") == ("OK" if number < 256 else Refusal("TRYAGAIN", "256"))
    for client in clients:
        client.close()
    until(lambda: gateway.metric("connections") == 0)


def test_a_large_collection_is_read_and_changed_only_in_parts(client):
    for _ in range(35):
        client("RPUSH", "list", *[bytes(2100)] * 1000)
    client("SADD", "set", *range(2000))
    too_much = ["LRANGE list 0 -1", "LPOS list absent", "RENAME list other"]
    for command in [*too_much, ("SUNION", *["set"] * 1000), ("SINTER", *["set"] * 1000)]:
        assert client.multi("SET refused 1", command) in (Refusal("ERR", "at most"), Refusal("OOM")), command
    assert client("SRANDMEMBER set -9999999") == Refusal("ERR", "out of range")
    assert client.pipeline("LLEN list", "LTRIM list -3 -1", "LLEN list") == [35_000, "OK", 3]


def test_the_largest_names_and_elements_fit(client, start):
    name, elements = "k" * 4096, [bytes([number]) * 3 * MIB for number in range(4)]
    for element in elements:
        client("RPUSH", name, element)
        assert client("ZADD", "zset", 1, element) == 1
    other = start().connect()
    assert other("LRANGE", name, 0, -1) == other("ZRANGE zset 0 -1") == elements
    assert other("ZUNION", 100, *["zset"] * 100) == Refusal("ERR", "64 MiB")


def test_a_queue_moves_jobs_of_nearly_the_largest_size(client):
    job = bytes(7 * MIB)
    assert [client(verb, "jobs", job) for verb in ("RPUSH", "LPUSH", "RPUSH")] == [1, 2, 3]
    assert all(client("BLMOVE jobs active LEFT RIGHT 0") == job for _ in range(3))


@pytest.mark.parametrize(
    ("verb", "refusal"), [("rpush", Refusal("OOM", "--memory")), ("publish", Refusal("ERR", "8 MiB"))]
)
def test_a_script_cannot_add_elements_without_end(client, verb, refusal):
    script = f"while true do redis.pcall('{verb}', 'refused', ('x'):rep(1000)) end"
    assert client("EVAL", script, 0) == refusal


def test_a_script_cannot_write_strings_without_end(client):
    script = "redis.call('set', 'refused', 1) for key = 1, 1e9 do redis.pcall('set', key, ('x'):rep(1e6)) end"
    assert client("EVAL", script, 0) == Refusal("OOM", "--memory")


def test_a_blocked_client_cannot_send_without_end(client):
    assert client("SUBSCRIBE", "c" * 1025) == client("PUBLISH", "c" * 1025, 1) == Refusal("ERR", "1024")
    assert client("PSUBSCRIBE", *(f"{number:01024}" for number in range(257))) == Refusal("ERR", "256 KiB")
    with suppress(ConnectionError):
        client.send("BLPOP a 0", ("SET", "refused", bytes(4 * MIB)), ("ECHO", bytes(4 * MIB)))
    assert client.read() == Refusal("ERR", "8 MiB") and client.ends()
