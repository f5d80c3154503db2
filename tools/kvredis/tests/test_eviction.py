"""`--evict` makes room in a full cluster or tenant. STORE_MIB is the size of the store in the slow test."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from resp import Error, Refusal
from servers import start_gateway

STORE_BYTES = int(os.environ.get("STORE_MIB", "4")) << 20


def limit_tenant(cluster, root, *limit):
    cluster.kvctl("tenant", "set", root, "--prefix", f"{root}/", *map(str, limit), "--wait-timeout", "2m")


@pytest.fixture
def small(start_cluster):
    """One shard orders all writes."""
    return start_cluster("--nodes", "1", "--groups", "1", "--shards", "1")


def test_keys_go_by_deadline_and_then_by_age_and_others_stay(small, stack):
    gateway = stack.enter_context(start_gateway(small.endpoints, "--evict", "cache:?", "--evict", "*.tmp"))
    client = gateway.connect()
    value = "x" * 1000
    for key in ["cache:no", "z.tmp", "cache:a", "cache:b", "cache:c"]:
        assert client("SET", key, value) == "OK"
    client.pipeline("EXPIRE cache:no 5000", "EXPIRE cache:b 9000", "EXPIRE cache:c 7000")
    small.kvctl("tenant", "set", "app", "--prefix", "redis/0/", "--keys", "5", "--wait-timeout", "2m")
    order = ["cache:c", "cache:b", "z.tmp", "cache:a"]
    jobs = 0
    while (reply := client(f"SET job:{jobs} 1")) == "OK":
        jobs += 1
        present = client.multi(*(f"EXISTS {key}" for key in order))
        assert present == sorted(present)
    assert reply == Refusal("OOM")
    assert client("KEYS *") == [b"cache:no", b"job:0", b"job:1", b"job:2", b"job:3"]
    assert b"evicted_keys:4\r" in client("INFO stats")
    assert gateway.metric("evicted_keys_total") == 4


def test_a_write_succeeds_although_the_limit_is_far_below_the_data(small, stack):
    client = stack.enter_context(start_gateway(small.endpoints, evict="cache:*")).connect()
    client.pipeline(*(f"SETRANGE cache:{number} 1000 x" for number in range(400)))
    limit_tenant(small, "redis", "--size", "50KiB")
    assert client("SET job 1") == "OK"
    assert client("DBSIZE") <= 51


@pytest.mark.slow
@pytest.mark.parametrize("full", ["cluster", "tenant"])
def test_a_cache_writes_ten_times_the_store_beside_a_queue(start_cluster, stack, full):
    cluster = start_cluster("--shards", "16")
    if full == "tenant":
        limit_tenant(cluster, "redis", "--size", f"{STORE_BYTES}B")
    else:
        cluster.kill(1, 2, 3)
        for path in cluster.directory.glob("n*/node.toml"):
            path.write_text(f'{path.read_text()}\n[limits]\nstate = "{STORE_BYTES}B"\n')
        cluster.restart(1, 2, 3)
    gateways = [stack.enter_context(start_gateway(cluster.endpoints, evict="cache:*")) for _ in range(2)]
    value = bytes(10_000)

    def fill(writer):
        client = gateways[writer % 2].connect()
        for number in range(10 * STORE_BYTES // len(value) // 8 + 1):
            key = f"cache:{writer}:{number}"
            forms = [("SET", key, value), ("SET", key, value, "EX", 9000), ("HSET", key, "field", value)]
            reply = client(*forms[number % 3])
            assert not isinstance(reply, Error), reply

    producer, worker = (gateway.connect() for gateway in gateways)
    assert producer("XGROUP CREATE jobs workers $ MKSTREAM") == "OK"
    jobs = 0
    with ThreadPoolExecutor(8) as pool:
        writers = [pool.submit(fill, writer) for writer in range(8)]
        while not all(writer.done() for writer in writers):
            jobs += 1
            id = producer("XADD", "jobs", "MAXLEN", 100, jobs, "data", value[:500])
            assert worker("XREADGROUP GROUP workers ann BLOCK 0 STREAMS jobs >") == [
                [b"jobs", [[id, [b"data", value[:500]]]]]
            ]
            assert worker.multi(("XACK", "jobs", "workers", id), f"RPUSH done {jobs}") == [1, jobs]
        for writer in writers:
            writer.result()
    assert worker("LRANGE done 0 -1") == [b"%d" % job for job in range(1, jobs + 1)]
    print(jobs, "jobs,", worker("DBSIZE"), "keys left")
    assert sum(gateway.metric("evicted_keys_total") for gateway in gateways) >= 8 * STORE_BYTES // len(value)
