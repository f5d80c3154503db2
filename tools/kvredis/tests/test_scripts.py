"""Errors, limits and the sandbox of scripts. `test_comparison` checks their libraries."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from resp import Refusal
from support import until

GUARDS = ["work()", "pcall(work)", "while true do pcall(work) end", "xpcall(work, work)", "xpcall(error, work)"]
LOOPS = [
    "while true do end",
    "while true do redis.pcall('incr', 'a') end",
    "string.find(('a'):rep(200), ('a-'):rep(20) .. 'b')",
    "table.sort({1, 2}, function() while true do end end)",
]
ALLOCATIONS = [
    "local text = 'x' while true do text = text .. text end",
    "local list = {} while true do list[#list + 1] = ('x'):rep(3e7 + #list) end",
    "local list = {('x'):rep(1e6)} for _ = 1, 12 do list = {list, list} end cmsgpack.pack(list)",
]


@pytest.mark.parametrize("work", LOOPS + ALLOCATIONS)
def test_a_script_without_an_end_is_stopped_and_changes_nothing(start, work):
    client = (start(script_time="30ms") if work in LOOPS else start()).connect()
    refusal = Refusal("ERR", "--script-time" if work in LOOPS else "64 MiB")
    for count, guard in enumerate(GUARDS, 1):
        script = f"redis.call('mset', 'a', 100, 'b', 100) local function work() {work} end {guard}"
        assert client.pipeline("INCR a", ("EVAL", script, 0)) == [count, refusal], guard
        assert client("MGET a b") == [b"%d" % count, None], guard


def test_other_clients_go_on_and_can_kill_a_script(gateway, client):
    other = gateway.connect()
    client.send(("EVAL", "redis.call('set', KEYS[1], 1) while true do end", 1, "a"))
    until(lambda: gateway.metric("rounds_total"))
    assert (other("INCR b"), other("GET a")) == (1, None)
    until(lambda: other("SCRIPT KILL") == "OK")
    assert (client.read(), client("GET a")) == (Refusal("ERR", "killed"), None)


def test_an_error_keeps_the_earlier_writes(client, remote):
    for count, failure in enumerate(["error('no')", "redis.call('incrby', 'a', 'x')", "cjson.decode('{')"], 1):
        assert client("EVAL", f"redis.call('incr', 'a') {failure} redis.call('del', 'a')", 0) == Refusal("ERR")
        assert remote("GET a") == b"%d" % count


def test_each_gateway_has_its_own_cache(client, remote):
    digest = client("SCRIPT", "LOAD", "return redis.call('incrby', KEYS[1], ARGV[1])")
    assert client("EVALSHA_RO", digest, 1, "a", 5) == Refusal("ERR", "read-only")
    call = ("EVALSHA", digest, 1, "a", 5)
    assert remote(*call) == Refusal("NOSCRIPT")
    assert client.pipeline(call, "SCRIPT FLUSH", call) == [5, "OK", Refusal("NOSCRIPT")]


def test_a_script_reaches_nothing_outside_and_leaves_nothing_behind(client):
    for name in ("io", "require", "dofile", "debug", "getfenv", "setfenv", "coroutine", "print"):
        assert client("EVAL", f"return {name}", 0) == Refusal("ERR", "nonexistent global"), name
    assert client("EVAL", "return type(rawget(os, 'execute') or rawget(os, 'getenv') or string.dump)", 0) == b"nil"
    for table in ("_G", "redis", "string", "cjson", "getmetatable('')", "getmetatable(_G)"):
        for change in (f"{table}.left = 1", f"rawset({table}, 'left', 1)", f"setmetatable({table}, nil)"):
            assert client("EVAL", change, 0) == Refusal("ERR", "readonly"), change
    for command in ("'auth', 'x'", "'multi'", "'eval', 'return 1', 0"):
        assert client("EVAL", f"redis.call({command})", 0) == Refusal("ERR", "not allowed")
    assert client("EVAL", b"\x06\x03\x00\x00", 0) == Refusal("ERR", "compiling")
    assert client("EVAL", "return type(loadstring(ARGV[1]))", 0, b"\x06\x03\x00\x00") == b"nil"
    assert client("EVAL", "loadstring('left = 1')()", 0) == Refusal("ERR", "readonly")
    assert client("EVAL", "KEYS.left = 1 redis.call('select', 1) return redis.call('incr', 'a')", 0) == 1
    assert client.pipeline(("EVAL", "return KEYS.left", 0), "GET a") == [None, None]


def test_large_seeds_give_different_numbers(client):
    draw = "math.randomseed(ARGV[1]) return math.random(1e9)"
    assert len({client("EVAL", draw, 0, 1_700_000_000_000 + number) for number in range(20)}) == 20


def test_merged_scripts_read_different_times(client):
    times = client.pipeline(*[("EVAL", "return redis.call('time')", 0)] * 100)
    microseconds = [int(seconds) * 10**6 + int(rest) for seconds, rest in times]
    assert microseconds == sorted(set(microseconds))


def test_no_script_reads_a_time_before_a_stored_one(gateway):
    # The key isn't declared, so the script fetches it after it has read the clock.
    script = """local time = redis.call('time')
        local now = time[1] * 1e6 + time[2]
        return now - (redis.call('getset', 'last', now) or 0)"""

    def run(number):
        client = gateway.connect()
        # Scripts that differ don't wait for each other.
        return min(client("EVAL", f"{script} -- {number}", 0) for _ in range(30))

    with ThreadPoolExecutor(4) as pool:
        assert min(pool.map(run, range(4))) > 0
