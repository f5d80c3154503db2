//! Races and time limits that only virtual time can test.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{MS, ROOT, TestGateway, cluster_builder, numbers, start_cluster};
use crate::abort::Abort;
use crate::cache::Cache;
use crate::layout::{self, Kind};
use crate::peer::Peer;
use crate::resp::Reply;
use crate::view::View;

#[tokio::test]
async fn a_busy_gateway_starves_no_other() {
    let cluster = start_cluster(1).await;
    let [mut busy, mut other] = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    let push = format!("LPUSH list {:0100}", 1);
    for (hot, slow) in [("INCR n", "INCRBYFLOAT n 1"), (&push, "LSET list 0 x"), (&push, "LRANGE list 0 20")]
    {
        let connections = [(); 4].map(|()| busy.connect());
        let load = connections.map(
            async |mut connection| {
                while matches!(connection.call(hot).await, Some(Reply::Integer(_))) {}
            },
        );
        let mut connection = other.connect();
        let rival = async {
            for _ in 0..10 {
                sleep(200 * MS).await;
                let reply = timeout(500 * MS, connection.call(slow)).await;
                assert!(
                    matches!(reply, Ok(Some(Reply::Bulk(_) | Reply::Status(_) | Reply::Array(_)))),
                    "{slow}: {reply:?}"
                );
            }
        };
        tokio::select! {
            _ = join_all(load) => panic!("{hot} has failed"),
            () = rival => {}
        }
    }
}

/// Each pop needs round trips for its pages, and nothing is cached. So each attempt takes seconds.
#[tokio::test]
async fn a_long_round_wins_against_rare_writes_at_another_gateway() {
    let cluster = cluster_builder(1).delay(20 * MS, 25 * MS).start().await.unwrap();
    let [mut slow, mut other] = [(); 2].map(|()| TestGateway::start(&cluster, "--reply-timeout 1m"));
    *slow.logins.gateway.pages.lock() = Cache::new(0, slow.logins.gateway.budget.reserve());
    let mut connection = slow.connect();
    let mut producer = other.connect();
    let names = Vec::from_iter((0..30).map(|number| format!("list{number}")));
    let elements = format!("{:0100} ", 0).repeat(40);
    for name in &names {
        producer.call(&format!("RPUSH {name} {elements}")).await;
    }
    let pops = String::from_iter(names.iter().map(|name| format!("LPOP {name}; ")));
    let produce = async {
        loop {
            assert!(matches!(producer.call("RPUSH list0 x").await, Some(Reply::Integer(_))));
            sleep(400 * MS).await;
        }
    };
    // The next attempt would fetch the pages in advance, unless there are too many keys.
    let many_keys = String::from_iter((0..1100).map(|number| format!("k{number} ")));
    let transaction = format!("MULTI; EXISTS {many_keys}; {pops} EXEC");
    tokio::select! {
        () = produce => {}
        reply = connection.call(&transaction) => assert!(matches!(reply, Some(Reply::Array(_))), "{reply:?}"),
    }
    assert!(slow.logins.gateway.stats.lock().conflicts > 0);
}

#[tokio::test]
async fn a_gateway_that_keeps_losing_to_a_direct_client_gives_the_turn_back() {
    let cluster = start_cluster(1).await;
    let options = cluster.client_options();
    let mut gateway = TestGateway::start_with(options.clone(), "--reply-timeout 1m");
    // The gateway pauses at random. With this delay, a direct write lies between each of its reads and its commit.
    let _slow = cluster.delay_requests(&options, 40 * MS).await.unwrap();
    let client = cluster.client().await.unwrap();
    let mut connection = gateway.connect();
    let key = format!("{ROOT}/0/n");
    let write_directly = join_all((0..8).map(|_| async {
        loop {
            client.incr(key.as_bytes(), 1).await.unwrap();
        }
    }));
    let await_turn = async |is_claimed: bool| {
        let turn = layout::turn_key(ROOT);
        while client.get(&turn).await.unwrap().is_some() != is_claimed {
            sleep(MS).await;
        }
    };
    let claim_ends = async {
        await_turn(true).await;
        await_turn(false).await;
    };
    tokio::select! {
        _ = write_directly => {}
        reply = connection.call("INCRBYFLOAT n 1") => panic!("it has won: {reply:?}"),
        ended = timeout(5000 * MS, claim_ends) => ended.unwrap(),
    }
}

#[tokio::test]
async fn a_claim_that_nobody_renews_or_removes_stops_delaying_writes() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "--reply-timeout 5s");
    let claim = [[0; 8], xxh3_64_with_seed(b"n", 0).to_be_bytes()].concat();
    cluster.client().await.unwrap().put(&layout::turn_key(ROOT), &claim).await.unwrap();
    let mut connection = gateway.connect();
    let began = Instant::now();
    for count in 1..50 {
        assert_eq!(connection.call("INCR n").await, Some(Reply::Integer(count)));
    }
    assert!((3000 * MS..5000 * MS).contains(&began.elapsed()));
}

