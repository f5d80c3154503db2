//! Tests with moving shards: no write is lost or executed twice, and clients don't return to the old owner.

use std::time::Duration;

use base::ids::GroupId;
use client::{Client, ClientOptions, ErrorKind, KeyParts, Outcome};
use fakecluster::{Fake, SHARDS, key_of};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn a_redirect_is_followed_without_backoff() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let key = key_of(0);
    client.put(&key, b"0").await.unwrap();
    for round in 0..20 {
        fake.give(0, 1 + (round + 1) % 2);
        let began = Instant::now();
        client.incr(&key, 1).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
    }
    assert_eq!(client.incr(&key, 0).await.unwrap().value, 20);
    let location = client.routing().await.locate(&key).unwrap();
    assert_eq!((location.group, location.epoch.0), (GroupId(1), 21));
}

#[tokio::test(start_paused = true)]
async fn an_answer_without_a_place_is_looked_up() {
    let fake = Fake::in_memory(2);
    fake.world.is_terse.store(true, std::sync::atomic::Ordering::Relaxed);
    let client = fake.client().await;
    let key = key_of(0);
    client.put(&key, b"1").await.unwrap();
    fake.give(0, 2);
    assert_eq!(client.incr(&key, 1).await.unwrap().value, 2);
}

#[tokio::test(start_paused = true)]
async fn a_shard_on_its_way_is_waited_for_and_that_is_not_executed() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let key = key_of(0);
    fake.world.awaited.lock().insert(0);
    let waiting = client.clone();
    let of = key.clone();
    let waiting = tokio::spawn(async move { waiting.incr(&of, 1).await });
    tokio::time::sleep(Duration::from_millis(200)).await;
    let tries = fake.writes().len();
    assert!((15..120).contains(&tries), "{tries} tries in 200 ms");
    fake.world.awaited.lock().clear();
    assert_eq!(waiting.await.unwrap().unwrap().value, 1);

    fake.world.awaited.lock().insert(0);
    let options = ClientOptions { timeout: Duration::from_millis(200), ..fake.options() };
    let hasty = Client::connect(options).await.unwrap();
    let error = hasty.incr(&key, 1).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Busy, Outcome::NotExecuted));
}

