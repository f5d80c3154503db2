"""Consumer groups, bits and sharded channels. `test_comparison.py` compares their replies with Valkey's."""

import pytest

from resp import NULL_ARRAY, Refusal
from support import until


def read(consumer, options=""):
    return f"XREADGROUP GROUP workers {consumer} {options} STREAMS jobs >"


def ids(reply):
    return [entry[0] for entry in reply[0][1]]


def test_each_blocked_consumer_of_two_gateways_gets_its_count(start):
    gateways = [start(), start()]
    client = gateways[0].connect()
    assert client(read("early", "BLOCK 0")) == Refusal("NOGROUP")
    assert client("XGROUP CREATE jobs workers $ MKSTREAM") == "OK"
    workers = [gateway.connect() for gateway in gateways * 4]
    for number, worker in enumerate(workers):
        worker.send(read(number, "COUNT 2 BLOCK 0"))
    until(lambda: all(gateway.metric("blocked_connections") == 4 for gateway in gateways))
    added = client.multi(*(f"XADD jobs {number}-0 n 1" for number in range(10, 60)))
    received = [ids(worker.read()) for worker in workers]
    assert {len(some) for some in received} == {2}
    assert sorted(id for some in received for id in some) == added[:16]


@pytest.mark.parametrize(
    ("change", "code"),
    [("DEL jobs", "NOGROUP"), ("XGROUP DESTROY jobs workers", "NOGROUP"), ("SET jobs 1", "WRONGTYPE")],
)
def test_blocked_consumers_fail_with_their_group(gateway, remote, change, code):
    remote("XGROUP CREATE jobs workers $ MKSTREAM")
    workers = [gateway.connect() for _ in range(3)]
    for number, worker in enumerate(workers):
        worker.send(read(number, "BLOCK 0"))
    until(lambda: gateway.metric("blocked_connections") == 3)
    assert b"total_blocking_keys:1\r\ntotal_blocking_keys_on_nokey:1\r" in gateway.connect()("INFO clients")
    remote(change)
    assert [worker.read() for worker in workers] == [Refusal(code)] * 3


def test_only_idle_entries_are_claimed(client, remote):
    client.multi("XGROUP CREATE jobs workers $ MKSTREAM", "XADD jobs 1 n 1", "XADD jobs 2 n 2", read("ann"))
    client("XCLAIM jobs workers ann 0 2 IDLE 7200000")
    [[id, owner, idle_ms, deliveries]] = remote("XPENDING jobs workers IDLE 3600000 - 2-0 10")
    assert (id, owner, idle_ms // 3_600_000, deliveries) == (b"2-0", b"ann", 2, 2)
    assert remote("XPENDING jobs workers - + 10 unknown") == []
    assert remote("XAUTOCLAIM jobs workers bob 3600000 0 JUSTID") == [b"0-0", [b"2-0"], []]
    assert client("XCLAIM jobs workers carl 3600000 1 2") == []
    assert client("XACK jobs workers 2 2") == 1


def test_many_pending_entries_survive_a_trim_a_rename_and_a_partial_restore(client, start, shared, root, tmp_path):
    client.multi("XGROUP CREATE jobs workers $ MKSTREAM", *(f"XADD jobs {number} n 1" for number in range(1, 5001)))
    assert len(ids(client(read("ann", "COUNT 300")))) == 300
    assert client.pipeline("XTRIM jobs MAXLEN 1", "RENAME jobs moved", "RENAME moved jobs") == [4999, "OK", "OK"]
    shared.kvctl("backup", "create", str(tmp_path / "backup"))
    assert client("XGROUP DELCONSUMER jobs workers ann") == 300
    shared.kvctl("backup", "restore", str(tmp_path / "backup"), "--prefix", f"{root}/0/jobs")
    fresh = start(sweep_interval="50ms")
    until(lambda: fresh.metric("sweeps_total") > 1)
    other = fresh.connect()
    assert other("XPENDING jobs workers") == [300, b"1-0", b"300-0", [[b"ann", b"300"]]]
    assert len(other("XPENDING jobs workers - + 1000 ann")) == 300
    assert ids(other(read("bob"))) == [b"5000-0"]
    assert other(read("bob")) == NULL_ARRAY


def test_sharded_channels_are_apart_from_others(gateway, remote):
    subscriber = gateway.connect()
    assert subscriber("PSUBSCRIBE *") == [b"psubscribe", b"*", 1]
    assert subscriber("SSUBSCRIBE news") == [b"ssubscribe", b"news", 1]
    until(lambda: remote("PUBSUB SHARDNUMSUB news") == [b"news", 1])
    assert remote.pipeline("PUBSUB SHARDCHANNELS n*", "PUBSUB CHANNELS") == [[b"news"], []]
    assert remote.pipeline("SPUBLISH news a", "PUBLISH news b") == [1, 1]
    assert subscriber.read() == [b"smessage", b"news", b"a"]
    assert subscriber.read() == [b"pmessage", b"*", b"news", b"b"]
    assert subscriber("SUNSUBSCRIBE") == [b"sunsubscribe", b"news", 0]


def test_a_bitmap_ends_with_the_largest_string(client):
    assert client("SETBIT", "flags", 2**26, 1) == Refusal("ERR", "8 MiB")
    assert client("SETBIT", "flags", 2**26 - 1, 1) == 0
    assert client("BITPOS flags 1 -1") == 2**26 - 1
    assert client("GETBIT", "flags", 2**32 - 1) == 0
