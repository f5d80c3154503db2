//! Calls during lasting partial partitions, and after moves that no table has (P24), in virtual time.

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::{Channel, SnapshotOptions};
use kvstore::key::shard_of;
use testcluster::{Mode, TestCluster};
use tokio::time::{sleep, timeout};
use wire::v1::kv_client::KvClient;
use wire::v2::locks_client::LocksClient;
use wire::{v1, v2};

const SHARDS: u16 = 4;
const EMPTY_NODE: u32 = 4;
const SECOND: Duration = Duration::from_secs(1);
/// Maximum time for which one cut link may pause a call.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Returns a key in this shard, which is also a tag.
fn key_in(shard: u16) -> String {
    let mut keys = ('a'..='z').map(|letter| format!("{{{letter}}}"));
    keys.find(|key| shard_of(key.as_bytes(), SHARDS).0 == shard).expect("each shard has a letter")
}

async fn channel(cluster: &TestCluster, node: u32) -> Result<Channel> {
    Ok(cluster.access().channel(&cluster.endpoints()[node as usize - 1], 20 * SECOND).await?)
}

async fn status(cluster: &TestCluster, node: u32, test_groups: Vec<u32>) -> Result<v2::StatusResponse> {
    let mut admin = v2::admin_client::AdminClient::new(channel(cluster, node).await?);
    Ok(admin.status(v2::StatusRequest { test_groups }).await?.into_inner())
}

/// Starts g1 and g2 on three nodes, and a node without a replica. n1 leads g1, n2 leads g2, and n3 the shardmaster.
async fn start_three_leaders() -> Result<TestCluster> {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(SHARDS).spares(1);
    let cluster = builder.configure(|config| config.spread_leaders = false).start().await?;
    sleep(2 * SECOND).await;
    for (group, to) in [(1, 1), (2, 2), (0, 3)] {
        let leader = cluster.wait().leader(group).await?;
        let mut admin = v1::admin_client::AdminClient::new(channel(&cluster, leader).await?);
        admin.transfer_leader(v1::TransferLeaderRequest { group, to }).await?;
        sleep(SECOND).await;
        assert_eq!(cluster.wait().leader(group).await?, to);
    }
    Ok(cluster)
}

/// A kind of call of a gRPC client. Each needs the first and the last shard.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Transaction,
    Get,
    Scan,
    ReadKeys,
    LockWait,
    Watch,
}

const KINDS: [Kind; 6] =
    [Kind::Transaction, Kind::Get, Kind::Scan, Kind::ReadKeys, Kind::LockWait, Kind::Watch];

/// Makes a call through one node. Only the calls that stream are repeated, as their clients do.
async fn call(channel: Channel, kind: Kind) -> Result<()> {
    let mut kv = KvClient::new(channel.clone());
    let keys = [key_in(0), key_in(SHARDS - 1)];
    match kind {
        Kind::Transaction => {
            let incr = |key: String| v1::txn_op::Op::Incr(v1::TxnIncr { key: key.into(), by: 1 });
            let then = keys.map(|key| v1::TxnOp { op: Some(incr(key)) }).into();
            kv.txn(v1::TxnRequest { then, ..Default::default() }).await?;
        }
        Kind::Get => {
            for key in keys {
                kv.get(v1::GetRequest { key: key.into(), consistency: 0 }).await?;
            }
        }
        Kind::Scan => {
            kv.scan(v1::ScanRequest { limit: 1, ..Default::default() }).await?;
        }
        Kind::ReadKeys => {
            for key in keys {
                kv.read_keys(v1::ReadKeysRequest { keys: vec![key.into()], consistency: 0 }).await?;
            }
        }
        Kind::LockWait => {
            for key in keys {
                let request = v2::WaitRequest { name: format!("{key}lock").into(), ..Default::default() };
                while LocksClient::new(channel.clone()).wait(request.clone()).await.is_err() {
                    sleep(SECOND / 10).await;
                }
            }
        }
        Kind::Watch => {
            for key in keys.map(|key| format!("{key}watched")) {
                let keys = Some(v1::watch_request::Keys::Key(key.clone().into()));
                let mut responses =
                    kv.watch(v1::WatchRequest { keys, ..Default::default() }).await?.into_inner();
                responses.message().await?;
                kv.put(v1::PutRequest { key: key.into(), ..Default::default() }).await?;
                while responses.message().await?.context("the watch has ended")?.events.is_empty() {}
            }
        }
    }
    Ok(())
}

