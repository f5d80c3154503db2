"""`kvredis copy` between Valkey and a gateway. COPY_KEYS is the number of keys, and of elements, in the slow test."""

import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from resp import Error
from servers import ENV, HOST, KVREDIS, PATIENT, reserve_port, start_gateway, start_valkey
from support import until
from test_demo import connect

PAGE = Path(__file__).parents[3] / "docs/how-to/move-from-redis.md"
KEYS = int(os.environ.get("COPY_KEYS", "12000"))
# Writes the keys with the numbers ARGV[1] to ARGV[2], each with ARGV[3] elements. The number selects the type.
FILL = """for n = ARGV[1] + 0, ARGV[2] + 0 do
    local key, size = 'key:' .. n .. '\\255\\r\\n', ARGV[3] + 0
    for i = 1, size do
        local forms = {{'append', key, 'x'}, {'hset', key, i, n}, {'rpush', key, i % 7}, {'sadd', key, i},
            {'zadd', key, i / 7, i}, {'xadd', key, i .. '-1', 'b', n, 'a', i}}
        redis.call(unpack(forms[n % 6 + 1]))
    end
    if n % 6 == 5 then
        redis.call('xgroup', 'create', key, 'workers', 0)
        redis.call('xreadgroup', 'group', 'workers', 'ann', 'count', math.min(size, 2500), 'streams', key, '>')
        redis.call('xdel', key, '2-1')
    end
    if n % 5 == 0 then redis.call('expire', key, 100000) end
end"""
ODD_KEYS = [
    ("SET", "", ""),
    ("SET", "marked", b"\xffsynod\x00\xfe\x02"),
    "ZADD scores inf a -inf b 0.1 c 1e-300 d 1700000000123456 e",
    "PFADD visitors a b",
    "XADD emptied MAXLEN 0 7-7 a b",
    "XGROUP CREATE unused idle $ MKSTREAM",
    "XGROUP CREATECONSUMER unused idle bob",
    *(f"XADD trimmed {number} a b" for number in range(1, 4)),
    "XGROUP CREATE trimmed workers 0",
    "XREADGROUP GROUP workers ann STREAMS trimmed >",
    "XCLAIM trimmed workers bob 0 3 RETRYCOUNT 7",
    "XTRIM trimmed MAXLEN 1",
    ("RPUSH", "wide", *[bytes(600_000)] * 3),
    "SELECT 9",
    "SET other 1",
    "SELECT 0",
]


def url(server):
    return f"redis://{HOST}:{server.port}"


def command(*arguments):
    words = [word if isinstance(word, str) else url(word) for word in arguments]
    return [KVREDIS, "copy", "-o", "json", "--timeout", PATIENT, *words]


