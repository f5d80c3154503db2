"""`--evict` makes room in a full cluster or tenant. STORE_MIB is the size of the store in the slow test."""

import os
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

import pytest

from resp import Error, Refusal
from servers import start_gateway
from support import until
from test_access import set_access

STORE_BYTES = int(os.environ.get("STORE_MIB", "4")) << 20


def limit_tenant(cluster, root, *limit):
    cluster.kvctl("tenant", "set", root, "--prefix", f"{root}/", *map(str, limit), "--wait-timeout", "2m")


def limit_nodes(cluster, size, *nodes):
    cluster.kill(*nodes)
    for path in cluster.directory.glob("n*/node.toml"):
        path.write_text(f'{path.read_text()}\n[limits]\nstate = "{size}"\n')
    cluster.restart(*nodes)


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
    # The date of `cache:no` takes one of these keys.
    small.kvctl("tenant", "set", "app", "--prefix", "redis/0/", "--keys", "6", "--wait-timeout", "2m")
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


def fill_cache(client, prefix="cache:"):
    assert client("MSET", *chain.from_iterable((f"{prefix}{number}", bytes(1000)) for number in range(200))) == "OK"


def check_scopes(cluster, client, root, prefix):
    """The tenant `jobs` has database 1, and the full tenant `cache` the keys of database 0 with this prefix."""
    fill_cache(client)
    assert client("SELECT 2") == "OK"
    fill_cache(client)
    for name, start, keys in [("jobs", "1/", "0"), ("cache", f"0/{prefix}", "100")]:
        cluster.kvctl("tenant", "set", name, "--prefix", f"{root}/{start}", "--keys", keys, "--wait-timeout", "2m")
    assert client.pipeline("SELECT 1", "SET job 1", "SELECT 0", "DBSIZE") == ["OK", Refusal("OOM"), "OK", 200]
    assert client("SET cache:1new 1") == "OK"
    assert client.pipeline("SELECT 2", "DBSIZE", "SELECT 0") == ["OK", 200, "OK"]


def test_a_tenant_evicts_only_its_own_keys(small, stack):
    client = stack.enter_context(start_gateway(small.endpoints, evict="cache:*")).connect()
    check_scopes(small, client, "redis", "cache:1")
    assert len(client("KEYS cache:[^1]*")) == 89


def test_a_gateway_that_may_not_list_the_tenants_evicts_only_their_own_keys(start_cluster, stack, tmp_path):
    cluster = start_cluster("--tls", "--nodes", "1", "--groups", "1", "--shards", "1")
    token = tmp_path / "token"
    digest = cluster.kvctl("token", "create", str(token)).strip()
    users = f'[users.admin]\nroles = ["admin"]\n[users.app]\nroles = ["app"]\ntokens = ["{digest}"]\n'
    set_access(cluster, users + '[roles.app]\nwrite = ["redis/"]\n')
    gateway = start_gateway(cluster.endpoints, evict="cache:*", cacert=cluster.directory / "certs/ca.pem")
    gateway = stack.enter_context(gateway)
    client = gateway.connect()
    until(lambda: client("AUTH", token.read_text().strip()) == "OK")
    until(lambda: gateway.metric("cluster_up") == 1)
    check_scopes(cluster, client, "redis", "")


@pytest.mark.parametrize("full", ["cluster", "tenant"])
def test_nothing_is_evicted_for_a_value_that_cannot_fit(small, stack, full):
    if full == "tenant":
        limit_tenant(small, "redis", "--size", "1MiB")
    else:
        limit_nodes(small, "1MiB", 1)
    client = stack.enter_context(start_gateway(small.endpoints, evict="cache:*")).connect()
    fill_cache(client)
    assert client("SET", "other", bytes(500_000)) == "OK"
    if full == "tenant":
        # A tenant accepts one write of any size until it is full.
        limit_tenant(small, "redis", "--size", "600KiB")
    for command in [("SETRANGE", "large", 2_000_000, "x"), ("RPUSH", "large", *[bytes(1000)] * 700)]:
        assert client(*command) == Refusal("OOM")
        assert client("DBSIZE") == 201
    # It replaces a value, so it needs less room than it has bytes.
    assert client("SET", "other", bytes(550_000 if full == "tenant" else 900_000)) == "OK"
    assert client("DBSIZE") < 201


@pytest.mark.slow
@pytest.mark.parametrize("full", ["cluster", "tenant"])
def test_a_staged_write_evicts_only_if_it_can_fit(small, stack, full):
    if full == "tenant":
        limit_tenant(small, "redis", "--size", "12MiB")
    else:
        limit_nodes(small, "12MiB", 1)
    client = stack.enter_context(start_gateway(small.endpoints, evict="cache:*")).connect()
    client.pipeline(*(f"SETRANGE cache:{number} 100000 x" for number in range(50)))
    assert client("RPUSH", "list", *[bytes(100_000)] * 160) == Refusal("OOM")
    assert client("DBSIZE") == 50
    assert client("RPUSH", "list", *[bytes(100_000)] * 100) == 100


@pytest.mark.slow
@pytest.mark.parametrize("full", ["cluster", "tenant"])
def test_a_cache_writes_ten_times_the_store_beside_a_queue(start_cluster, stack, full):
    cluster = start_cluster("--shards", "16")
    if full == "tenant":
        limit_tenant(cluster, "redis", "--size", f"{STORE_BYTES}B")
    else:
        limit_nodes(cluster, f"{STORE_BYTES}B", 1, 2, 3)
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
