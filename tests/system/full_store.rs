//! Simulated clusters at `limits.state`. No request takes a node far above it (P19), and clients can drain it (P20).

use std::time::Duration;

use client::{Client, ErrorKind, Transaction};
use kvserver::config::Config;
use testcluster::{Builder, Mode, TestCluster};
use tests::key_of_group;
use tokio::task::JoinSet;
use tokio::time::sleep;

const LIMIT: u64 = 1 << 20;
const LARGE: usize = 32 << 10;
/// The bound of the reference for two groups: each of their batches in flight may have one write too many.
const BOUND: u64 = LIMIT + 2 * 3 * LARGE as u64;

fn simulated(configure: fn(&mut Config)) -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(73).groups(2).shards(8).configure(configure)
}

fn small(config: &mut Config) {
    config.bounds.state_bytes = LIMIT;
}

/// The size of the states on each node, once all have applied all entries, in bytes.
async fn state_bytes(cluster: &TestCluster) -> Vec<u64> {
    cluster.wait().quiescent().await.unwrap();
    let statuses = cluster.view().await.nodes.into_values().map(|node| node.status.unwrap());
    statuses.map(|status| status.replicas.iter().map(|replica| replica.state_bytes).sum()).collect()
}

/// Runs transactions at the same time. Returns how many the full store has refused.
async fn run_together(client: &Client, transactions: impl Iterator<Item = Transaction>) -> usize {
    let mut calls = JoinSet::new();
    for transaction in transactions {
        let client = client.clone();
        calls.spawn(async move { client.transact(transaction).await });
    }
    let errors: Vec<_> = calls.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!(errors.iter().all(client::Error::is_state_full), "{errors:?}");
    errors.len()
}

/// Puts values of these sizes until the store refuses each. Returns the keys.
async fn fill(client: &Client, sizes: &[usize]) -> Vec<String> {
    let mut keys = Vec::new();
    for size in sizes {
        while client.put(format!("item/{}", keys.len()).as_bytes(), &vec![7; *size]).await.is_ok() {
            keys.push(format!("item/{}", keys.len()));
        }
    }
    keys
}

#[tokio::test]
async fn copies_stop_at_the_limit_although_their_source_arrives_with_them() {
    let cluster = simulated(small).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let template = Transaction::new().put("template", [7; LARGE]);
    let copies = || (0..128).map(|number| Transaction::new().copy(format!("doc/{number}"), "template"));
    run_together(&client, std::iter::once(template).chain(copies())).await;
    assert!(run_together(&client, copies()).await > 0);
    for bytes in state_bytes(&cluster).await {
        assert!((LIMIT * 3 / 4..=BOUND).contains(&bytes), "{bytes} bytes");
    }
}

#[tokio::test]
#[ignore = "slow: simulates large transfers"]
async fn a_coordinator_waits_for_a_participant_that_installs_slowly() {
    let in_small_batches = |config: &mut Config| {
        small(config);
        config.bounds.batch_bytes = 4096;
    };
    let cluster = simulated(in_small_batches).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let routing = client.routing().await;
    let template = key_of_group(&routing, 1, 0);
    client.put(template.as_bytes(), &[7; LARGE]).await.unwrap();
    let copy = |number| {
        Transaction::new().when_present(&template).copy(key_of_group(&routing, 2, number), &template)
    };
    assert!(run_together(&client, (0..128).map(copy)).await > 0);
    for bytes in state_bytes(&cluster).await {
        assert!(bytes <= BOUND, "{bytes} bytes");
    }
}

#[tokio::test]
async fn one_delete_pays_for_one_write() {
    let cluster = simulated(small).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    for key in fill(&client, &[LARGE]).await.iter().take(4) {
        let replace = |number| Transaction::new().delete(key).put(format!("{key}/{number}"), [8; LARGE - 10]);
        run_together(&client, (0..10).map(replace)).await;
    }
    assert!(state_bytes(&cluster).await.iter().all(|bytes| *bytes <= BOUND));
}

