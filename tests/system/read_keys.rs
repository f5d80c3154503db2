//! Reads of several keys, and the transactions that confirm them, on simulated clusters.

use std::time::Duration;

use client::{KeyExpiry, KeyParts, KeyState, Transaction};
use tests::cluster::{connect, simulated};
use tests::key_of_group;
use tests::nodes::TIMEOUT;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v1::kv_client::KvClient;

const HOUR: Duration = Duration::from_secs(3600);
/// Time in which all nodes connect, and all groups learn of a change.
const SETTLED: Duration = Duration::from_secs(4);

#[tokio::test]
async fn a_ttl_counts_down_between_batches() {
    let cluster = simulated().start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    // A change of the leader loses the time since the last batch.
    sleep(SETTLED).await;
    client.put_for(b"lease", b"mine", HOUR).await.unwrap();
    let began = Instant::now();
    // Some reads meet a batch that is proposed, but not yet applied.
    while began.elapsed() < Duration::from_secs(3) {
        let passed = began.elapsed();
        let state = client.read_keys(&["lease"], KeyParts::Values).await.unwrap().states.remove(0).unwrap();
        let client::Ttl::In(ttl) = client.ttl(b"lease").await.unwrap() else { panic!("no TTL") };
        for ttl in [state.ttl.unwrap(), ttl] {
            assert!(ttl.abs_diff(HOUR - passed) < Duration::from_millis(60), "{ttl:?} after {passed:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: simulates many calls"]
async fn the_largest_read_is_confirmed_by_one_transaction_after_a_move() {
    let cluster = simulated().groups(2).shards(8).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    sleep(SETTLED).await;
    let keys: Vec<String> = (0..4096).map(|number| format!("key{number}")).collect();
    let puts = keys.iter().fold(Transaction::new(), |txn, key| txn.put(key, [7; 100]));
    let expiries = keys.iter().step_by(2).map(|key| KeyExpiry::new(key, Some(HOUR)));
    assert!(client.transact(puts.with_expiries(expiries)).await.unwrap().held);
    let read = async || {
        Vec::from_iter(client.read_keys(&keys, KeyParts::Values).await.unwrap().states.into_iter().flatten())
    };
    let rewrite = async |states: &[KeyState]| {
        let mut txn = Transaction::new();
        let mut expiries = Vec::new();
        for (key, state) in keys.iter().zip(states) {
            txn = txn.when_version(key, state.version).put(key, "new");
            expiries.extend([KeyExpiry::when_deadline(key, state.deadline), KeyExpiry::keep(key)]);
        }
        client.transact(txn.with_expiries(expiries)).await.unwrap().held
    };
    let before = read().await;
    assert_eq!((before.len(), before.iter().filter(|state| state.ttl.is_some()).count()), (4096, 2048));
    client.shardmaster().move_shards(&[0], 2, false).await.unwrap();
    sleep(SETTLED).await;
    assert!(rewrite(&before).await);
    let after = read().await;
    assert!(before.iter().zip(&after).all(|(old, new)| old.deadline == new.deadline && new.value == b"new"));
    client.expire(keys[4094].as_bytes(), HOUR).await.unwrap();
    assert!(!rewrite(&after).await);
}

#[tokio::test]
#[ignore = "slow: simulates many calls"]
async fn reads_end_and_see_whole_transfers_while_other_groups_keep_locking_their_keys() {
    let cluster = simulated().groups(3).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    let routing = client.routing().await;
    let keys = [0, 1, 2, 3].map(|number| key_of_group(&routing, 1, number));
    let mut transfers = JoinSet::new();
    for (group, pair) in (2..).zip(keys.chunks(2)) {
        // The only condition selects the coordinator.
        let txn = Transaction::new()
            .when_absent(key_of_group(&routing, group, 0))
            .incr(&pair[0], -1)
            .incr(&pair[1], 1);
        assert!(client.transact(txn.clone()).await.unwrap().held);
        for (client, txn) in vec![(client.clone(), txn); 3] {
            transfers.spawn(async move {
                loop {
                    for _ in 0..8 {
                        assert!(client.transact(txn.clone()).await.unwrap().held);
                    }
                    // Two groups that stay in step would always free all keys at the same moment.
                    sleep(Duration::from_millis(group.into())).await;
                }
            });
        }
    }
    let number = |value: Vec<u8>| String::from_utf8(value).unwrap().parse::<i64>().unwrap();
    let mut divided = 0;
    for _ in 0..100 {
        let read = client.read_keys(&keys, KeyParts::Values).await.unwrap();
        let sum: i64 = read.states.into_iter().flatten().map(|state| number(state.value)).sum();
        assert!(sum == 0 || !read.is_atomic, "P17");
        divided += usize::from(!read.is_atomic);
        let found = client.multi_get(&keys).await.unwrap();
        assert_eq!(found.into_iter().flatten().map(|found| number(found.value)).sum::<i64>(), 0, "P17");
    }
    assert!(divided > 0);
    assert!(transfers.try_join_next().is_none());
}

#[tokio::test]
async fn a_tenant_pays_for_each_of_its_keys() {
    let cluster = simulated().groups(1).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    sleep(SETTLED).await;
    let tenant =
        v1::Tenant { name: "slow".into(), prefix: "slow/".into(), read_rate: Some(10), ..Default::default() };
    client.shardmaster().set_tenants(0, &[tenant], false).await.unwrap();
    sleep(SETTLED).await;
    let began = Instant::now();
    for _ in 0..2 {
        client.read_keys(&["free", "slow/a"].repeat(50), KeyParts::Values).await.unwrap();
    }
    assert!((3..6).contains(&began.elapsed().as_secs()), "a debt of 40 units took {:?}", began.elapsed());
}

#[tokio::test]
async fn every_node_answers_a_unary_read_with_the_group_of_its_first_key() {
    let cluster = simulated().groups(2).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    sleep(SETTLED).await;
    let routing = client.routing().await;
    let keys = [(2, 0), (1, 0), (2, 1)].map(|(group, number)| key_of_group(&routing, group, number));
    client.put_for(keys[2].as_bytes(), &vec![7; 100_000], HOUR).await.unwrap();
    for address in cluster.endpoints() {
        let mut node = KvClient::new(cluster.access().channel(&address, TIMEOUT).await.unwrap());
        let mut read = async |keys: &[String]| {
            let keys = keys.iter().map(|key| key.clone().into()).collect();
            node.read_keys(v1::ReadKeysRequest { keys, consistency: 0 })
                .await
                .map(tonic::Response::into_inner)
        };
        let v1::ReadKeysResponse { states, atomic } = read(&keys).await.unwrap();
        let states = states.iter().map(|it| (it.index, it.found, it.value.len(), it.deadline.is_some()));
        assert_eq!(
            (Vec::from_iter(states), atomic),
            (vec![(0, false, 0, false), (2, true, 100_000, true)], false)
        );
        assert!(read(&keys[2..]).await.unwrap().atomic);
        for (count, code) in [(0, "INVALID"), (100, "TOO_LARGE"), (4097, "TOO_LARGE")] {
            let status = read(&vec![keys[2].clone(); count]).await.unwrap_err();
            assert_eq!(status.metadata().get("synod-code").unwrap(), code);
        }
    }
}