def copy(*arguments, code=0, **variables):
    """Returns the problem of each key, and the counts above zero."""
    done = subprocess.run(command(*arguments), env=ENV | variables, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout[-2000:] + done.stderr
    assert "secret" not in done.stdout + done.stderr
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    counts = {
        name: count for line in lines if "copied" in line for name, count in line.items() if count and name != "v"
    }
    return {str(line["key"]): line["problem"] for line in lines if "key" in line}, counts


@pytest.fixture
def new_valkey(stack):
    def start(*flags):
        port = stack.enter_context(reserve_port())
        valkey = stack.enter_context(start_valkey("--port", str(port), "--enable-debug-command", "local", *flags))
        valkey.port = port
        return valkey

    return start


def describe_stream(valkey, key):
    """`DEBUG DIGEST` leaves the groups and counters out."""
    info = valkey("XINFO", "STREAM", key)
    groups = valkey("XINFO", "GROUPS", key)
    pending = [
        [row[0], row[1], row[3]] for group in groups for row in valkey("XPENDING", key, group[1], "-", "+", 9999)
    ]
    return info[6:12], [group[:10] for group in groups], pending


def assert_equal(original, returned, streams):
    assert returned("DEBUG DIGEST") == original("DEBUG DIGEST")
    for key in streams:
        assert describe_stream(returned, key) == describe_stream(original, key), key


def test_all_types_go_there_and_back_unchanged(new_valkey, gateway):
    old, back = new_valkey(), new_valkey()
    replies = old.pipeline(("EVAL", FILL, 0, 0, 5, 2600), ("EVAL", FILL, 0, 6, 299, 3), *ODD_KEYS)
    assert not any(isinstance(reply, Error) for reply in replies)
    assert copy(old, gateway) == ({}, {"copied": 309})
    assert copy(old, gateway) == ({}, {"equal": 309})
    assert copy(gateway, back) == ({}, {"copied": 309})
    assert_equal(old, back, ["emptied", "unused", "trimmed", b"key:5\xff\r\n", b"key:11\xff\r\n"])
    assert back("TTL", b"key:5\xff\r\n") == pytest.approx(100_000, rel=0.1)


def test_it_overwrites_and_deletes_only_if_asked(new_valkey, gateway, client):
    old = new_valkey()
    assert copy(old, gateway, "--prune", code=4) == ({}, {})
    old.multi("SET new 1", "SET same 1", "RPUSH order a b", "SET ttl 1 EX 9000", "XGROUP CREATE group a $ MKSTREAM")
    client.multi("SET extra 1", "SET same 1", "RPUSH order b a", "SET ttl 1", "XGROUP CREATE group b $ MKSTREAM")
    different = dict.fromkeys(["order", "ttl", "group"], "different")
    assert copy(old, gateway, "--compare", code=9)[0] == different | {"new": "missing", "extra": "extra"}
    assert copy(old, gateway, code=4) == (different, {"copied": 1, "equal": 1, "different": 3})
    assert copy(old, gateway, "--replace", "--prune", "--match", "o*") == ({}, {"copied": 1})
    assert copy(old, gateway, "--replace", "--prune") == ({}, {"copied": 2, "equal": 3, "deleted": 1})
    assert copy(f"{url(old)}/0", f"{url(gateway)}/3") == ({}, {"copied": 5})
    assert client.pipeline("SELECT 3", "LRANGE order 0 -1") == ["OK", [b"a", b"b"]]


def test_it_replaces_no_key_with_itself(new_valkey, start, gateway, client, shared, stack):
    valkey = new_valkey()
    valkey("SET k 1")
    client("SET k 1")
    for source, target in [(valkey, valkey), (valkey, f"unix://{valkey('CONFIG GET unixsocket')[1].decode()}")]:
        assert copy(source, target, "--replace", code=2) == ({}, {})
    assert copy(gateway, start(), "--prune", code=2) == ({}, {})
    assert copy(f"{url(gateway)}/0", gateway, code=2) == ({}, {})
    assert copy(gateway, gateway, "--compare") == ({}, {"equal": 1})
    assert copy(f"{url(gateway)}/0", f"{url(gateway)}/1", "--replace") == ({}, {"copied": 1})
    other_root = stack.enter_context(start_gateway(shared.endpoints, root="copied-to-another-root"))
    assert copy(gateway, other_root, "--replace") == ({}, {"copied": 2})


def test_it_names_the_keys_that_it_cannot_copy(new_valkey, gateway, client):
    old = new_valkey("--databases", "20")
    huge = bytes(9 << 20)
    old.pipeline("HSET fine a 1", ("SET", "huge", huge), ("RPUSH", "list", "a", huge), ("SET", "k" * 5000, 1))
    old.pipeline("HSET fields a 1", "HEXPIRE fields 9000 FIELDS 1 a", "SELECT 17", "SET far 1")
    assert copy(old, gateway, code=1)[0] == dict.fromkeys(["huge", "list", "k" * 5000, "fields", "far"], "failed")
    assert client("KEYS *") == [b"fine"]


def test_it_speaks_tls_and_keeps_passwords_secret(new_valkey, start, start_cluster):
    certs = start_cluster("--nodes", "1", "--tls").directory / "certs"
    secure = f"rediss://{HOST}:{start(tls_cert=certs / 'n1.pem', tls_key=certs / 'n1.key').port}"
    old = new_valkey()
    old.pipeline(
        "SET a 1", "ACL SETUSER app on >secret/@ ~* +@all -@dangerous -memory", "CONFIG SET requirepass secret"
    )
    trusted = ("--to-cacert", str(certs / "ca.pem"))
    copy(old, secure, *trusted, code=7)
    copy(f"redis://app:secret/@@{HOST}:{old.port}", secure, code=2)
    copy(old, secure, code=5, KVREDIS_FROM_PASSWORD="secret")
    assert copy(old, secure, *trusted, KVREDIS_FROM_PASSWORD="secret") == ({}, {"copied": 1})
    assert copy(f"redis://app:secret%2F%40@{HOST}:{old.port}", secure, *trusted) == ({}, {"equal": 1})


def test_no_write_runs_twice_although_every_reply_is_lost_once(new_valkey, start_cluster):
    old, demo = new_valkey(), start_cluster("--nodes", "1", "--redis")
    old.pipeline("RPUSH small a b", ("RPUSH", "large", *range(3500)))
    for key, lost in [("small", 1), ("large", 4)]:
        demo.drop_replies(lost)
        assert copy(old, f"redis://{demo.redis}", "--match", key) == ({}, {"copied": 1})
        assert "repl" not in demo.kvctl("fault", "list")
        assert connect(demo)(f"LRANGE {key} 0 -1") == old(f"LRANGE {key} 0 -1")


def test_the_how_to_page_moves_an_application_and_back(new_valkey, start_cluster, tmp_path):
    old, demo = new_valkey(), start_cluster("--nodes", "1", "--shards", "8", "--redis")
    new = connect(demo)
    _, first, last, back, restore = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)
    env = ENV | {"OLD": url(old), "NEW": f"redis://{demo.redis}", "PATH": f"{KVREDIS.parent}:{ENV['PATH']}"}

    def follow(block):
        subprocess.run(["sh", "-ec", block], env=env, check=True)

    def work(server):
        return server("XREADGROUP GROUP workers ann COUNT 1 STREAMS jobs >")[0][1][0][0]

    old.multi(
        "HSET cart:42 tea 1",
        "SET session 1",
        *(f"XADD jobs {n} a b" for n in (1, 2, 3)),
        "XGROUP CREATE jobs workers 0",
    )
    follow(first)
    assert (work(old), old("DEL session")) == (b"1-0", 1)
    follow(last)
    assert (work(new), new("XACK jobs workers 1"), new("EXISTS session")) == (b"2-0", 1, 0)
    follow(back)
    assert (work(old), old("XACK jobs workers 1 2")) == (b"3-0", 1)
    demo.kvctl("backup", "create", str(tmp_path / "backup"))
    new("HSET cart:42 tea 9")
    follow(
        restore.replace(
            "127.0.0.1:7500", start_cluster("--nodes", "1", "--restore", str(tmp_path / "backup"), "--redis").redis
        )
    )
    assert new("HGETALL cart:42") == [b"tea", b"1"]


