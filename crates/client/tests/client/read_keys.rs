//! Tests of reads of several keys: groups, moves, limits and contention.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{Client, ErrorKind, KeyParts, TxnError};
use fakecluster::{Fake, key_of};

/// Connects to a cluster in which the value of a key is the key itself.
async fn filled(fake: &Fake) -> Client {
    let client = fake.client().await;
    client.multi_put(&[0, 1, 2, 7].map(|shard| (key_of(shard), key_of(shard)))).await.unwrap();
    fake.forget();
    client
}

/// Reads a key of each shard on another task, and checks the values.
async fn is_atomic(client: &Client, shards: &[u16]) -> bool {
    let keys: Vec<_> = shards.iter().copied().map(key_of).collect();
    let client = client.clone();
    let asked = keys.clone();
    let read =
        tokio::spawn(async move { client.read_keys(&asked, KeyParts::Values).await }).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(read.states.into_iter().map(|state| state.unwrap().value)), keys);
    read.is_atomic
}

#[tokio::test(start_paused = true)]
async fn a_read_is_atomic_while_one_group_has_all_keys() {
    for is_terse in [false, true] {
        let fake = Fake::in_memory(2);
        fake.world.is_terse.store(is_terse, Relaxed);
        let client = filled(&fake).await;
        assert!(is_atomic(&client, &[]).await);
        assert!(is_atomic(&client, &[1, 0, 1]).await);
        assert!(!is_atomic(&client, &[0, 7, 1]).await);
        fake.give_slowly(1, 2, Duration::from_millis(50));
        assert!(!is_atomic(&client, &[0, 1]).await);
        assert!(is_atomic(&client, &[7, 1]).await);
        assert!(fake.writes().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn contended_keys_are_read_apart() {
    let fake = Fake::in_memory(1);
    let client = filled(&fake).await;
    fake.world.is_contended.store(true, Relaxed);
    assert!(!is_atomic(&client, &[2, 0, 1, 7, 0]).await);
}

#[tokio::test(start_paused = true)]
async fn multi_get_needs_a_transaction_only_under_contention() {
    let fake = Fake::in_memory(2);
    let client = filled(&fake).await;
    let transactions = async |shards: [u16; 2]| {
        fake.forget();
        let found = client.multi_get(&shards.map(key_of)).await.unwrap();
        assert_eq!(Vec::from_iter(found.into_iter().map(|found| found.unwrap().value)), shards.map(key_of));
        fake.writes().len()
    };
    assert_eq!((transactions([0, 1]).await, transactions([0, 7]).await), (0, 0));
    fake.give(2, 2);
    assert_eq!(transactions([0, 2]).await, 0);
    fake.world.is_contended.store(true, Relaxed);
    assert_eq!(transactions([0, 1]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_limits_hold_over_all_groups() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    assert_eq!(client.read_keys(&["a"; 4096], KeyParts::Values).await.unwrap().states.len(), 4096);
    for shard in [0, 7] {
        client.put(&key_of(shard), &vec![7; 1 << 20]).await.unwrap();
    }
    let in_both = [0, 7].repeat(5).into_iter().map(key_of).collect();
    let long = |bytes, count| vec![vec![b'k'; bytes]; count];
    for keys in [long(1, 4097), long(16_385, 1), long(16_384, 513), vec![key_of(0); 9], in_both] {
        assert_eq!(client.read_keys(&keys, KeyParts::Values).await.unwrap_err().kind, ErrorKind::TooLarge);
    }
    let error = client.multi_get(&vec![key_of(0); 9]).await.unwrap_err();
    assert_eq!(error.failed_step(), Some((8, TxnError::TooLarge)));
}
