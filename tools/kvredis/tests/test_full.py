"""Removals and consumers make progress in a full cluster or tenant."""

from itertools import chain

import pytest

from resp import Error, Refusal
from servers import start_gateway
from support import TIMEOUT_S, until
from synod import Client
from test_eviction import limit_nodes

MARKER = b"\xffsynod\x00\xfe"
# Removing most of them frees more than a usual transaction can delete.
COUNT = 9000
ELEMENTS = [b"%05d" % (number * 7919 % COUNT) + bytes(1200) for number in range(COUNT)]
LIMITS = {"size": ("--size", "1KiB"), "keys": ("--keys", "0")}
CALL = "return redis.call(unpack(ARGV))"


@pytest.fixture
def limit(shared, root):
    """Makes the root a tenant that stays full, whatever is removed."""
    return lambda *flags: shared.kvctl("tenant", "set", root, "--prefix", f"{root}/", *flags, "--wait-timeout", "2m")


@pytest.fixture
def count_pages(shared, root):
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        yield lambda: sum(MARKER in pair.key for pair in store.scan(f"{root}/", keys_only=True))


def fill(client, kind, name, elements):
    for start in range(0, len(elements), 1000):
        part = list(enumerate(elements[start : start + 1000], start + 1))
        commands = {
            "list": [("RPUSH", name, *(element for _, element in part))],
            "set": [("SADD", name, *(element for _, element in part))],
            "zset": [("ZADD", name, *chain.from_iterable(part))],
            "stream": [("XADD", name, number, "f", element) for number, element in part],
        }
        assert not isinstance(client.multi(*commands[kind]), Error)


def read(client, kind, name):
    if kind == "stream":
        return [fields[1] for _, fields in client("XRANGE", name, "-", "+")]
    return client("SMEMBERS", name) if kind == "set" else client(f"{kind[0]}RANGE", name, 0, -1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "command", "kept"),
    [
        ("list", "LTRIM k -100 -1", slice(-100, None)),
        ("list", "LTRIM k 100 1400", slice(100, 1401)),
        ("list", "LPOP k 8500", slice(8500, None)),
        ("stream", "XTRIM k MAXLEN 100", slice(-100, None)),
        ("stream", "XTRIM k MINID 7700", slice(7699, None)),
        ("zset", "ZREMRANGEBYSCORE k 0 4500", slice(4500, None)),
        ("zset", "ZREMRANGEBYRANK k 100 -1", slice(100)),
    ],
)
def test_a_full_tenant_accepts_a_large_removal(client, remote, limit, count_pages, kind, command, kept):
    fill(client, kind, "k", ELEMENTS)
    pages = count_pages()
    limit(*chain(*LIMITS.values()))
    assert not isinstance(client(command), Error)
    assert read(remote, kind, "k") == ELEMENTS[kept]
    # Half of the pages may be half empty.
    until(lambda: count_pages() <= 1.6 * pages * len(ELEMENTS[kept]) / COUNT + 10)


@pytest.mark.parametrize("form", ["multi", "script", "pipeline"])
def test_a_full_tenant_accepts_trims_in_all_forms(client, remote, limit, form):
    elements = [b"%04d" % number * 10 for number in range(2000)]
    for kind in ("list", "stream", "zset"):
        fill(client, kind, kind, elements)
    limit(*chain(*LIMITS.values()))
    commands = ["LTRIM list -200 -1", "XADD stream MAXLEN 201 * f last", "ZREMRANGEBYRANK zset 0 -201"]
    if form == "script":
        commands = [("EVAL", CALL, 0, *command.split()) for command in commands]
    replies = client.multi(*commands) if form == "multi" else client.pipeline(*commands)
    assert replies[::2] == ["OK", 1800]
    assert read(remote, "list", "list") == elements[-200:]
    assert read(remote, "stream", "stream") == [*elements[-200:], b"last"]
    assert read(remote, "zset", "zset") == elements[-200:]


def test_a_full_tenant_can_pop_a_set_whose_pages_are_in_other_shards(client, limit):
    members = [b"%04d" % number * 50 for number in range(200)]
    fill(client, "set", "{}set", members)
    limit(*chain(*LIMITS.values()))
    popped = [client("SPOP {}set 5") for _ in range(40)]
    assert [reply for reply in popped if isinstance(reply, Error)] == []
    assert sorted(chain(*popped)) == members


@pytest.mark.parametrize("resource", LIMITS)
@pytest.mark.parametrize("deletes", [True, False], ids=["deleting", "acknowledging"])
def test_new_consumers_drain_a_full_tenant(client, remote, limit, resource, deletes):
    assert client("XGROUP CREATE jobs workers 0 MKSTREAM") == "OK"
    fill(client, "stream", "jobs", ELEMENTS[:150])
    # These pending entries fill several pages.
    assert len(client("XREADGROUP GROUP workers dead COUNT 90 STREAMS jobs >")[0][1]) == 90
    limit(*LIMITS[resource])
    done = []

    def finish(entries):
        ids = [id for id, _ in entries]
        assert remote("XACK", "jobs", "workers", *ids) == len(ids)
        assert not deletes or remote("XDEL", "jobs", *ids) == len(ids)
        done.extend(fields[1] for _, fields in entries)

    while len(done) < 60:
        reply = client("XREADGROUP GROUP workers a-new-reader COUNT 100 BLOCK 0 STREAMS jobs >")
        assert not isinstance(reply, Error)
        finish(reply[0][1])
    while len(done) < 150:
        reply = client("XAUTOCLAIM jobs workers a-new-claimer 0 0 COUNT 100")
        assert not isinstance(reply, Error)
        finish(reply[1])
    assert done == ELEMENTS[90:150] + ELEMENTS[:90]
    assert remote("XPENDING jobs workers")[0] == 0


def test_producers_and_readers_leave_space_for_claims(client, limit):
    assert client("XGROUP CREATE jobs workers 0 MKSTREAM") == "OK"
    fill(client, "stream", "jobs", [b"job"] * 50)
    limit(*LIMITS["size"])
    assert client("XADD jobs MAXLEN 50 * f a-longer-job") == Refusal("OOM")
    replies = [client("XREADGROUP GROUP workers dead STREAMS jobs >") for _ in range(10)]
    assert replies[0] != Refusal("OOM")
    assert replies[-1] == Refusal("OOM")
    assert client("XAUTOCLAIM jobs workers a-new-claimer 0 0 JUSTID")[1][0] == b"1-0"


@pytest.mark.slow
def test_a_backlog_that_fills_the_cluster_can_be_read_and_trimmed(start_cluster, stack):
    cluster = start_cluster("--nodes", "1", "--shards", "8")
    limit_nodes(cluster, "4MiB", 1)
    client = stack.enter_context(start_gateway(cluster.endpoints)).connect()
    assert client("XGROUP CREATE jobs workers 0 MKSTREAM") == "OK"
    for count in (200, 10, 1):
        while (reply := client.multi(*[("XADD", "jobs", "*", "f", bytes(1000))] * count)) != Refusal("OOM"):
            assert not isinstance(reply, Error)
    assert client("XREADGROUP GROUP workers ann COUNT 100 STREAMS jobs >")[0][1]
    assert client("XTRIM jobs MAXLEN 100") > 3000
    assert client("XLEN jobs") == 100
