//! The table of commands. `COMMAND` and the reference page are generated from it.

use super::Keys::{All, Counted, First, None, Pairs, Second, Two};
use super::Run::{Control, Eval, Local, Read, Scan, Script, Write};
use super::expiry::Time::{Milliseconds, Seconds, UnixMilliseconds, UnixSeconds};
use super::scans::Kind;
use super::{Control as Verb, Keys, Run, Spec, expiry, info, keys, server, strings};
use crate::resp::Reply;

const fn spec(name: &'static str, arity: i8, keys: Keys, syntax: &'static str, run: Run) -> Spec {
    Spec { name, arity, keys, run, syntax }
}

/// The commands by the names of Redis' groups.
#[rustfmt::skip]
pub(super) static GROUPS: &[(&str, &[Spec])] = &[
    ("string", &[
        spec("append", 3, First, "key value", Write(strings::append)),
        spec("decr", 2, First, "key", Write(strings::decrement)),
        spec("decrby", 3, First, "key decrement", Write(strings::decrement)),
        spec("get", 2, First, "key", Read(strings::get)),
        spec("getdel", 2, First, "key", Write(strings::getdel)),
        spec("getex", -2, First, "key [EX|PX|EXAT|PXAT time | PERSIST]", Write(strings::getex)),
        spec("getrange", 4, First, "key start end", Read(strings::getrange)),
        spec("getset", 3, First, "key value", Write(strings::getset)),
        spec("incr", 2, First, "key", Write(strings::increment)),
        spec("incrby", 3, First, "key increment", Write(strings::increment)),
        spec("incrbyfloat", 3, First, "key increment", Write(strings::incrbyfloat)),
        spec("mget", -2, All, "key...", Read(strings::mget)),
        spec("mset", -3, Pairs, "(key value)...", Write(strings::mset)),
        spec("msetnx", -3, Pairs, "(key value)...", Write(strings::msetnx)),
        spec("psetex", 4, First, "key ms value", Write(|view, args| strings::setex(view, args, Milliseconds, "psetex"))),
        spec("set", -3, First, "key value [NX|XX] [GET] [EX|PX|EXAT|PXAT time | KEEPTTL]", Write(strings::set)),
        spec("setex", 4, First, "key seconds value", Write(|view, args| strings::setex(view, args, Seconds, "setex"))),
        spec("setnx", 3, First, "key value", Write(strings::msetnx)),
        spec("setrange", 4, First, "key offset value", Write(strings::setrange)),
        spec("strlen", 2, First, "key", Read(strings::strlen)),
        spec("substr", 4, First, "key start end", Read(strings::getrange)),
    ]),
    ("generic", &[
        spec("copy", -3, Two, "source destination [DB index] [REPLACE]", Write(keys::copy)),
        spec("del", -2, All, "key...", Write(keys::delete)),
        spec("exists", -2, All, "key...", Read(keys::exists)),
        spec("expire", -3, First, "key seconds [NX|XX|GT|LT]", Write(|view, args| expiry::set(view, args, Seconds))),
        spec("expireat", -3, First, "key time [NX|XX|GT|LT]", Write(|view, args| expiry::set(view, args, UnixSeconds))),
        spec("expiretime", 2, First, "key", Read(|view, args| expiry::get(view, args, UnixSeconds))),
        spec("keys", 2, None, "pattern", Scan(Kind::Keys)),
        spec("persist", 2, First, "key", Write(expiry::persist)),
        spec("pexpire", -3, First, "key ms [NX|XX|GT|LT]", Write(|view, args| expiry::set(view, args, Milliseconds))),
        spec("pexpireat", -3, First, "key time [NX|XX|GT|LT]",
            Write(|view, args| expiry::set(view, args, UnixMilliseconds))),
        spec("pexpiretime", 2, First, "key", Read(|view, args| expiry::get(view, args, UnixMilliseconds))),
        spec("pttl", 2, First, "key", Read(|view, args| expiry::get(view, args, Milliseconds))),
        spec("randomkey", 1, None, "", Scan(Kind::Random)),
        spec("rename", 3, Two, "key newkey", Write(keys::rename)),
        spec("renamenx", 3, Two, "key newkey", Write(keys::renamenx)),
        spec("scan", -2, None, "cursor [MATCH pattern] [COUNT count] [TYPE type]", Scan(Kind::Page)),
        spec("touch", -2, All, "key...", Read(keys::exists)),
        spec("ttl", 2, First, "key", Read(|view, args| expiry::get(view, args, Seconds))),
        spec("type", 2, First, "key", Read(keys::type_name)),
        spec("unlink", -2, All, "key...", Write(keys::delete)),
        spec("wait", 3, None, "replicas timeout", Local(server::wait)),
    ]),
    ("transactions", &[
        spec("discard", 1, None, "", Control(Verb::Discard)),
        spec("exec", 1, None, "", Control(Verb::Exec)),
        spec("multi", 1, None, "", Control(Verb::Multi)),
        spec("unwatch", 1, None, "", Control(Verb::Unwatch)),
        spec("watch", -2, All, "key...", Control(Verb::Watch)),
    ]),
    ("scripting", &[
        spec("eval", -3, Counted, "script numkeys key... arg...", Eval { by_hash: false, may_write: true }),
        spec("eval_ro", -3, Counted, "script numkeys key... arg...", Eval { by_hash: false, may_write: false }),
        spec("evalsha", -3, Counted, "sha1 numkeys key... arg...", Eval { by_hash: true, may_write: true }),
        spec("evalsha_ro", -3, Counted, "sha1 numkeys key... arg...", Eval { by_hash: true, may_write: false }),
        spec("function", -2, None, "FLUSH", Local(server::function)),
        spec("script", -2, None, "LOAD script | EXISTS sha1... | SHOW sha1 | FLUSH | KILL", Script),
    ]),
    ("connection", &[
        spec("auth", -2, None, "[name] token", Control(Verb::Auth)),
        spec("client", -2, None, "ID | INFO | LIST | GETNAME | SETNAME name | SETINFO field value", Local(server::client)),
        spec("echo", 2, None, "message", Local(server::ping)),
        spec("hello", -1, None, "[2|3 [AUTH name token] [SETNAME name]]", Control(Verb::Hello)),
        spec("ping", -1, None, "[message]", Local(server::ping)),
        spec("quit", -1, None, "", Control(Verb::Quit)),
        spec("readonly", 1, None, "", Local(|_, _| Ok(Reply::ok()))),
        spec("reset", 1, None, "", Control(Verb::Reset)),
        spec("select", 2, None, "index", Local(server::select)),
    ]),
    ("server", &[
        spec("command", -1, None, "[COUNT | LIST | INFO name... | DOCS name... | GETKEYS arg...]", Local(info::command)),
        spec("config", -2, None, "GET pattern... | SET (name value)...", Local(server::config)),
        spec("dbsize", 1, None, "", Scan(Kind::Count)),
        spec("flushall", -1, None, "[SYNC|ASYNC]", Scan(Kind::Flush { all: true })),
        spec("flushdb", -1, None, "[SYNC|ASYNC]", Scan(Kind::Flush { all: false })),
        spec("info", -1, None, "[section...]", Local(info::info)),
        spec("memory", -2, Second, "USAGE key", Read(keys::memory)),
        spec("time", 1, None, "", Local(server::time)),
    ]),
];

