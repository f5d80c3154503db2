"""Collections with pages: their storage, their sweeper, and the other features of a cluster."""

from itertools import chain

import pytest

from mirrors import start_mirror
from resp import NULL_ARRAY, Refusal
from servers import start_gateway
from support import TIMEOUT_S, until
from synod import Client

MARKER = b"\xffsynod\x00\xfe"
MEMBERS = [b"%04d" % number + b"x" * 100 for number in range(300)]
PAIRS = list(chain.from_iterable((member, b"%d" % number) for number, member in enumerate(MEMBERS)))
NAMES = ["hash", "list", "set", "stream", "zset"]


def fill(client, prefix=""):
    entries = (("XADD", f"{prefix}stream", number, "f", member) for number, member in enumerate(MEMBERS, 1))
    replies = client.multi(
        ("HSET", f"{prefix}hash", *PAIRS),
        ("RPUSH", f"{prefix}list", *MEMBERS),
        ("SADD", f"{prefix}set", *MEMBERS),
        ("ZADD", f"{prefix}zset", *PAIRS[::-1]),
        *entries,
    )
    assert replies[:4] == [300] * 4


def check_whole(client, prefix=""):
    """Only a gateway that hasn't cached the pages proves anything."""
    assert client(f"HGETALL {prefix}hash") == client(f"ZRANGE {prefix}zset 0 -1 WITHSCORES") == PAIRS
    assert client(f"LRANGE {prefix}list 0 -1") == client(f"SMEMBERS {prefix}set") == MEMBERS
    assert client("ZMSCORE", f"{prefix}zset", *MEMBERS) == PAIRS[1::2]
    assert [fields[1] for _, fields in client(f"XRANGE {prefix}stream - +")] == MEMBERS


def await_sweep(gateway):
    goal = gateway.metric("sweeps_total") + 2
    until(lambda: gateway.metric("sweeps_total") >= goal)


@pytest.fixture
def store(shared):
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        yield store


@pytest.fixture
def pages(store, root):
    return lambda: [pair.key for pair in store.scan(f"{root}/") if MARKER in pair.key]


def test_scans_of_keys_show_no_pages(client, pages):
    fill(client)
    assert len(pages()) > 50 and client("DBSIZE") == 5
    cursor, found, calls = 0, [], 0
    while cursor != b"0":
        cursor, page = client("SCAN", cursor, "COUNT", 2)
        found += map(bytes.decode, page)
        calls += 1
    assert found == NAMES and calls <= 6
    for name in NAMES:
        assert client("SCAN", 0, "TYPE", name, "COUNT", 1000) == [b"0", [name.encode()]]
        assert 30_000 < client("MEMORY", "USAGE", name) < 80_000


@pytest.mark.parametrize(("name", "remove"), [("hash", "HDEL"), ("set", "SREM"), ("zset", "ZREM")])
def test_a_scan_of_members_continues_elsewhere_while_they_are_removed(client, remote, pages, name, remove):
    fill(client)
    cursor, found = 0, []
    while cursor != b"0":
        cursor, page = client(f"{name[0]}SCAN", name, cursor, "COUNT", 70)
        client(remove, name, "absent", *page)
        found += page
        client, remote = remote, client
    assert found == (MEMBERS if name == "set" else PAIRS)
    assert not [key for key in pages() if f"/{name}".encode() in key]


def test_random_members_are_real_and_distinct(client, remote):
    fill(client)
    assert sorted(remote("SPOP set 100") + remote("SRANDMEMBER set 999")) == MEMBERS
    for command in ("HRANDFIELD hash -400 WITHVALUES", "ZRANDMEMBER zset 1 WITHSCORES"):
        reply = remote(command)
        assert reply and [MEMBERS[int(number)] for number in reply[1::2]] == reply[::2]


def test_a_range_of_members_ignores_their_scores(client):
    assert client.pipeline("ZADD z 2 a 1 b", "ZREMRANGEBYLEX z [a [a", "ZRANGEBYLEX z - +") == [2, 1, [b"b"]]


def test_watch_sees_a_change_of_a_page_and_the_deadline_stays(client, remote):
    fill(client)
    client.pipeline("EXPIRE hash 99999", "WATCH set zset")
    assert remote.pipeline(("SADD", "set", MEMBERS[7]), ("ZADD", "zset", "GT", 0, MEMBERS[7])) == [0, 0]
    assert client.multi("PING") == ["PONG"] and client("WATCH hash") == "OK"
    assert remote("HSET", "hash", MEMBERS[7], 8) == 0
    assert client.multi("PING") == NULL_ARRAY and client("TTL hash") > 0 and client("HGET", "hash", MEMBERS[7]) == b"8"