#[tokio::test]
async fn a_command_that_joins_a_round_sees_the_writes_since_its_read() {
    let cluster = start_cluster(7).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let engine = gateway.logins.log_in(b"", None).await.unwrap();
    let mut view = View::new(&engine.user, &Arc::new(Peer::new(0, ([0; 4], 0).into())), 0);
    view.fetch(vec![view.key(b"q")], Vec::new()).await.unwrap();
    gateway.connect().call("RPUSH q 7").await;
    assert!(matches!(view.kind(b"q"), Ok(None)));
    assert_eq!(view.prepare_commit().await.unwrap().send(false).await, Ok(()));
    view.mark_outdated();
    assert_eq!(view.prepare_commit().await.unwrap().send(false).await, Err(Abort::Conflict));
}

#[tokio::test]
async fn a_delayed_read_finds_the_same_deadline() {
    let cluster = start_cluster(7).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let engine = gateway.logins.log_in(b"", None).await.unwrap();
    gateway.connect().call("SET k 1 EX 60").await;
    let mut view = View::new(&engine.user, &Arc::new(Peer::new(0, ([0; 4], 0).into())), 0);
    let key = view.key(b"k");
    sleep(3000 * MS).await;
    view.fetch(vec![key.clone()], Vec::new()).await.unwrap();
    assert!(matches!(view.ttl_ms(&key), Ok(Some(56_500..57_500))));
    assert!(matches!(view.ms_until_deadline(&key), Ok(Some(59_500..60_500))));
}

#[tokio::test]
async fn a_push_at_any_moment_wakes_a_new_waiter() {
    let cluster = start_cluster(2).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    let [mut worker, mut producer] = gateways.each_mut().map(TestGateway::connect);
    for delay in 0..60 {
        producer.send(&format!("BLPOP none 0.02; RPUSH q{delay} 7")).await;
        sleep(delay * MS).await;
        let reply = worker.call(&format!("BLPOP q{delay} 1")).await.unwrap();
        assert_eq!(numbers(&reply), [7], "after {delay} ms");
    }
}

#[tokio::test]
async fn a_client_that_subscribes_and_then_reads_misses_no_result() {
    let cluster = start_cluster(6).await;
    let mut gateway = TestGateway::start(&cluster, "");
    for delay in 0..30 {
        let [mut worker, mut subscriber, mut reader] = [(); 3].map(|()| gateway.connect());
        worker.send(&format!("MULTI; SET k{delay} 7; PUBLISH k{delay} 7; EXEC")).await;
        sleep(delay / 3 * MS).await;
        subscriber.call(&format!("SUBSCRIBE k{delay}")).await;
        if reader.call(&format!("GET k{delay}")).await == Some(Reply::Null) {
            assert_eq!(numbers(&timeout(1000 * MS, subscriber.read()).await.unwrap().unwrap()), [7]);
        }
    }
}

#[tokio::test]
async fn a_waiter_outlasts_an_outage_and_keeps_its_timeout() {
    let cluster = start_cluster(3).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    let [mut worker, mut producer] = gateways.each_mut().map(TestGateway::connect);
    worker.call("PING").await;
    let began = Instant::now();
    worker.send("BLPOP q 3; BLPOP q 0").await;
    sleep(1000 * MS).await;
    let outage = [cluster.crash(1).await.unwrap(), cluster.crash(2).await.unwrap()];
    assert_eq!(worker.read().await, Some(Reply::Null));
    // The simulated cluster has paused the clock, so this is virtual time.
    assert!((3000 * MS..3010 * MS).contains(&began.elapsed()));
    sleep(60_000 * MS).await;
    drop(outage);
    sleep(5000 * MS).await;
    assert_eq!(producer.call("RPUSH q 7").await, Some(Reply::Integer(1)));
    assert_eq!(numbers(&timeout(1000 * MS, worker.read()).await.unwrap().unwrap()), [7]);
}

#[tokio::test]
async fn only_redelivery_saves_an_element_whose_gateway_dies_during_the_pop() {
    let cluster = start_cluster(4).await;
    let mut survivor = TestGateway::start(&cluster, "");
    let mut producer = survivor.connect();
    for (flag, loses) in [("", true), ("--redeliver", false)] {
        let mut delivered = Vec::new();
        for job in 0..40 {
            producer.call(&format!("LPUSH q {job}")).await;
            let mut gateway = TestGateway::start(&cluster, flag);
            let mut worker = gateway.connect();
            worker.call("PING").await;
            worker.send("BRPOP q 0").await;
            sleep(job * MS).await;
            drop(gateway);
            delivered.extend(worker.read().await.iter().flat_map(numbers));
        }
        sleep(35_000 * MS).await;
        delivered.extend(numbers(&producer.call("RPOP q 100").await.unwrap()));
        assert_eq!(BTreeSet::from_iter(&delivered).len() < 40, loses, "{delivered:?}");
    }
}