#[tokio::test]
async fn a_coordinator_cannot_overfill_a_participants_node() {
    let cluster = simulated(small).replicas(1).spares(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    while client.shardmaster().change_members(2, &[2], &[1], false).await.is_err() {
        sleep(Duration::from_millis(100)).await;
    }
    // Until node 1 has dropped its replica of group 2, that group's data fills it too.
    let has_left = |view: &testcluster::View| {
        let replicas = view.nodes[&1].status.as_ref().map(|status| status.replicas.len());
        if replicas == Ok(2) { Ok(()) } else { Err("node 1 still has group 2".to_owned()) }
    };
    cluster.wait().until("end of the change", has_left).await.unwrap();
    let routing = client.routing().await;
    let mut refusals = 0;
    for number in 0..64 {
        let [here, there] = [1, 2].map(|group| key_of_group(&routing, group, number));
        client.put(here.as_bytes(), &[7; LARGE]).await.unwrap();
        // The transaction adds nothing to the cluster, but to node 2.
        let rename = Transaction::new().delete(&here).copy(there, &here);
        refusals += run_together(&client, std::iter::once(rename)).await;
        client.delete(here.as_bytes()).await.unwrap();
    }
    assert!(refusals >= 30, "{refusals} refusals");
    assert!(state_bytes(&cluster).await.iter().all(|bytes| *bytes <= LIMIT));
}

#[tokio::test]
async fn consumers_that_record_their_progress_drain_a_full_store() {
    let cluster = simulated(small).start().await.unwrap();
    let keys = fill(&cluster.client().await.unwrap(), &[LARGE, 1_000, 1]).await;
    let consumer = cluster.client().await.unwrap();
    // The smallest items come first. They free less than the session rows of a new client take.
    let pop = |key: &String| Transaction::new().get(key).delete(key).incr("progress/of/the/consumer", 1);
    for some in keys.rchunks(8) {
        assert_eq!(run_together(&consumer, some.iter().map(pop)).await, 0);
    }
    let progress = consumer.get(b"progress/of/the/consumer").await.unwrap();
    assert_eq!(progress.unwrap().value, keys.len().to_string().as_bytes());
}

#[tokio::test]
async fn a_full_disk_accepts_a_transaction_that_deletes_more_than_it_writes() {
    let cluster =
        simulated(|config| config.bounds.segment_bytes = 64 << 10).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let _full = cluster.full_disk(1, 3 << 20).await.unwrap();
    let keys = fill(&client, &[LARGE]).await;
    for key in &keys {
        assert!(client.transact(Transaction::new().delete(key).incr("removed", 1)).await.unwrap().held);
    }
}

#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn a_full_disk_can_be_emptied_after_a_flood_of_writes_that_add_nothing() {
    let small_segments = |config: &mut Config| config.bounds.segment_bytes = 128 << 10;
    let cluster =
        simulated(small_segments).replicas(1).timeout(Duration::from_secs(60)).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let _full = cluster.full_disk(1, 4 << 20).await.unwrap();
    let keys = fill(&client, &[LARGE]).await;
    // Each kind of write takes more log than the disk has space.
    let overwrite = |key: &String| Transaction::new().put(key, [8; LARGE]);
    let delete_nothing = |key: &String| Transaction::new().when_value(key, [9; LARGE]).delete("absent");
    let both = |key: &String| overwrite(key).delete("absent");
    let writes: [&dyn Fn(&String) -> Transaction; 3] = [&overwrite, &delete_nothing, &both];
    for write in writes {
        assert_eq!(run_together(&client, keys.iter().cycle().take(160).map(write)).await, 0);
    }
    cluster.restart(1).await.unwrap();
    for key in &keys {
        assert!(client.delete(key.as_bytes()).await.unwrap());
    }
    sleep(Duration::from_secs(10)).await;
    client.put(b"new", &[7; LARGE]).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn overwrites_leave_the_last_space_to_deletes_if_another_program_fills_the_disk() {
    let cluster = simulated(|_| {}).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let keys: Vec<String> = (0..64).map(|number| format!("item/{number}")).collect();
    for key in &keys {
        client.put(key.as_bytes(), &[7; LARGE]).await.unwrap();
    }
    // A checkpoint of all this data doesn't fit, but one without it does.
    let _full = cluster.full_disk(1, 3 << 20).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    for key in &keys {
        let error = client.put(key.as_bytes(), &[8; LARGE]).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::DiskFull);
        let error =
            client.transact(Transaction::new().put(key, [8; LARGE]).delete("absent")).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::DiskFull);
    }
    client.put(keys[0].as_bytes(), b"shorter").await.unwrap();
    for key in &keys {
        assert!(client.transact(Transaction::new().delete(key).incr("removed", 0)).await.unwrap().held);
    }
    sleep(Duration::from_secs(10)).await;
    client.put(b"new", &[7; LARGE]).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: reads 7.6 MiB five times"]
async fn a_read_just_below_its_limit_succeeds_although_slow_links_repeat_its_votes() {
    let cluster = simulated(|config| config.serving.prepare_timeout_us = 10_000_000).shards(64);
    let cluster = cluster.timeout(Duration::from_secs(60)).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let routing = client.routing().await;
    let others = (0..100).map(|number| key_of_group(&routing, 2, number));
    let keys: Vec<String> = std::iter::once(key_of_group(&routing, 1, 0)).chain(others).collect();
    for key in &keys {
        client.put(key.as_bytes(), &vec![7; 79_000]).await.unwrap();
    }
    let mut faults = Vec::new();
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        faults.push(cluster.slow(a, b, Duration::from_millis(50)).await.unwrap());
    }
    for _ in 0..5 {
        assert!(client.transact(keys.iter().fold(Transaction::new(), Transaction::get)).await.unwrap().held);
    }
}