/// Makes all kinds of calls through these nodes at once. Each must end within `time_limit`.
async fn call_all(cluster: &TestCluster, nodes: &[u32], time_limit: Duration) -> Result<()> {
    let mut calls = Vec::new();
    for (node, kind) in nodes.iter().flat_map(|node| KINDS.map(|kind| (*node, kind))) {
        calls.push((
            node,
            kind,
            tokio::spawn(timeout(time_limit, call(channel(cluster, node).await?, kind))),
        ));
    }
    for (node, kind, call) in calls {
        let name = || format!("{kind:?} through n{node}");
        call.await?.with_context(name)?.with_context(name)?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates several clusters"]
async fn no_single_cut_link_pauses_a_call_for_long_or_runs_it_twice() -> Result<()> {
    let cluster = start_three_leaders().await?;
    let nodes = cluster.nodes();
    let mut transactions = 0;
    for (from, to, is_silent) in
        [(1, 2, false), (1, 2, true), (2, 1, true), (EMPTY_NODE, 1, true), (2, 3, true)]
    {
        let cut =
            if is_silent { cluster.clog(from, to).await? } else { cluster.partition(&[from], &[to]).await? };
        let name = || format!("from n{from} to n{to}, silent: {is_silent}");
        call_all(&cluster, &nodes, PAUSE_MAX).await.with_context(name)?;
        sleep(3 * SECOND).await;
        call_all(&cluster, &nodes, SECOND).await.with_context(name)?;
        transactions += 2 * nodes.len();
        let cut_off = status(&cluster, from, vec![0, 1, 2]).await?;
        assert_eq!(cut_off.unreached_groups, [0; 0]);
        assert_eq!(Vec::from_iter(cut_off.detours.iter().map(|detour| detour.to)), [to]);
        cut.heal().await?;
        sleep(3 * SECOND).await;
        assert_eq!(status(&cluster, from, Vec::new()).await?.detours, []);
    }
    let counter = cluster.client().await?.get(key_in(0).as_bytes()).await?.context("the key is absent")?;
    assert_eq!(counter.value, transactions.to_string().as_bytes());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn shards_move_and_snapshots_are_taken_across_a_cut_link() -> Result<()> {
    for (from, to) in [(1, 2), (3, 2)] {
        let cluster = start_three_leaders().await?;
        let client = cluster.client().await?;
        let _cut = cluster.clog(from, to).await?;
        cluster.move_shards(&[0], 2).await?;
        sleep(2 * PAUSE_MAX).await;
        assert_eq!(client.shardmaster().migrations().await?.migrations, []);
        timeout(PAUSE_MAX, client.snapshot(SnapshotOptions::default())).await??;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_reports_its_leaders_and_executes_no_write() -> Result<()> {
    let cluster = start_three_leaders().await?;
    let _cut = cluster.isolate(3).await?;
    sleep(2 * SECOND).await;
    assert_eq!(status(&cluster, 3, vec![1, 2]).await?.unreached_groups, [1, 2]);
    let put = v1::PutRequest { key: key_in(0).into(), ..Default::default() };
    let refusal = KvClient::new(channel(&cluster, 3).await?).put(put).await.unwrap_err();
    assert_eq!(refusal.metadata().get("synod-outcome").unwrap(), "not executed");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_distant_node_gets_longer_timeouts() -> Result<()> {
    let cluster = start_three_leaders().await?;
    for node in 1..=3 {
        cluster.slow(EMPTY_NODE, node, SECOND / 5).await?.keep();
    }
    // The first calls find the distance.
    let _may_fail = call_all(&cluster, &[EMPTY_NODE], 5 * SECOND).await;
    call_all(&cluster, &[EMPTY_NODE], 30 * SECOND).await?;
    assert_eq!(status(&cluster, EMPTY_NODE, Vec::new()).await?.detours, []);
    Ok(())
}

/// Starts the shardmaster and g1 on n1, and four nodes without a replica.
async fn start_one_group() -> Result<TestCluster> {
    let builder =
        TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(SHARDS).replicas(1).spares(4);
    let cluster = builder.configure(|config| config.serving.copy_bytes_per_s = 64 << 10).start().await?;
    sleep(2 * SECOND).await;
    Ok(cluster)
}

/// Gives the shards to g2 on n2, g3 on n3 and g4 on n4, and removes g1.
async fn spread(cluster: &TestCluster) -> Result<()> {
    let client = cluster.client().await?;
    for group in 2..=4 {
        client.shardmaster().join(group, &[group], false).await?;
    }
    sleep(2 * SECOND).await;
    cluster.leave(1).await?;
    for (shards, group) in [(&[0][..], 2), (&[1, 2], 3), (&[3], 4)] {
        cluster.move_shards(shards, group).await?;
    }
    cluster.wait().settled().await?;
    sleep(2 * SECOND).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_move_that_ends_without_the_shardmaster_loses_no_call() -> Result<()> {
    for (shard, to) in [(0, 3), (SHARDS - 1, 3)] {
        let cluster = start_one_group().await?;
        spread(&cluster).await?;
        let client = cluster.client().await?;
        for number in 0..20 {
            client.put(format!("{}{number}", key_in(shard)).as_bytes(), &[0; 16 << 10]).await?;
        }
        cluster.move_shards(&[shard.into()], to).await?;
        sleep(SECOND).await;
        assert_eq!(client.shardmaster().migrations().await?.migrations[0].state, "copying");
        let _down = cluster.crash(1).await?;
        sleep(20 * SECOND).await;
        call_all(&cluster, &[2, 3, 4, 5], PAUSE_MAX).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_saved_table_finds_new_groups_without_the_shardmaster() -> Result<()> {
    let cluster = start_one_group().await?;
    let absence = cluster.crash(5).await?;
    spread(&cluster).await?;
    let _down = cluster.crash(1).await?;
    absence.heal().await?;
    assert_eq!(status(&cluster, 5, vec![2, 3, 4]).await?.unreached_groups, [0; 0]);
    call_all(&cluster, &[5], PAUSE_MAX).await
}