#[tokio::test]
async fn an_element_returns_only_if_its_worker_leaves_without_a_word() {
    let cluster = start_cluster(5).await;
    let mut gateway = TestGateway::start(&cluster, "--redeliver");
    let [mut leaving, mut busy, mut silent] = [(); 3].map(|()| gateway.connect());
    leaving.call("RPUSH q 1 1 3 4 5; BLPOP q 0; BLPOP q 0").await;
    busy.call("BLPOP q 0").await;
    busy.call("PING").await;
    silent.call("BLPOP q 0").await;
    drop((leaving, busy));
    sleep(60_000 * MS).await;
    assert_eq!(numbers(&silent.call("LRANGE q 0 -1").await.unwrap()), [1, 1, 5]);

    gateway.connect().call("BLPOP q 0").await;
    assert_eq!(silent.call("DBSIZE").await, Some(Reply::Integer(1)));
    silent.call("FLUSHDB").await;
    sleep(60_000 * MS).await;
    assert_eq!(silent.call("LLEN q").await, Some(Reply::Integer(0)));
}

#[tokio::test]
async fn a_subscriber_outlasts_an_outage_instead_of_getting_an_error() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let mut subscriber = gateway.connect();
    let mut publisher = gateway.connect();
    subscriber.until("PING", Reply::status("PONG")).await;
    let outage = [cluster.crash(1).await.unwrap(), cluster.crash(2).await.unwrap()];
    subscriber.send("SUBSCRIBE news").await;
    sleep(30_000 * MS).await;
    drop(outage);
    assert!(matches!(subscriber.read().await, Some(Reply::Array(_))));
    publisher.until("PUBLISH news hello", Reply::Integer(1)).await;
    assert!(matches!(subscriber.read().await, Some(Reply::Array(_))));
}

/// Stages a list, lets the sweeper look at its pages, and commits. Returns the reply of another gateway to a read.
async fn commit_a_stage_after(pause: Duration) -> (Result<(), Abort>, Reply) {
    let cluster = start_cluster(3).await;
    let [gateway, mut other] = [(); 2].map(|()| TestGateway::start(&cluster, "--sweep-interval 100ms"));
    let engine = gateway.logins.log_in(b"", None).await.unwrap();
    let mut view = View::new(&engine.user, &Arc::new(Peer::new(0, ([0; 4], 0).into())), 0);
    view.fetch(vec![view.key(b"q")], Vec::new()).await.unwrap();
    let Ok(mut list) = view.open(b"q", Kind::List) else { panic!("the key was fetched") };
    for number in 0..100 {
        list.items.insert(usize::MAX, format!("{number:0100}").into());
    }
    assert!(view.save(list).is_ok());
    let commit = view.prepare_commit().await.unwrap();
    sleep(pause).await;
    (commit.send(false).await, other.connect().call("LRANGE q 0 -1").await.unwrap())
}

#[tokio::test]
async fn a_sweeper_leaves_the_pages_of_an_open_stage() {
    let (result, list) = commit_a_stage_after(2000 * MS).await;
    assert_eq!((result, numbers(&list)), (Ok(()), Vec::from_iter(0..100)));
}

#[tokio::test]
async fn a_stage_that_a_sweeper_has_given_up_cannot_commit() {
    assert_eq!(commit_a_stage_after(20_000 * MS).await, (Err(Abort::Conflict), Reply::Array(Vec::new())));
}

#[tokio::test]
async fn a_full_cache_evicts_for_a_shard_move_under_writes() {
    let builder = cluster_builder(1).configure(|config| config.bounds.state_bytes = 2 << 20);
    let cluster = builder.start().await.unwrap();
    let mut gateway = TestGateway::start(&cluster, "--evict cache:*");
    let mut connection = gateway.connect();
    let mut write = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            assert_eq!(connection.call(&format!("SET cache:{number} {:020000}", 0)).await, Some(Reply::ok()));
            sleep(100 * MS).await;
        }
    };
    write(0..130).await;
    cluster.move_shards(&[0, 1, 2, 3], 1).await.unwrap();
    tokio::select! {
        () = write(130..600) => panic!("the move waits"),
        settled = cluster.wait().settled() => settled.unwrap(),
    }
    let left = gateway.connect().call("DBSIZE").await;
    assert!(matches!(left, Some(Reply::Integer(40..))), "{left:?}");
}

#[tokio::test]
async fn a_move_that_cannot_fit_leaves_the_cache_alone_after_a_while() {
    let builder = cluster_builder(1).shards(2).configure(|config| config.bounds.state_bytes = 2 << 20);
    let cluster = builder.start().await.unwrap();
    let mut gateway = TestGateway::start(&cluster, "--evict cache:*");
    let mut connection = gateway.connect();
    for number in 0..90 {
        assert_eq!(connection.call(&format!("SET job:{number} {:020000}", 0)).await, Some(Reply::ok()));
    }
    cluster.move_shards(&[0, 1], 1).await.unwrap();
    for (wait, left) in [(45_000, 0), (5000, 1)] {
        connection.call("SET cache:1 x").await;
        sleep(wait * MS).await;
        assert_eq!(connection.call("EXISTS cache:1").await, Some(Reply::Integer(left)));
    }
}
