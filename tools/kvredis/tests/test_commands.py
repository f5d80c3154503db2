"""The protocol, transactions, expiry and scans."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from resp import NULL_ARRAY, Refusal
from support import until

DAY_S = 86_400
A_DAY = pytest.approx(DAY_S, abs=1000)


def test_hello_changes_the_protocol_in_the_middle_of_a_pipeline(client):
    old, (mark, fields), new, _, reset = client.pipeline("GET a", "HELLO 3", "GET a", "RESET", "GET a")
    assert (old, mark, fields[b"proto"], new, reset) == (None, "%", 3, ("_", ""), None)
    assert client("HELLO 4") == Refusal("NOPROTO")


def test_a_long_pipeline_keeps_its_order(client):
    commands, expected = [], []
    for number in range(1, 201):
        commands += ["INCR a", f"SET b {number}", "PFADD c d", "MGET a b"]
        expected += [number, "OK", Refusal("ERR", "unknown command 'PFADD'"), [b"%d" % number] * 2]
        if number % 90 == 0:
            commands += ["SELECT 1", "APPEND a x", "SELECT 0"]
            expected += ["OK", number // 90, "OK"]
    assert client.pipeline(*commands) == expected


def test_inline_commands_are_answered_after_the_client_has_closed_its_half(client):
    client.socket.sendall(b'SET a "b c"\r\n\r\nGET a\n')
    client.socket.shutdown(socket.SHUT_WR)
    assert client.input.read() == b"+OK\r\n$3\r\nb c\r\n"


@pytest.mark.parametrize("garbage", [b"*1\r\n:1\r\n", b"POST / HTTP/1.1\r\n"])
def test_nothing_runs_after_a_protocol_error(gateway, client, garbage):
    client.socket.sendall(b"INCR a\r\n" + garbage + b"INCR a\r\n")
    assert (client.read(), client.read(), client.ends()) == (1, Refusal("ERR"), True)
    assert gateway.connect()("GET a") == b"1"


def test_exec_fails_only_one_command_unless_that_was_not_queued(client):
    assert client.multi("SET a x", "INCR a", "INCR b") == ["OK", Refusal("ERR", "not an integer"), 1]
    assert client.multi("INCR b", "GET") == Refusal("EXECABORT")
    assert client.pipeline("MULTI", "INCR b", "DISCARD", "GET b") == ["OK", "QUEUED", "OK", b"1"]


def test_watch_sees_each_kind_of_change(gateway, client, remote):
    for writer in (client, gateway.connect(), remote):
        for change in ("SET a 1 KEEPTTL", "DEL a", f"EXPIRE a {2 * DAY_S}", "PERSIST a", "SET absent 1", "FLUSHDB"):
            client.pipeline(f"SET a 1 EX {DAY_S}", "DEL absent", "WATCH a absent")
            writer(change)
            assert (client.multi("INCR b"), client("GET b")) == (NULL_ARRAY, None), change


def test_watch_ignores_commands_that_change_nothing(client, remote):
    client.pipeline("SET a 1", "WATCH a absent")
    assert remote.pipeline("SETNX a 2", "PERSIST a", "DEL absent", "INCR b") == [0, 0, 0, 1]
    assert client.multi("INCR a") == [2]


def test_watch_sees_a_key_that_was_created_read_and_deleted(client, remote):
    assert [client("WATCH a"), remote("SET a 1"), client("GET a"), remote("DEL a")] == ["OK", "OK", b"1", 1]
    assert client.multi("SET b 1") == NULL_ARRAY


def test_watch_and_scripts_lose_no_update_through_two_gateways(start, client):
    def count(connection):
        for _ in range(5):
            until(lambda: connection.multi(("SET", "a", int(connection.pipeline("WATCH a", "GET a")[1]) + 1)) == ["OK"])
            assert connection("EVAL", "return redis.call('set', 'a', redis.call('get', 'a') + 1)", 0) == "OK"

    client("SET a 0")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, [gateway.connect() for gateway in [start(), start()] * 2]))
    assert client("GET a") == b"40"


@pytest.mark.parametrize(("verb", "reply"), [("SET", "OK"), ("APPEND", 1)])
def test_a_multi_may_exceed_a_usual_transaction(client, shared, root, verb, reply):
    places = shared.kvctl("locate", *(f"{root}/0/{key}" for key in range(50)))
    assert set(re.findall(r"\bg\d\b", places)) == {"g1", "g2"}
    assert client.multi(*((verb, key, "x") for key in range(4097))) == [reply] * 4097
    assert client("MGET", *range(4098)) == [b"x"] * 4097 + [None]
    assert client.pipeline(("EXISTS", *range(4098)), ("DEL", *range(4098)), "DBSIZE") == [4097, 4097, 0]


def test_only_a_replacement_removes_the_deadline(client):
    keeping = ["APPEND a 1", "SETRANGE a 0 2", "INCR a", "INCRBYFLOAT a 0.5", "SET a 2 KEEPTTL", "RENAME a b,COPY b a"]
    replacing = ["SET a 2", "GETSET a 2", "MSET a 2 b 2", "SET a 2,INCR a", "DEL a,INCR a", "DEL a,APPEND a 1"]
    for commands in keeping + replacing:
        # With further keys, the transaction spans both groups.
        for others in ([], [("DEL", *range(20))]):
            client(f"SET a 1 EX {DAY_S}")
            client.pipeline(*commands.split(","), *others)
            assert client("TTL a") == (A_DAY if commands in keeping else -1), commands


def test_an_expired_key_breaks_a_watch_and_leaves_nothing_behind(client, remote):
    client.pipeline("SET a old", "WATCH a")
    remote("PEXPIRE a 1")
    until(lambda: remote("EXISTS a") == 0)
    assert client.multi("PING") == NULL_ARRAY
    assert client.pipeline("SETRANGE a 1 x", "GET a", "TTL a") == [2, b"\0x", -1]


@pytest.mark.parametrize(("pattern", "regex"), [("*", b".*"), ("2*", b"2.*"), ("*[37]", b".*[37]")])
def test_a_scan_continues_on_another_gateway_while_its_keys_are_deleted(client, remote, pattern, regex):
    keys = [b"%d" % number for number in range(40)]
    client.multi(*(("SET", key, "x") for key in keys))
    cursor, found = 0, []
    while cursor != b"0":
        cursor, page = client("SCAN", cursor, "MATCH", pattern, "COUNT", 7)
        assert int(cursor) < 2**53 and client("DEL", "absent", *page) == len(page)
        found += page
        client, remote = remote, client
    assert sorted(found) == sorted(key for key in keys if re.fullmatch(regex, key))
    assert client("SCAN 12345") == Refusal("ERR", "invalid cursor")


def test_a_flush_stays_in_its_databases(client, shared, root):
    shared.kvctl("put", f"{root}/other", "kept")
    client.pipeline("SELECT 10", "SET a 1", "SELECT 1", "SET b 1", "FLUSHDB")
    assert client.pipeline("DBSIZE", "SELECT 10", "KEYS *", "FLUSHALL", "RANDOMKEY") == [0, "OK", [b"a"], "OK", None]
    assert shared.kvctl("get", f"{root}/other").strip() == "kept"


def test_changes_of_parts_can_create_and_destroy_the_reserved_bytes(client):
    reserved = b"\xffsynod\x00\xfe"
    commands = [("SET", "k", reserved[:-2]), "SETRANGE k 8 x", ("SETRANGE", "k", 7, b"\xfe"), "APPEND k y", "GET k"]
    assert client.multi(*commands)[-1] == reserved + b"xy"
    commands = ["BITFIELD k SET u8 #9 122", "GET k", "SETBIT k 0 0", "GET k"]
    assert client.multi(*commands)[1::2] == [reserved + b"xz", b"\x7f" + reserved[1:] + b"xz"]
