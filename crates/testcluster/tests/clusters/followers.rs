//! Unary calls at nodes that don't lead: reads and watches at followers, and the coordinator of a transaction.

use std::time::Duration;

use client::{ErrorKind, Transaction, TxnResult};
use testcluster::{TestCluster, TestResult};
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v1::kv_client::KvClient;

use crate::sharded::{HOP, channel, key_in, simulated, time_of_get};

const SECOND: Duration = Duration::from_secs(1);

/// A cluster with one group and the key `k`, its leader, and a follower.
async fn start(nodes: u32) -> (TestCluster, u32, u32) {
    let cluster = simulated().nodes(nodes).replicas(nodes).groups(1).start().await.unwrap();
    cluster.client().await.unwrap().put("k", "0").await.unwrap();
    sleep(10 * SECOND).await;
    let leader = cluster.wait().leader(1).await.unwrap();
    (cluster, leader, leader % nodes + 1)
}

async fn get(cluster: &TestCluster, node: u32) -> Result<String, tonic::Status> {
    let request = v1::GetRequest { key: "k".into(), ..Default::default() };
    let response = KvClient::new(channel(cluster, node).await).get(request).await?;
    Ok(String::from_utf8(response.into_inner().value.into()).unwrap())
}

/// The messages that a get waits for. The call, a question and a round of heartbeats take two each, and a
/// forwarded call four.
async fn hops(cluster: &TestCluster, node: u32, key: &str) -> u128 {
    time_of_get(cluster, node, key).await.as_micros() / HOP.as_micros()
}

#[tokio::test]
async fn a_follower_of_three_saves_a_call_unless_the_key_may_be_a_lock() -> TestResult {
    let (cluster, _, follower) = start(3).await;
    cluster.client().await?.put_for("lock", "", 100 * SECOND).await?;
    sleep(SECOND).await;
    assert_eq!([hops(&cluster, follower, "k").await, hops(&cluster, follower, "lock").await], [4, 8]);
    let (cluster, _, follower) = start(5).await;
    assert_eq!(hops(&cluster, follower, "k").await, 8);
    Ok(())
}

#[tokio::test]
async fn p7_a_follower_shows_each_acknowledged_write_however_slow_its_link_is() -> TestResult {
    let (cluster, leader, follower) = start(3).await;
    let db = cluster.client().await?;
    for delay_ms in [0, 20, 100, 400] {
        let slow = cluster.slow(leader, follower, Duration::from_millis(delay_ms)).await?;
        for number in 0..10 {
            let value = format!("{delay_ms}/{number}");
            db.put("k", &value).await?;
            assert_eq!(get(&cluster, follower).await?, value);
        }
        slow.heal().await?;
    }
    Ok(())
}

#[tokio::test]
async fn p7_a_follower_without_its_leader_answers_nothing_from_its_own_state() -> TestResult {
    let (cluster, leader, follower) = start(3).await;
    let db = cluster.client().await?;
    let cut = cluster.partition(&[leader], &[follower]).await?;
    db.put("k", "1").await?;
    assert_eq!(get(&cluster, follower).await?, "1", "the third node passes the call on");
    cut.heal().await?;
    sleep(30 * SECOND).await;
    assert_eq!(hops(&cluster, follower, "k").await, 4);
    let _alone = cluster.isolate(follower).await?;
    db.put("k", "2").await?;
    assert!(get(&cluster, follower).await.is_err());
    Ok(())
}

/// A question is under way when each fault begins, and the network repeats messages.
#[tokio::test]
async fn p7_no_fault_makes_a_follower_show_an_old_value_or_keeps_it_from_answering() -> TestResult {
    for name in ["paused leader", "dead leader", "stalled disk", "full disk", "deaf", "mute", "dead follower"]
    {
        let (cluster, leader, follower) = start(3).await;
        let db = cluster.client().await?;
        let _doubled = cluster.doubled(30).await?;
        let (early, fault) = tokio::join!(get(&cluster, follower), async {
            sleep(HOP * 3 / 2).await;
            match name {
                "paused leader" => cluster.pause(leader).await,
                "dead leader" => cluster.crash(leader).await,
                "stalled disk" => cluster.stall_disk(follower).await,
                "full disk" => cluster.full_disk(follower, 0).await,
                "deaf" => cluster.one_way(leader, follower).await,
                "mute" => cluster.one_way(follower, leader).await,
                _ => {
                    sleep(SECOND).await;
                    cluster.crash(follower).await
                }
            }
        });
        assert_eq!(early?, "0", "{name}");
        for value in ["1", "2", "3"] {
            db.put("k", value).await?;
            if name != "dead follower" {
                let began = Instant::now();
                assert_eq!(get(&cluster, follower).await?, value, "{name}");
                assert!(began.elapsed() < 2 * SECOND, "{name}: {:?}", began.elapsed());
            }
        }
        fault?.heal().await?;
        for node in [follower, leader] {
            assert_eq!(get(&cluster, node).await?, "3", "{name}, node {node}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn p11_neither_watchers_that_stop_reading_nor_an_election_keep_events_from_a_follower() -> TestResult {
    let (cluster, leader, follower) = start(3).await;
    let db = cluster.client().await?;
    let request = |previous| v1::WatchRequest { previous, ..Default::default() };
    let mut crowd = KvClient::new(channel(&cluster, follower).await);
    let mut unread = Vec::new();
    for number in 0..50 {
        unread.push(crowd.watch(request(number % 2 == 0)).await?);
    }
    let mut responses =
        KvClient::new(channel(&cluster, follower).await).watch(request(false)).await?.into_inner();
    responses.message().await?;
    for number in 0..20 {
        if number == 10 {
            cluster.crash(leader).await?.keep();
        }
        db.put("k", [number; 20_000]).await?;
        let written = Instant::now();
        let events = loop {
            let events = responses.message().await?.expect("the watch goes on").events;
            if !events.is_empty() {
                break events;
            }
        };
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.value[0])), [number]);
        assert!(written.elapsed() <= 10 * HOP, "event {number} took {:?}", written.elapsed());
    }
    Ok(())
}

#[tokio::test]
async fn a_transaction_has_the_same_results_whichever_group_coordinates() -> TestResult {
    let cluster = simulated().groups(2).start().await?;
    let db = cluster.client().await?;
    let [low, high] = [key_in(&db, 1).await, key_in(&db, 2).await];
    let transfer = || Transaction::new().incr(&high, 5).incr(&low, -5).incr(&high, 0);
    let results = db.transact(transfer()).await?.results;
    assert_eq!(results[..2], [5, -5].map(|value| TxnResult::Number { value }));

    let incr = |key: &String, by| v1::TxnOp {
        op: Some(v1::txn_op::Op::Incr(v1::TxnIncr { key: key.clone().into(), by })),
    };
    db.multi_put(&[(&low, "text"), (&high, "text")]).await?;
    let error = db.transact(transfer()).await.unwrap_err();
    assert!(matches!(error.kind, ErrorKind::TxnFailed { op: 0, .. }), "{error:?}");
    db.multi_put(&[(&low, "0"), (&high, "0")]).await?;
    cluster.check().all().await?;

    let request = v1::TxnRequest { then: vec![incr(&high, 1), incr(&low, -1)], ..Default::default() };
    let response = KvClient::new(channel(&cluster, 1).await).txn(request).await?.into_inner();
    let numbers = Vec::from_iter(response.results.into_iter().map(|it| it.result));
    assert_eq!(numbers, [1, -1].map(|number| Some(v1::txn_result::Result::Number(number))));
    Ok(())
}