/// The features of Redis that the gateway lacks, with their commands.
#[rustfmt::skip]
pub(crate) static UNSUPPORTED: &[(&str, &str)] = &[
    ("hashes", "hdel hexists hexpire hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hpersist hpexpire hpttl \
        hrandfield hscan hset hsetnx hstrlen httl hvals"),
    ("lists", "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem \
        lset ltrim rpop rpoplpush rpush rpushx"),
    ("sets", "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop \
        srandmember srem sscan sunion sunionstore"),
    ("sorted sets", "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore \
        zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem \
        zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore \
        zunion zunionstore"),
    ("streams", "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim"),
    ("pub/sub", "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe"),
    ("bitmaps", "bitcount bitfield bitfield_ro bitop bitpos getbit setbit"),
    ("HyperLogLog", "pfadd pfcount pfmerge"),
    ("geospatial indexes", "geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore"),
    ("sorting and comparing", "lcs sort sort_ro"),
    ("functions and modules", "fcall fcall_ro module"),
    ("moving keys", "dump migrate move restore swapdb"),
    ("Redis' replication and clusters", "asking cluster failover psync readwrite replconf replicaof role sentinel slaveof sync"),
    ("Redis' persistence", "bgrewriteaof bgsave lastsave save waitaof"),
    ("Redis' administration", "acl debug latency monitor object shutdown slowlog"),
];
