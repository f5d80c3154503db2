//! Transactions above the usual limits, in simulated clusters.

use std::time::Duration;

use client::{ErrorKind, KeyParts, Transaction, TxnResult};
use testcluster::{Builder, Mode, TestCluster};
use tokio::time::sleep;

fn simulated() -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(74).groups(2).shards(8)
}

fn puts(keys: u32) -> Transaction {
    (0..keys).fold(Transaction::new(), |txn, key| txn.put(key.to_string(), "v"))
}

/// Pauses the leader of the first group for a second. Returns whether another node has taken over.
async fn loses_leadership(cluster: &TestCluster) -> bool {
    let leader = cluster.wait().leader(1).await.unwrap();
    let pause = cluster.pause(leader).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    pause.heal().await.unwrap();
    sleep(Duration::from_millis(200)).await;
    cluster.wait().leader(1).await.unwrap() != leader
}

#[tokio::test]
async fn a_leader_may_pause_only_after_a_large_transaction() {
    let cluster = simulated().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    assert!(client.transact(puts(4096).large()).await.unwrap().held);
    assert!(loses_leadership(&cluster).await);
    assert!(client.transact(puts(4097).large()).await.unwrap().held);
    assert!(!loses_leadership(&cluster).await);
    sleep(Duration::from_secs(10)).await;
    assert!(loses_leadership(&cluster).await);
}

#[tokio::test]
async fn large_values_are_counted_and_deleted_together() {
    let cluster = simulated().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let keys = ["a", "b", "c", "d", "e"];
    for key in &keys[1..] {
        client.put(key.as_bytes(), &vec![7; (2 << 20) + 1]).await.unwrap();
    }
    let read = client.read_keys(&keys, KeyParts::Revisions).await.unwrap();
    let lengths = Vec::from_iter(read.states.iter().map(|state| state.as_ref().map(|it| it.value.len())));
    assert_eq!(lengths, [None, Some(0), Some(0), Some(0), Some(0)]);

    let deletes = keys.into_iter().fold(Transaction::new(), Transaction::delete);
    assert!(matches!(client.transact(deletes.clone()).await.unwrap_err().kind, ErrorKind::TxnFailed { .. }));
    let results = client.transact(deletes.large()).await.unwrap().results;
    assert_eq!(results, [false, true, true, true, true].map(|existed| TxnResult::Deleted { existed }));
}