def test_a_signal_ends_the_copy_with_a_summary_and_without_temporary_keys(new_valkey):
    old, new = new_valkey(), new_valkey()
    old("RPUSH", "large", *range(5000))
    with subprocess.Popen(command(old, new, "--match", "typo"), env=ENV, stderr=subprocess.PIPE) as process:
        assert b'no key matches "typo"' in process.stderr.read()
    assert new("CLIENT PAUSE 600000 WRITE") == "OK"
    with subprocess.Popen(command(old, new), env=ENV, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        until(lambda: b"\nblocked_clients:1" in new("INFO clients"))
        process.send_signal(signal.SIGINT)
        assert any(b"stopping" in line for line in process.stderr)
        assert new("CLIENT UNPAUSE") == "OK"
        assert json.loads(process.stdout.readline())["copied"] == 0
        assert process.wait() == 130
    assert b"cmdstat_rpush:calls=1," in new("INFO commandstats")
    assert new("KEYS *") == []


def test_a_source_that_refuses_info_or_connections_loses_nothing_silently(new_valkey):
    old, new = new_valkey("--user", "default", "on", "nopass", "~*", "+@all", "-info"), new_valkey()
    old.pipeline("HSET fine a 1", "HSET fields a 1", "HEXPIRE fields 9000 FIELDS 1 a")
    assert copy(old, new, code=1) == ({"fields": "failed"}, {"copied": 1, "failed": 1})
    assert old("CONFIG SET maxclients 1") == "OK"
    copy(f"{url(old)}/1", new, code=5)


def test_deadlines_are_absolute_so_that_late_replies_cannot_move_them(new_valkey):
    old, new = (new_valkey("--user", "default", "on", "nopass", "~*", "+@all", "-pttl", "-pexpire") for _ in range(2))
    assert old("SET session 1 EX 100000") == "OK"
    assert copy(old, new) == ({}, {"copied": 1})
    assert 90_000 < new("TTL session") < 110_000


def test_a_target_that_evicts_fails_the_copy(new_valkey):
    old, new = new_valkey(), new_valkey("--maxmemory", "20mb", "--maxmemory-policy", "allkeys-random")
    old.pipeline(*(f"SETRANGE cache:{number} 100000 x" for number in range(400)))
    assert copy(old, new, code=8) == ({}, {"copied": 400})


@pytest.mark.slow
def test_a_collection_above_the_limits_of_a_round_can_be_renamed(client, remote):
    for number in range(18):
        assert client("RPUSH", "old", bytes([number]) * (4 << 20)) == number + 1
    assert client.pipeline("RENAME old new", "EXISTS old") == ["OK", 0]
    assert [remote("LINDEX", "new", number)[-1] for number in range(18)] == list(range(18))


@pytest.mark.slow
def test_keys_return_unchanged_although_the_copy_a_gateway_and_a_leader_are_killed(new_valkey, start_cluster, stack):
    old, back, cluster = new_valkey(), new_valkey(), start_cluster()
    for number in range(6):
        assert old("EVAL", FILL, 0, number, number, KEYS) is None
    for first in range(6, KEYS, 10_000):
        assert old("EVAL", FILL, 0, first, min(first + 10_000, KEYS) - 1, 3) is None
    gateway = stack.enter_context(start_gateway(cluster.endpoints))
    lengths = [(verb, b"key:%d\xff\r\n" % number) for number, verb in enumerate(["HLEN", "LLEN", "SCARD", "ZCARD"], 1)]

    def await_progress(process):
        goal = gateway.metric('commands_total{command="type"}') + KEYS // 8
        while process.poll() is None and gateway.metric('commands_total{command="type"}') < goal:
            time.sleep(0.1)

    for source, target in [(old, gateway), (gateway, back)]:
        reader = back if target is back else gateway.connect()
        with subprocess.Popen(command(source, target), env=ENV) as killed:
            until(lambda: killed.poll() is not None or reader("KEYS", b"key:[1-5]\xff\r\n:kvredis-copy:*"))  # noqa: B023
            killed.kill()
        assert set(reader.multi(*lengths)) <= {0, KEYS}
        began = time.monotonic()
        process = stack.enter_context(subprocess.Popen(command(source, target), env=ENV))
        stack.callback(process.kill)
        await_progress(process)
        gateway.process.kill()
        gateway.process.wait()
        gateway = stack.enter_context(start_gateway(cluster.endpoints, listen=f"{HOST}:{gateway.port}"))
        await_progress(process)
        cluster.kill(leader := cluster.leader())
        assert process.wait() == 0
        print(f"{KEYS} keys in {time.monotonic() - began:.0f} s")
        cluster.restart(leader)
    assert_equal(old, back, [b"key:5\xff\r\n", b"key:11\xff\r\n"])
