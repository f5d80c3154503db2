"""Sends the same commands to a gateway and to Valkey, and compares the replies."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from resp import Error, Refusal
from servers import start_valkey

# Lowercase words stand for random arguments. Two documented differences can't occur: no value becomes a number such as
# 01, and all floats are exact.
DIRECT = """GET key, MGET key key key, EXISTS key key, TOUCH key, SET key value, SET key number, SET key number EX s,
    SETEX key s value, PSETEX key ms number, MSET key value key number, DEL key, UNLINK key key, INCR key, DECR key,
    INCRBY key number, DECRBY key number, EXPIRE key s, PEXPIRE key ms"""
COMPUTED = """SET key value option, SET key number option option, SET key value PX ms option, SET key value EXAT date,
    SET key value PXAT 1, SET key value EX 0, SET key value EX 9X, SET key value EX s PX ms, SETNX key value,
    MSETNX key value key value, MSET key value key, GETSET key value, GETDEL key, GETEX key, GETEX key PERSIST,
    GETEX key EX s, APPEND key text, SETRANGE key index text, GETRANGE key index index, STRLEN key, TYPE key,
    INCRBYFLOAT FLOAT float, RENAME key key, RENAMENX key key, COPY key key, COPY key key DB database REPLACE,
    EXPIRE key s condition, EXPIRE key s condition condition, EXPIREAT key date, EXPIRE key -1, PERSIST key, TTL key,
    PTTL key, EXPIRETIME key, KEYS pattern, DBSIZE, FLUSHDB, SELECT database, ECHO value, UNWATCH, GET"""
CHOICES = {
    "key": ["a", "b", "ab", "{a}c", "", b"\xff\r\n"],
    "value": ["", "7", "text", " 1", "1\n", "1.5", b"\0\r\n", b"\xffsynod\x00\xfe", b"\xffsynod\x00\xfe\x00x"],
    "number": [0, 1, 2, -3, 40, 2**63 - 1, -(2**63)],
    "text": ["", "x", "yz"],
    "index": [-20, -2, -1, 0, 1, 3, 20],
    "float": ["0.5", "-2.25", "1e2", "inf", "x"],
    "option": ["NX", "XX", "GET", "keepttl"],
    "condition": ["NX", "XX", "GT", "LT"],
    "database": [0, 0, 1, 16],
    "pattern": ["*", "a*", "?", "*[b-c]", "[^a]*", "\\a"],
}
COLLECTIONS = """
    HSET h member member member number, HMSET h member number, HSETNX h member member, HDEL h member member,
    HGET h member, HMGET h member member, HGETALL h, HKEYS h, HVALS h, HLEN h, HSTRLEN h member, HEXISTS h member,
    HINCRBY h member number, HINCRBYFLOAT h FLOAT float, LPUSH l member member member, RPUSH l member member member,
    RPUSHX l member, LPOP l, RPOP l count, LMPOP 2 l l side COUNT count, LMOVE l l side side, RPOPLPUSH l l,
    LRANGE l index index, LINDEX l index, LSET l index member, LINSERT l BEFORE member member, LREM l index member,
    LINSERT l AFTER member member, LTRIM l count -2, LPOS l member RANK index COUNT count, LPOS l member MAXLEN count,
    SADD t member member member, SREM t member member, SMOVE t t member, SMISMEMBER t member member, SCARD t,
    SINTER t t, SUNION t t, SDIFF t t, SUNIONSTORE t t t, SDIFFSTORE t t t, SINTERCARD 2 t t LIMIT count,
    ZADD z score member score member, ZADD z condition CH score member, ZADD z condition INCR score member,
    ZADD z score A score A, ZINCRBY z score member, ZREM z member, ZMSCORE z member member, ZRANK z member WITHSCORE,
    ZREVRANK z member, ZCOUNT z bound bound, ZRANGE z index index REV, ZREVRANGEBYSCORE z bound bound WITHSCORES,
    ZRANGE z bound bound BYSCORE LIMIT count index, ZRANGESTORE z z index index, ZREMRANGEBYRANK z count count,
    ZREMRANGEBYSCORE z bound bound, ZPOPMIN z, ZPOPMAX z count, ZMPOP 2 z z MAX COUNT count, ZDIFF 2 z t WITHSCORES,
    ZUNIONSTORE z 2 z t WEIGHTS 2 3, ZINTER 2 z z AGGREGATE MIN WITHSCORES, ZINTERCARD 2 z t,
    ZADD LEX 0 member 0 member, ZLEXCOUNT LEX lex lex, ZREVRANGEBYLEX LEX lex lex, ZREMRANGEBYLEX LEX lex [2,
    XADD x 5-* F member, XADD x NOMKSTREAM MAXLEN 9 5-* F member G member, XADD x id F member, XDEL x id id, XLEN x,
    XTRIM x MINID id, XRANGE x edge edge, XREVRANGE x edge edge COUNT count, XREAD COUNT count STREAMS x x id id,
    COPY z z REPLACE, RENAME l l, COPY x x, DEL any, TYPE any, GET any, MGET any any, INCR W, STRLEN any"""
# Two keys of each type, and one that all types share. Two long members fill a page.
CHOICES |= {kind: [f"{kind}1", f"{kind}2"] * 8 + ["W"] for kind in "hltzx"} | {
    "any": ["h1", "l1", "t1", "z1", "x1", "W", "W", "W"],
    "member": ["", "1", "2", b"\xff", "y" * 5000, *(letter * 1500 for letter in "abcdefghij")],
    "count": [0, 1, 2, 3],
    "side": ["LEFT", "RIGHT"],
    "score": [0, 1, 1, -2, 0.1, 2.5, 1700000000123456, "inf", "-inf"],
    "bound": [0, "-0", 1, "(1", "(-2", 2.5, "-inf", "+inf", "(inf"],
    "lex": ["-", "+", "[", "[1", "(1", "(c", "[" + "e" * 1500],
    "id": ["0", "1-1", "5", "5-1", "5-3", "5-8"],
    "edge": ["-", "+", "5", "(5-1", "5-4", "(1"],
}
GROUPS = """
    XADD stream 5-* F member, XADD stream 5-* F member, XADD stream MAXLEN 12 5-* F 1, XDEL stream entry,
    XGROUP CREATE stream group position, XGROUP CREATE stream group 0, XGROUP SETID stream group position,
    XGROUP DESTROY stream H, XGROUP CREATECONSUMER stream group consumer, XGROUP DELCONSUMER stream group consumer,
    XREADGROUP GROUP group consumer COUNT count STREAMS stream >, XREADGROUP GROUP group consumer STREAMS S1 S2 > entry,
    XREADGROUP GROUP group consumer NOACK COUNT 1 STREAMS stream >, XREADGROUP GROUP group consumer STREAMS stream 0,
    XACK stream group entry entry, XPENDING stream group, XPENDING stream group edge edge count,
    XPENDING stream group IDLE idle - + 9 consumer, XCLAIM stream group consumer idle entry entry,
    XCLAIM stream group consumer 0 entry FORCE JUSTID, XCLAIM stream group consumer 0 entry IDLE 99999999 LASTID entry,
    XCLAIM stream group consumer 0 entry RETRYCOUNT count, XAUTOCLAIM stream group consumer idle edge COUNT count,
    XAUTOCLAIM stream group consumer 0 - JUSTID, XINFO STREAM stream, XINFO GROUPS stream, XINFO CONSUMERS stream group,
    XINFO STREAM stream FULL COUNT count, XSETID stream entry, COPY S1 S2 REPLACE"""
BITS = """
    SETBIT key offset bit, GETBIT key offset, BITCOUNT key, BITCOUNT key index, BITCOUNT key index index unit,
    BITPOS key bit, BITPOS key bit index, BITPOS key bit index index unit, BITOP logic key key key, BITOP NOT key key,
    BITFIELD key SET width offset step GET width offset, BITFIELD key OVERFLOW overflow INCRBY width offset step,
    BITFIELD key OVERFLOW overflow SET width #1 step, BITFIELD_RO key GET width #2, GET key, DEL key, SET key value,
    SPUBLISH key value, PUBSUB SHARDNUMSUB key"""
CHOICES |= {
    "stream": ["S1"] * 10 + ["S2"] * 3 + ["ABSENT"],
    "group": ["G"] * 6 + ["H", ""],
    "consumer": ["ann", "an", "", "c" * 1500],
    "entry": [f"5-{number}" for number in range(10)],
    "position": ["0", "$", "5-3"],
    "idle": [0, 0, 9999999],
    "offset": [0, 1, 7, 8, 13, 100, -1],
    "bit": [0, 0, 1, 1, 2],
    "unit": ["BIT", "BYTE"],
    "logic": ["AND", "OR", "XOR", "NOT"],
    "width": ["u1", "i1", "u5", "i8", "i13", "u63", "i64", "u64"],
    "overflow": ["WRAP", "SAT", "FAIL"],
    "step": [0, 1, -1, 100, -200, 2**62, -(2**62)],
}
# They depend on clocks or on Valkey's internals. After deletes, Valkey also only estimates the last two.
INEXACT = b"radix-tree-keys radix-tree-nodes idle inactive seen-time active-time entries-read lag".split()
CONTENTS = ["HGETALL h1", "LRANGE l1 0 -1", "SMEMBERS t1", "ZRANGE z1 0 -1 WITHSCORES", "XRANGE x1 - +"]
UNORDERED = ("HGETALL", "HKEYS", "HVALS", "SMEMBERS", "SINTER", "SUNION", "SDIFF")
# Times to live are different multiples of this, so no key expires and no comparison is close.
STEP_S = 10_000
TOLERANCES = {"TTL": STEP_S / 2, "EXPIRETIME": STEP_S / 2, "PTTL": STEP_S * 500}
# Lua's floats can't hold all integers.
RELAY = "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'number' and reply % 1024 or reply"
# Returns 1 unless an earlier script has stored a later time.
CLOCK = """local time = redis.call('time')
    local now, last = time[1] * 1e6 + time[2], tonumber(redis.call('get', KEYS[1]) or 0)
    redis.call('set', KEYS[1], now)
    return now >= last"""
EXPRESSIONS = r"""
    {1, 2.9, -2.9, 'x', true, false, {KEYS[1], ARGV[1]}, nil, 3}
    {{double = 1.5}, {map = {a = {1}}}, {set = {a = true}}, {big_number = '12'}, redis.status_reply('FINE')}
    {select('#', unpack({}, 1, 7990)), (pcall(function() return {unpack({}, 1, 8000)} end)), unpack({1, 2, 3}, 2)}
    redis.error_reply('MINE its text')
    {redis.call('set', 'a', 1700000000123), redis.call('get', 'a'), redis.call('get', 'b'), redis.sha1hex('a')}
    redis.call('incrby', 'zero', math.ceil(-0.5))
    redis.setresp(3) or {true, false, type(redis.call('get', 'b'))}
    {pcall(redis.call, 'incrby', 'a', 'x')}
    setmetatable({}, {__index = function() return redis.call('incr', 'b') end})
    {bit.band(12, 10), bit.bxor(1, 2, 7), bit.lshift(1, 31), bit.arshift(-8, 1), bit.ror(1, 1), bit.tohex(171, -2^31)}
    cjson.encode({1, 2.5, 'a/"\n\1', {}, {b = cjson.null}, true})
    cjson.decode('{"a": [1, "\\u00e9", true, [-3e2]]}').a
    cmsgpack.pack(1, -200, 2^40, 0.5, 0.1, 'x', {1, {a = false}}, {})
    {cmsgpack.unpack(cmsgpack.pack({1, '\255'}, 70000))}
    (pcall(cmsgpack.unpack, '\219\255\255\255\240'))
    {('a_b'):gsub('_', '%-'), ('ab'):gsub('(a)', '%1%%%.'), tostring(0.57 * 100), tostring(1 / 3), tostring(-2.5)}
    {string.gfind('a b', '%a')(), loadstring('return 1 + ...')(2), type(loadstring('('))}
    cjson.decode(' [0x1F, +2, 007, -1.5e1, "\255\9", "\\ud83d\\ude00\\/", {}] ')
    {(pcall(cjson.decode, '[1,]')), (pcall(cjson.decode, '"\\ud83d"')), (pcall(cjson.decode, '1 2')), 1}
    #cjson.encode(cjson.decode(('['):rep(900) .. '1' .. (']'):rep(900)))
    {struct.pack('>I2i3<hbBc2s', 258, -2, 515, -1, 200, 'abc', 'de'), struct.pack('!4bi>fd', 1, 2, 0.5, 0.25)}
    {struct.unpack('>Bc0i2s x', '\2ab\255\254cd\0\0')}
    {struct.size('!bld'), (pcall(struct.unpack, 'i', 'ab')), struct.unpack('<L', struct.pack('<bL', 0, 2^40), 2)}
    {('%5.2f %d %s'):format(1.5, 3, 4), table.concat({1, 2}, '-'), tonumber('0x10'), ('a.b'):gsub('%.', '%%')}
"""


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def protocol(request):
    return request.param


@pytest.fixture
def valkey(client, protocol):
    with start_valkey() as valkey:
        for connection in (client, valkey):
            connection("HELLO", protocol)
        yield valkey


def test_scripts_have_the_same_libraries_and_conversions(client, valkey):
    for expression in EXPRESSIONS.strip().splitlines():
        command = ("EVAL", f"return {expression}", 1, "a", "argument")
        assert client(*command) == valkey(*command), expression


@pytest.mark.parametrize("rounds", [60, pytest.param(1000, marks=pytest.mark.slow)])
def test_random_commands_get_the_same_replies(client, valkey, protocol, rounds):
    generator = Generator(seed=rounds + protocol)
    state = [[verb, key] for key in CHOICES["key"] for verb in ("GET", "TTL")]
    for _ in range(rounds):
        batch = generator.batch()
        for commands in (batch, state):
            expected = loosen(commands, valkey.pipeline(*commands))
            assert client.pipeline(*commands) == expected, str(batch)


@pytest.mark.parametrize("rounds", [40, pytest.param(600, marks=pytest.mark.slow)])
def test_random_commands_on_collections_get_the_same_replies(client, remote, valkey, protocol, rounds):
    remote("HELLO", protocol)
    generator = Generator(seed=rounds + protocol)
    for _ in range(rounds):
        commands = []
        for form in generator.random.choices(COLLECTIONS.split(","), k=30) + CONTENTS:
            command = [generator.argument(word) for word in form.split()]
            is_relayed = command[0] not in UNORDERED and generator.random.random() < 0.1
            commands.append(["EVAL", RELAY, 0, *command] if is_relayed else command)
        for command, *replies in zip(commands, client.pipeline(*commands), valkey.pipeline(*commands), strict=True):
            ours, theirs = (normalize(command[0], reply) for reply in replies)
            assert ours == theirs, [str(word)[:20] for word in command]
        # The other gateway lacks the new pages.
        client, remote = remote, client


@pytest.mark.parametrize("forms", [GROUPS, BITS], ids=["groups", "bits"])
@pytest.mark.parametrize("rounds", [10, pytest.param(100, marks=pytest.mark.slow)])
def test_random_commands_on_groups_and_bits_get_the_same_replies(client, remote, valkey, protocol, forms, rounds):
    remote("HELLO", protocol)
    generator = Generator(seed=rounds + protocol)
    for _ in range(rounds):
        for server in (client, valkey):
            server.multi("DEL S1 S2", "XGROUP CREATE S1 G 0 MKSTREAM", "XGROUP CREATE S2 G 0 MKSTREAM")
        for gateway in (client, remote) * 5:
            commands = [
                list(map(generator.argument, form.split())) for form in generator.random.choices(forms.split(","), k=20)
            ]
            for command, *replies in zip(
                commands, gateway.pipeline(*commands), valkey.pipeline(*commands), strict=True
            ):
                ours, theirs = (without_times(command[0], normalize(command[0], reply)) for reply in replies)
                assert ours == theirs, [str(word)[:20] for word in command]


def without_times(verb, reply):
    match reply:
        case _ if verb not in ("XINFO", "XPENDING"):
            return reply
        case ("%", fields):
            return {name: without_times(verb, value) for name, value in fields.items() if name not in INEXACT}
        case [b"name" | b"length", *_]:
            return without_times(verb, ("%", dict(zip(reply[::2], reply[1::2], strict=True))))
        case [*pending, int(), int(deliveries)]:
            return [*pending, deliveries]
        case list():
            return [without_times(verb, item) for item in reply]
    return reply


@pytest.mark.parametrize("rounds", [8, pytest.param(100, marks=pytest.mark.slow)])
def test_many_connections_through_two_gateways_get_the_replies_of_one_order(start, rounds):
    """Each `MULTI` draws a ticket. Valkey then runs them in the order of their tickets."""
    gateways = [start(), start()]

    def work(number):
        client, generator = gateways[number % 2].connect(), Generator(seed=rounds * 100 + number)
        runs = []
        for _ in range(rounds):
            forms = generator.random.choices(f"{COLLECTIONS},{DIRECT}".split(","), k=4)
            commands = [["INCR", "ticket"], ["EVAL", CLOCK, 1, "clock"]]
            commands += [[generator.argument(word) for word in form.split()] for form in forms]
            runs.append((commands, client.multi(*commands)))
        tickets = [replies[0] for _, replies in runs]
        assert tickets == sorted(tickets)
        return runs

    with ThreadPoolExecutor(16) as pool, start_valkey() as valkey:
        runs = [run for runs in pool.map(work, range(16)) for run in runs]
        runs.sort(key=lambda run: run[1][0])
        runs.append((final := [form.split() for form in CONTENTS], start().connect().multi(*final)))
        for commands, replies in runs:
            for command, *both in zip(commands, replies, valkey.multi(*commands), strict=True):
                ours, theirs = (normalize(command[0], reply) for reply in both)
                assert ours == theirs, [str(word)[:20] for word in command]


def normalize(verb, reply):
    """Allows another order of members, and other words in errors."""
    match reply:
        case Error(text):
            return text.split()[0]
        case ("~", members):
            return "~", sorted(members)
        case list() if verb in UNORDERED:
            return sorted(zip(reply[::2], reply[1::2], strict=True) if verb == "HGETALL" else reply)
    return reply


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.steps = self.random.sample(range(1, 30_000), 10_000)

    def batch(self):
        """Returns a command, a pipeline or a `MULTI`."""
        is_direct = self.random.random() < 0.3
        forms = (DIRECT if is_direct else f"{DIRECT},{COMPUTED}").split(",")
        commands = []
        for form in self.random.choices(forms, k=self.random.choice([1, 3, 12])):
            command = [self.argument(word) for word in form.split()]
            is_relayed = not is_direct and command[0] not in (*TOLERANCES, "KEYS") and self.random.random() < 0.1
            commands.append(["EVAL", RELAY, 0, *command] if is_relayed else command)
        return [["MULTI"], *commands, ["EXEC"]] if self.random.random() < 0.3 else commands

    def argument(self, word):
        if word in ("s", "ms", "date"):
            seconds = self.steps.pop() * STEP_S
            return {"s": seconds, "ms": seconds * 1000, "date": int(time.time()) + seconds}[word]
        return self.random.choice(CHOICES.get(word, [word]))


def loosen(commands, replies):
    """Allows other clocks, another order of keys, and other words in the errors of scripts."""
    expected = []
    for (verb, *_), reply in zip(commands, replies, strict=True):
        match verb, reply:
            case "EXEC", list():
                reply = loosen(commands[1:-1], reply)
            case "KEYS", list():
                reply = sorted(reply)
            case "EVAL", Error(text):
                reply = Refusal(text.split()[0])
            case _, int() if verb in TOLERANCES and reply > 0:
                reply = pytest.approx(reply, abs=TOLERANCES[verb])
        expected.append(reply)
    return expected