#[tokio::test(start_paused = true)]
async fn a_move_costs_its_pause_and_a_few_milliseconds() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let began = Instant::now();
    (0..SHARDS)
        .for_each(|shard| fake.give_slowly(shard, 1 + u32::from(shard) % 2, Duration::from_millis(30)));
    let caller = |key: Vec<u8>| {
        let client = client.clone();
        tokio::spawn(async move { client.incr(&key, 1).await })
    };
    let callers: Vec<_> = (0..100).map(|n| caller(key_of(n % SHARDS))).collect();
    for caller in callers {
        caller.await.unwrap().unwrap();
    }
    assert!(began.elapsed() < Duration::from_millis(45), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_a_leader_follows_its_shard() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let key = key_of(0);
    let owner = fake.world.owners.lock()[0];
    fake.world.leaders.lock().insert(owner, 0);
    let waiting = tokio::spawn(async move { client.incr(&key, 1).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    fake.give(0, 3 - owner);
    assert_eq!(waiting.await.unwrap().unwrap().value, 1);
}

#[tokio::test(start_paused = true)]
async fn each_addition_counts_once_while_all_shards_move() {
    let fake = Fake::in_memory(3);
    let client = fake.client().await;
    let until = Instant::now() + Duration::from_millis(800);
    let adder = |shard: u16| {
        let client = client.clone();
        tokio::spawn(async move {
            let key = key_of(shard);
            let mut done = 0;
            while Instant::now() < until {
                client.incr(&key, 1).await.unwrap();
                done += 1;
            }
            assert_eq!(client.incr(&key, 0).await.unwrap().value, done);
        })
    };
    let adders: Vec<_> = (0..SHARDS).map(adder).collect();
    let mut round = 0;
    while Instant::now() < until {
        round += 1;
        let shard = u16::try_from(round % u32::from(SHARDS)).unwrap();
        fake.give_slowly(shard, 1 + (round * 7 + 1) % 3, Duration::from_millis(5));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for adder in adders {
        adder.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_sees_every_key_once_while_shards_are_awaited_and_move() {
    let fake = Fake::in_memory(3);
    let client = fake.client().await;
    let keys: Vec<Vec<u8>> = (0..200).map(|n| format!("{n:03}").into_bytes()).collect();
    for key in &keys {
        client.put(key, b"v").await.unwrap();
    }
    let mut scan = client.scan(b"").page_size(5);
    let mut got = Vec::new();
    let mut round = 0_u32;
    while let Some(pairs) = scan.next_page().await.unwrap() {
        got.extend(pairs.into_iter().map(|pair| pair.key));
        round += 1;
        let shard = u16::try_from(round * 5 % u32::from(SHARDS)).unwrap();
        fake.give_slowly(shard, 1 + (round * 7 + 1) % 3, Duration::from_millis(3));
    }
    assert_eq!(got, keys);
}

#[tokio::test(start_paused = true)]
async fn a_scan_stops_waiting_for_the_leader_of_a_group_that_has_lost_its_last_shard() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    for shard in 0..SHARDS {
        client.put(&key_of(shard), b"v").await.unwrap();
    }
    fake.elect(0);
    let mut scan = client.scan(b"");
    let recover = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        for shard in 0..SHARDS {
            fake.give(shard, 2);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        fake.elect(1);
    };
    let (page, ()) = tokio::join!(scan.next_page(), recover);
    assert_eq!(page.unwrap().unwrap().len(), usize::from(SHARDS));
}

/// Redirects the client to group 2 for shard 0, and cancels that move. No routing table ever shows it.
async fn follow_a_cancelled_move(fake: &Fake, client: &Client) {
    let redirect = |group: u32, epoch: u64| {
        fake.world.owners.lock()[0] = group;
        fake.world.epochs.lock()[0] = epoch;
    };
    redirect(2, 2);
    client.put(&key_of(0), b"v").await.unwrap();
    assert_eq!(client.routing().await.locate(&key_of(0)).unwrap().group, GroupId(2));
    redirect(1, 1);
}

#[tokio::test(start_paused = true)]
async fn scans_and_reads_of_several_keys_return_to_the_source_of_a_cancelled_move() {
    // The destination's leader names the shard in its answer. A former leader refuses without naming it.
    for has_new_leader in [false, true] {
        let fake = Fake::in_memory(2);
        let client = fake.client().await;
        let cancel = async || {
            follow_a_cancelled_move(&fake, &client).await;
            if has_new_leader {
                fake.world.leaders.lock().entry(2).and_modify(|leader| *leader = *leader % 3 + 1);
            }
        };
        cancel().await;
        let read = client.read_keys(&[key_of(0)], KeyParts::Values).await.unwrap();
        assert_eq!(read.states[0].as_ref().unwrap().value, b"v");
        cancel().await;
        let page = client.scan(b"").next_page().await.unwrap();
        assert_eq!(page.unwrap()[0].key, key_of(0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_joins_is_found() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let change = client.shardmaster().join(2, &[1, 2, 3], false).await.unwrap();
    assert!(!change.already);
    assert_eq!(change.config, 2);
    assert!(!change.changes.is_empty());
    assert!(client.shardmaster().join(2, &[1, 2, 3], false).await.unwrap().already);
    let error = client.shardmaster().join(2, &[1], false).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Precondition, Outcome::NotExecuted));
    assert!(client.shardmaster().migrations().await.unwrap().migrations.is_empty(), "moved");
    for shard in 0..SHARDS {
        client.incr(&key_of(shard), 1).await.unwrap();
    }
    assert!(client.routing().await.groups.iter().any(|group| group.id == GroupId(2)));
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_shardmaster_means_not_executed() {
    let fake = Fake::in_memory(1);
    let options = ClientOptions { timeout: Duration::from_millis(300), ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    (1..=3).for_each(|node| fake.kill(node));
    let error = client.shardmaster().leave(1, false).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Unavailable, Outcome::NotExecuted));
}
