"""Unchanged programs and libraries. Each test imports its own, because the quick tests don't install them."""

import json
import subprocess

import pytest

from servers import HOST
from support import TIMEOUT_S, run

pytestmark = pytest.mark.slow

DAY_S = 86_400


@pytest.fixture
def url(gateway):
    return f"redis://{HOST}:{gateway.port}/0?socket_timeout={TIMEOUT_S}"


def test_redis_cli_loads_and_scans(gateway):
    cli = ["redis-cli", "-h", HOST, "-p", str(gateway.port)]
    commands = "".join(f"SET {number} x\r\n" for number in range(150))
    loaded = subprocess.check_output([*cli, "--pipe", "--pipe-timeout", str(TIMEOUT_S)], input=commands, text=True)
    assert "errors: 0, replies: 150" in loaded
    assert sorted(map(int, run(*cli, "--scan").split())) == list(range(150))
    assert "150 strings with 150 bytes" in run(*cli, "--bigkeys")
    assert json.loads(run(*cli, "-3", "--json", "mget", "1", "absent")) == ["x", None]


@pytest.mark.parametrize("depth", [1, 16])
def test_redis_benchmark_gets_no_error(gateway, client, depth):
    tests = "ping,set,get,incr,mset,lpush,rpop,sadd,hset,spop,zadd,zpopmin,lrange_100,xadd"
    run(*f"redis-benchmark -h {HOST} -p {gateway.port} -c 4 -n 128 -P {depth} -t {tests}".split())
    assert int(client("GET counter:__rand_int__")) >= 128
    assert b"total_error_replies:0\r\n" in client("INFO stats")


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_has_transactions_and_locks(url, protocol):
    import redis

    with redis.from_url(url, protocol=protocol) as client:
        assert client.pipeline().set("a", 1).incr("a").expire("a", DAY_S).execute() == [True, 2, True]
        rival = client.lock("lock", blocking=False)
        with client.lock("lock", timeout=DAY_S) as lock:
            assert not rival.acquire()
            assert lock.extend(DAY_S) and client.ttl("lock") > 1.5 * DAY_S
            assert lock.reacquire() and client.ttl("lock") < 1.5 * DAY_S
        assert rival.acquire()
        client.set("lock", "another owner")
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            rival.release()


def test_ioredis_has_transactions_scripts_and_scans(gateway):
    program = """
        const client = new (require("ioredis"))(process.argv[1]);
        client.defineCommand("add", { numberOfKeys: 1, lua: "return redis.call('incrby', KEYS[1], ARGV[1])" });
        const calls = [client.multi().set("a", 1).incr("a").exec(), client.add("a", 3), client.add("a", 4)];
        Promise.all([...calls, client.scan(0), client.quit()]).then((replies) => console.log(JSON.stringify(replies)));
    """
    replies = json.loads(run("node", "-e", program, f"redis://{HOST}:{gateway.port}/2"))
    assert replies == [[[None, "OK"], [None, 2]], 5, 9, ["0", ["a"]], "OK"]


def test_django_caches(url):
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(url, {"TIMEOUT": DAY_S})
    values = {f"key{number}": {"number": number} for number in range(200)}
    cache.set_many(values)
    assert cache.get_many(values) == values
    assert cache.add("count", 1) and not cache.add("count", 5) and cache.incr("count") == 2
    assert cache.touch("count", None) and cache.delete("count")
    assert cache.clear() and cache.get("key0") is None


def test_flask_keeps_sessions(url, client):
    import flask
    import flask_session
    import redis

    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(url))
    flask_session.Session(app)

    @app.get("/")
    def visit():
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    first, second = app.test_client(), app.test_client()
    assert [browser.get("/").text for browser in (first, first, second, first)] == ["1", "2", "1", "3"]
    assert [client("TTL", key) > DAY_S for key in client("KEYS session:*")] == [True, True]


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window", "sliding-window-counter"])
def test_a_rate_limiter_counts_with_scripts(url, strategy):
    import limits

    storage = limits.storage.storage_from_string(url)
    limiter, rate = limits.strategies.STRATEGIES[strategy](storage), limits.parse("3/day")
    assert [limiter.hit(rate, "ann") for _ in range(4)] == [True, True, True, False]
    assert limiter.hit(rate, "bob") and limiter.get_window_stats(rate, "bob").remaining == 2
    assert storage.reset() and limiter.hit(rate, "ann")
