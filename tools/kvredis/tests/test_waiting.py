"""Blocking commands and messages, within one gateway and across two."""

import socket

import pytest

from resp import NULL_ARRAY, Refusal
from support import TIMEOUT_S, until


@pytest.fixture(params=["client", "remote"])
def producer(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def block(gateway):
    def block(*commands):
        before = gateway.metric("blocked_connections")
        connection = gateway.connect()
        connection.send(*commands)
        until(lambda: gateway.metric("blocked_connections") > before)
        return connection

    return block


def test_waiters_are_served_in_order_and_one_that_left_takes_nothing(gateway, block, producer):
    gone, *workers = [block("BRPOPLPUSH jobs taken 0") for _ in range(4)]
    gone.close()
    until(lambda: gateway.metric("blocked_connections") == 3)
    assert producer("EVAL", "return redis.call('lpush', 'jobs', 1, 2, 3, 4)", 0) == 4
    assert [worker.read() for worker in workers] == [b"1", b"2", b"3"]
    assert producer.multi("LLEN jobs", "LLEN taken") == [1, 3]


def test_a_waiter_that_takes_another_key_or_fails_wakes_the_next(block, producer):
    both, failing, last = block("BLPOP a b 0"), block("BLMOVE b text LEFT LEFT 0"), block("BLMPOP 0 1 b LEFT")
    producer.multi("RPUSH a 1", "RPUSH b 2", "SET text x")
    assert [both.read(), failing.read(), last.read()] == [[b"a", b"1"], Refusal("WRONGTYPE"), [b"b", [b"2"]]]


def test_each_way_to_create_a_collection_wakes_its_waiters(block, producer):
    lists, sets = block("BLPOP a 0", "BLPOP a 0"), block("BZPOPMIN b 0")
    for commands in (["SET a text", "SET b text"], ["RPUSH new 1", "COPY new a REPLACE"]):
        producer.pipeline(*commands)
    assert lists.read() == [b"a", b"1"]
    producer.pipeline("RENAME new a", "SADD set m", "ZUNIONSTORE b 1 set")
    assert [lists.read(), sets.read()] == [[b"a", b"1"], [b"b", b"m", b"1"]]


def test_all_readers_of_a_stream_get_only_its_new_entries(block, producer):
    producer("XADD s 1 f old")
    readers = [block("XREAD BLOCK 0 STREAMS absent s $ $") for _ in range(3)]
    producer("XADD s MAXLEN 1 2 f new")
    assert [reader.read() for reader in readers] == [[[b"s", [[b"2-0", [b"f", b"new"]]]]]] * 3


def test_only_a_command_of_its_own_blocks(client):
    assert client.pipeline("BLPOP a 0.0001", "BRPOPLPUSH a b 0.01", "XREAD BLOCK 1 STREAMS a 0") == [NULL_ARRAY] * 3
    assert client.multi("BLPOP a 0", ("EVAL", "return redis.call('bzpopmax', 'a', 0)", 0)) == [NULL_ARRAY, None]


def test_sigterm_ends_waiters_and_subscribers(gateway, client, block):
    worker = block("BLPOP a 0")
    assert b" cmd=blpop " in client("CLIENT LIST")
    client("SUBSCRIBE news")
    gateway.process.terminate()
    assert worker.ends() and client.ends() and gateway.process.wait(TIMEOUT_S) == 0


def test_messages_come_in_order_and_only_with_their_commit(gateway, producer):
    subscriber = gateway.connect()
    assert subscriber.pipeline("SUBSCRIBE a", "PSUBSCRIBE b*") == [[b"subscribe", b"a", 1], [b"psubscribe", b"b*", 2]]
    assert subscriber.pipeline("PING", "GET a") == [[b"pong", b""], Refusal("ERR", "RESP3")]
    producer.pipeline("WATCH key", "SET key 1")
    assert producer.multi("PUBLISH a never") == NULL_ARRAY
    assert producer("EVAL", "redis.call('publish', 'a', 'never') return ('x'):rep(2^28)", 0) == Refusal("ERR")
    producer.pipeline(*(f"PUBLISH a {number}" for number in range(300)), "PUBLISH other x", "SELECT 1", "PUBLISH bc x")
    assert [subscriber.read() for _ in range(300)] == [[b"message", b"a", b"%d" % number] for number in range(300)]
    assert subscriber.read() == [b"pmessage", b"b*", b"bc", b"x"]
    replies = subscriber.pipeline("UNSUBSCRIBE", "PUNSUBSCRIBE", "PUBSUB NUMSUB a")
    assert replies == [[b"unsubscribe", b"a", 1], [b"punsubscribe", b"b*", 0], [b"a", 0]]


def test_a_subscriber_with_resp3_gets_messages_while_it_is_blocked(client, remote):
    client.pipeline("HELLO 3", "SUBSCRIBE a")
    client.send("BLPOP jobs 0")
    remote("PUBLISH a 1")
    assert client.read() == (">", [b"message", b"a", b"1"])
    remote("RPUSH jobs 2")
    assert client.read() == [b"jobs", b"2"]


@pytest.mark.slow
def test_a_subscriber_that_does_not_read_is_disconnected_before_a_gap(gateway, client, remote):
    slow = gateway.connect()
    assert slow("SUBSCRIBE a") == client("SUBSCRIBE a")
    for number in range(100):
        remote("PUBLISH", "a", bytes([number]) * 500_000)
        assert client.read()[2][0] == number
    with pytest.raises(ConnectionError):
        for number in range(100):
            assert slow.read()[2][0] == number
    assert gateway.metric("dropped_subscribers_total") == 1


def test_a_client_that_has_closed_its_sending_side_gets_its_element(gateway, client):
    client("RPUSH", "jobs", *range(20))
    for number in range(20):
        worker = gateway.connect()
        worker.send("BLPOP jobs 0")
        worker.socket.shutdown(socket.SHUT_WR)
        assert worker.read() == [b"jobs", b"%d" % number]


def test_the_subscribers_of_all_gateways_count(gateway, client, remote):
    subscriber = gateway.connect()
    subscriber.pipeline("SUBSCRIBE a", "PSUBSCRIBE a*")
    counts = ["PUBSUB NUMSUB a", "PUBSUB NUMPAT", "PUBSUB CHANNELS", "PUBLISH a x"]
    for asker in (client, remote):
        until(lambda asker=asker: asker.pipeline(*counts) == [[b"a", 1], 1, [b"a"], 2])
    subscriber.close()
    until(lambda: remote.pipeline(*counts) == [[b"a", 0], 0, [], 0])