def test_the_sweeper_removes_exactly_the_pages_of_removed_collections(start, client, remote, pages):
    fill(client, "old-")
    client.multi(*(f"RENAME old-{name} }}{name}" for name in NAMES))
    live = [key for key in pages() if b"old-" not in key]
    fill(client)
    client.pipeline("DEL hash", "SET list x", "PEXPIRE stream 1", "SINTERSTORE set absent", "DEL zset", "ZADD zset 1 a")
    client.pipeline(("RPUSH", "long", *range(5000)), "PING", "LTRIM long 7 8", "SELECT 1")
    fill(client)
    client("FLUSHDB")
    sweeper = start(sweep_interval="50ms")
    until(lambda: pages() == live)
    await_sweep(sweeper)
    check_whole(remote, "}")
    assert remote("LRANGE long 0 -1") == [b"7", b"8"]


def test_a_missing_page_is_reported_and_a_later_format_is_kept(start, client, remote, store, pages, root):
    fill(client)
    store.delete(pages()[0])
    store.put(f"{root}/0/list", MARKER + b"\x02\x03")
    damaged, later = Refusal("ERR", "damaged"), Refusal("ERR", "later release")
    assert remote.pipeline("HGETALL hash", "LLEN list", "SCARD set") == [damaged, later, 300]
    before = pages()
    await_sweep(start(sweep_interval="50ms"))
    assert pages() == before


@pytest.mark.slow
def test_a_full_tenant_keeps_its_collections_and_can_empty_them(shared, root, start, client, remote, pages):
    fill(client)
    limits = ("--keys", "0", "--size", "1KiB")
    shared.kvctl("tenant", "set", root, "--prefix", f"{root}/", *limits, "--wait-timeout", "2m")
    assert client.pipeline(("RPUSH", "list", *MEMBERS), "HSET hash a b", "COPY set other") == [Refusal("OOM")] * 3
    check_whole(remote)
    worker = start("--redeliver", sweep_interval="50ms").connect()
    for member in MEMBERS:
        assert worker("BLPOP list 0") == [b"list", member]
        assert worker("ZREM", "zset", member) == 1
    assert worker("DEL", *NAMES) == 3
    until(lambda: not pages())


@pytest.mark.slow
def test_collections_are_whole_after_a_move_a_restore_and_an_import(start_cluster, stack, tmp_path):
    def connect(cluster):
        gateway = stack.enter_context(start_gateway(cluster.endpoints, sweep_interval="50ms"))
        await_sweep(gateway)
        return gateway.connect()

    size = ("--nodes", "1", "--shards", "4")
    old, imported = start_cluster(*size), start_cluster(*size)
    fill(connect(old))
    for group in ("g1", "g2"):
        for shard in "0123":
            old.kvctl("shard", "move", shard, "--to", group, "--wait")
    old.kvctl("backup", "create", str(tmp_path / "backup"))
    (tmp_path / "keys.jsonl").write_text(old.kvctl("export", "--snapshot"))
    imported.kvctl("import", str(tmp_path / "keys.jsonl"))
    for cluster in (old, imported, start_cluster("--nodes", "1", "--restore", str(tmp_path / "backup"))):
        check_whole(connect(cluster))


@pytest.mark.slow
def test_a_mirror_keeps_collections_whole_and_leaves_no_client_waiting(stack):
    mirror = stack.enter_context(start_mirror())
    gateway, *others = (
        stack.enter_context(start_gateway(mirror.source + mirror.target, sweep_interval="50ms")) for _ in range(4)
    )
    fill(gateway.connect())
    worker = gateway.connect()
    for side in ("target", "source", None):
        subscriber = gateway.connect()
        assert subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1]
        worker.send("BLPOP jobs 0")
        until(lambda: gateway.metric("blocked_connections") == 1)
        if side:
            mirror.switch_over(side)
        else:
            mirror.fail_over()
        await_sweep(gateway)
        client = others.pop().connect()
        check_whole(client)
        client.multi("RPUSH jobs 1", "PUBLISH news 1")
        assert worker.read() == ([b"jobs", b"1"] if side else Refusal("TRYAGAIN"))
        assert subscriber.ends() or (side and subscriber.read() == [b"message", b"news", b"1"])
