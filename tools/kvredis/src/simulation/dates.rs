//! Keys whose date has passed while the store still has them. The tests move the stored date, since the system's clock
//! isn't virtual.

use std::time::Duration;

use client::{Client, KeyParts, Transaction};
use redis_layout::date;
use tokio::time::sleep;

use super::{Connection, MS, ROOT, TestCluster, TestGateway, start_cluster};
use crate::resp::Reply;
use crate::{dates, layout};

const DAY: Duration = Duration::from_secs(86_400);

struct Setup {
    cluster: TestCluster,
    native: Client,
    gateway: TestGateway,
    connection: Connection,
}

impl Setup {
    async fn start() -> Setup {
        let cluster = start_cluster(1).await;
        let mut gateway = TestGateway::start(&cluster, "--reply-timeout 1m");
        gateway.keep_time_moving_for_scripts();
        Setup { native: cluster.client().await.unwrap(), connection: gateway.connect(), gateway, cluster }
    }

    async fn call(&mut self, commands: &str) -> Reply {
        self.connection.call(commands).await.unwrap()
    }

    /// Gives the key the state that it has after an outage. Fails unless the gateway has stored its date.
    async fn make_overdue(&self, name: &str) {
        let key = key(name);
        let record = date::record_key(&key, self.native.routing().await.shards);
        let states = self.native.read_keys(&[&key, &record], KeyParts::Values).await.unwrap().states;
        assert!(dates::of(states[0].as_ref(), states[1].as_ref()).is_some(), "{name} has no date");
        let put = Transaction::new().put(&record, date::encode(1000));
        assert!(self.native.transact(put.keep_ttl(&record)).await.unwrap().held);
    }

    async fn stored_keys(&self) -> usize {
        self.native.scan(key("")).next_page().await.unwrap().map_or(0, |page| page.len())
    }
}

fn key(name: &str) -> Vec<u8> {
    layout::key(ROOT, 0, name.as_bytes())
}

#[tokio::test]
async fn every_command_treats_an_overdue_key_like_an_absent_one() {
    let mut setup = Setup::start().await;
    let many = String::from_iter((0..2100).map(|number| format!("n{number} ")));
    let commands = format!(
        "GET k|MGET k o|EXISTS k|EXISTS k {many}|MGET k {many}|DEL k|DEL k {many}|TYPE k|TTL k|PEXPIRETIME k|STRLEN k|\
         INCR k|APPEND k x|SETNX k 1|SET k 1 XX|SET k 1 GET|SET k 1 KEEPTTL|GETDEL k|GETEX k PERSIST|EXPIRE k 9000|\
         PERSIST k|RENAME k o|COPY k o|SET o 1; RENAMENX o k|LPOP k|BLPOP k 0.01|RPUSH k x|HSET k f 1|HGETALL k|\
         HSCAN k 0|KEYS *|SCAN 0|SCAN 0 TYPE string|DBSIZE|RANDOMKEY|MULTI; GET k; INCR o; EXEC|\
         EVAL return(redis.call('incr','k')) 0"
    );
    let long_list = format!("RPUSH k {}; EXPIRE k 9000", format!("{:0100} ", 0).repeat(20));
    for commands in commands.split('|') {
        let observe = format!("{commands}; MULTI; TYPE k; TTL k; TYPE o; EXEC");
        setup.call("FLUSHDB").await;
        let expected = setup.call(commands).await;
        setup.call("FLUSHDB").await;
        let expected_state = setup.call(&observe).await;
        for creation in ["SET k 7 EX 9000", &long_list] {
            for (commands, expected) in [(commands, &expected), (&observe, &expected_state)] {
                setup.call(&format!("FLUSHDB; {creation}")).await;
                setup.make_overdue("k").await;
                assert_eq!(&setup.call(commands).await, expected, "{commands:.60} after {creation:.20}");
            }
        }
    }
}

#[tokio::test]
async fn every_way_to_set_a_time_stores_the_date() {
    let mut setup = Setup::start().await;
    let date = dates::now_ms() + 9_000_000;
    let ways = format!(
        "SET k 1 PXAT {date}|SET k 1; PEXPIREAT k {date}|SET k 1; GETEX k PXAT {date}|SET o 1 PXAT {date}; RENAME o k|\
         HSET o f 1; PEXPIREAT o {date}; COPY o k; HSET k g 1|SET k 1 NX PXAT {date}; INCR k; SET k 2 KEEPTTL"
    );
    for commands in ways.split('|') {
        setup.call(&format!("FLUSHDB; {commands}")).await;
        assert_eq!(setup.call("PEXPIRETIME k").await, Reply::Integer(date), "{commands}");
    }
    for name in ["k", "{}k", "k{", "k}"] {
        setup.call(&format!("FLUSHDB; SETEX {name} 9000 1")).await;
        assert_eq!(setup.call("DBSIZE").await, Reply::Integer(1));
        setup.make_overdue(name).await;
        // A new gateway doesn't expect dates.
        let mut other = TestGateway::start(&setup.cluster, "");
        assert_eq!(other.connect().call(&format!("GET {name}")).await, Some(Reply::Null));
        assert_eq!(setup.call("KEYS *").await, Reply::Array(Vec::new()));
    }
}

#[tokio::test]
async fn a_scan_hides_an_overdue_key_whose_record_is_in_a_later_page() {
    let mut setup = Setup::start().await;
    setup.call("SET k 1 EX 9000; MSET k1 1 k2 1").await;
    setup.make_overdue("k").await;
    let Reply::Array(page) = setup.call("SCAN 0 COUNT 2").await else { panic!("SCAN has failed") };
    assert_eq!(page[1], Reply::Array(vec![Reply::bulk("k1")]));
}

#[tokio::test]
async fn neither_a_cached_value_nor_a_watch_outlasts_the_date() {
    let mut setup = Setup::start().await;
    setup.call("HSET k n 0; EXPIRE k 9000").await;
    for _ in 0..10 {
        setup.call("HINCRBY k n 1").await;
    }
    setup.make_overdue("k").await;
    assert_eq!(setup.call("HINCRBY k n 1").await, Reply::Integer(1));
    assert_eq!(setup.gateway.logins.gateway.stats.lock().mispredictions, 1);

    setup.call("EXPIRE k 9000; WATCH k").await;
    setup.make_overdue("k").await;
    assert_eq!(setup.call("MULTI; INCR o; EXEC").await, Reply::Null);
    assert_eq!(setup.call("WATCH k; MULTI; INCR o; EXEC").await, Reply::Array(vec![Reply::Integer(1)]));
}

#[tokio::test]
async fn a_native_write_cancels_the_date() {
    let mut setup = Setup::start().await;
    let native = setup.native.clone();
    for way in 0..4 {
        setup.call("SET k 7 EX 9000").await;
        setup.make_overdue("k").await;
        match way {
            0 => _ = native.put(&key("k"), b"7").await.unwrap(),
            1 => _ = native.put_for(&key("k"), b"7", DAY).await.unwrap(),
            2 => _ = native.expire(&key("k"), DAY).await.unwrap(),
            _ => _ = native.persist(&key("k")).await.unwrap(),
        }
        assert_eq!(setup.call("GET k").await, Reply::bulk("7"), "way {way}");
        assert_eq!(setup.call("DBSIZE").await, Reply::Integer(1), "way {way}");
        assert_eq!(setup.call("INCR k").await, Reply::Integer(8), "way {way}");
    }
}

#[tokio::test]
async fn the_sweeper_deletes_exactly_the_cancelled_records() {
    let mut setup = Setup::start().await;
    for name in ["kept", "kept{", "overwritten", "deleted", "extended"] {
        setup.call(&format!("SET {name} 1 EX 9000")).await;
    }
    setup.call("SET overwritten 2; EXPIRE absent 9000").await;
    setup.native.delete(&key("deleted")).await.unwrap();
    setup.native.expire(&key("extended"), DAY).await.unwrap();
    sleep(30_000 * MS).await;
    assert_eq!(setup.stored_keys().await, 6);
    setup.make_overdue("kept").await;
    setup.make_overdue("kept{").await;
    setup.call("FLUSHDB").await;
    sleep(30_000 * MS).await;
    assert_eq!(setup.stored_keys().await, 0);
}

#[tokio::test]
async fn an_absent_key_gets_no_record() {
    let mut setup = Setup::start().await;
    for commands in ["EXPIRE k 9000", "SET k 1; DEL k; PEXPIRE k 9000000", "GET k; EXPIRE k 9000"] {
        assert_eq!(setup.call(commands).await, Reply::Integer(0), "{commands}");
        assert_eq!(setup.stored_keys().await, 0, "{commands}");
    }
    assert_eq!(setup.call("SET k 1; EXPIRE absent 9000; EXPIRE k 9000").await, Reply::Integer(1));
    assert_eq!(setup.stored_keys().await, 2);
}
