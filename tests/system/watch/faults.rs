//! Watches of the client library that begin during a fault, or outlast one. In virtual time.

use std::sync::Arc;
use std::time::Duration;

use client::{
    Client, ClientOptions, Dialer, ErrorKind, Transaction, Watch, WatchCursor, WatchEvent, WatchFrom,
    WatchKind, WatchOptions, WatchedKeys,
};
use kvstore::key::shard_of;
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

const SHARDS: u16 = 8;
const LONG: Duration = Duration::from_secs(60);

async fn cluster(spares: u32) -> TestCluster {
    TestCluster::builder()
        .mode(Mode::Sim)
        .groups(2)
        .shards(SHARDS)
        .spares(spares)
        .seed(1)
        .start()
        .await
        .unwrap()
}

async fn watch(client: &Client, prefix: &str, from: WatchFrom) -> Result<Watch, client::Error> {
    client.watch(WatchedKeys::Prefix(prefix.into()), WatchOptions { from, previous: false }).await
}

/// The next event, however long the cluster is unavailable.
async fn next(watch: &mut Watch) -> WatchEvent {
    let event = async {
        loop {
            match watch.next().await {
                Ok(event) => return event,
                Err(error) => assert_eq!(error.kind, ErrorKind::Unavailable),
            }
        }
    };
    timeout(LONG, event).await.unwrap()
}

/// The keys that a resync reports.
async fn resynced(watch: &mut Watch) -> Vec<Vec<u8>> {
    assert_eq!(next(watch).await.kind, WatchKind::Resync);
    let mut keys = Vec::new();
    loop {
        assert_eq!(watch.cursor(), None);
        let event = next(watch).await;
        if event.kind == WatchKind::Synced {
            keys.sort();
            return keys;
        }
        keys.push(event.key);
    }
}

/// Each round has new clients, so the watches begin at all nodes.
#[tokio::test]
#[ignore = "slow: begins 48 watches"]
async fn a_watch_begins_after_all_acknowledged_writes_on_any_node() {
    let cluster = cluster(0).await;
    let writer = cluster.client().await.unwrap();
    // Changes are recorded only while somebody watches.
    let _recording = watch(&writer, "", WatchFrom::Now).await.unwrap();
    let _slow = cluster.slow(1, 3, Duration::from_millis(40)).await.unwrap();
    for round in 0..24 {
        let client = cluster.client().await.unwrap();
        let prefix = format!("{round}/");
        let keys = ["a", "b", "c"].map(|key| format!("{prefix}{key}").into_bytes());
        if round % 2 == 0 {
            let txn = keys.iter().fold(Transaction::new(), |txn, key| txn.put(key, b"before"));
            assert!(writer.transact(txn).await.unwrap().held);
        } else {
            for key in &keys {
                writer.put(key, b"before").await.unwrap();
            }
        }
        let (now, start) =
            tokio::join!(watch(&client, &prefix, WatchFrom::Now), watch(&client, &prefix, WatchFrom::Start));
        let mut now = now.unwrap();
        assert_eq!(resynced(&mut start.unwrap()).await, keys);
        writer.put(&keys[0], b"after").await.unwrap();
        assert_eq!(next(&mut now).await.value, b"after");
        assert!(timeout(Duration::from_secs(1), now.next()).await.is_err(), "round {round}");
    }
}

#[tokio::test]
async fn a_watch_that_begins_while_a_group_is_down_follows_the_others_and_resyncs_later() {
    let cluster = cluster(0).await;
    let client = cluster.client().await.unwrap();
    client.shardmaster().join(3, &[3], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let owners = client.routing().await.owners;
    let key_in = |group: u32| {
        let mut keys = (0..).map(|number| format!("{group}/{number}").into_bytes());
        keys.find(|key| owners[usize::from(shard_of(key, SHARDS).0)].0 == group).unwrap()
    };
    let crash = cluster.crash(3).await.unwrap();
    client.put(&key_in(1), b"before").await.unwrap();
    let meanwhile = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        client.put(&key_in(1), b"meanwhile").await.unwrap();
    };
    let (watch, ()) = tokio::join!(watch(&client, "", WatchFrom::Now), meanwhile);
    let mut watch = watch.unwrap();
    assert_eq!(next(&mut watch).await.value, b"meanwhile");
    assert_eq!(timeout(LONG, watch.next()).await.unwrap().unwrap_err().kind, ErrorKind::Unavailable);
    client.put(&key_in(1), b"still").await.unwrap();
    assert_eq!(next(&mut watch).await.value, b"still");
    crash.heal().await.unwrap();
    client.put(&key_in(3), b"back").await.unwrap();
    assert_eq!(resynced(&mut watch).await, [key_in(1), key_in(3)]);
}

/// Node 1 misses the moves, so it asks group 3 for shards that group 1 serves. The watches begin at all nodes.
#[tokio::test]
async fn a_former_owner_that_is_down_causes_no_resync() {
    let cluster = cluster(1).await;
    let operator = cluster.client().await.unwrap();
    operator.shardmaster().join(3, &[4], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let mut clients = Vec::new();
    for _ in 0..12 {
        clients.push(cluster.client().await.unwrap());
    }

    let cut = cluster.isolate(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let shards = Vec::from_iter(0..u32::from(SHARDS));
    operator.shardmaster().move_shards(&shards, 1, false).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.crash(4).await.unwrap().keep();
    tokio::time::sleep(Duration::from_secs(2)).await;

    let mut beginning = JoinSet::new();
    for client in clients {
        beginning.spawn(async move { (watch(&client, "", WatchFrom::Now).await.unwrap(), client) });
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    cut.heal().await.unwrap();
    let watches = beginning.join_all().await;

    // A watch without a position in some shard resyncs during this pause.
    tokio::time::sleep(Duration::from_secs(2)).await;
    operator.put(b"k", b"v").await.unwrap();
    for (mut watch, _client) in watches {
        assert_eq!(next(&mut watch).await.kind, WatchKind::Put);
    }
}

#[tokio::test]
async fn a_watch_reports_that_there_is_no_majority_and_then_goes_on() {
    let cluster = cluster(0).await;
    let options = ClientOptions { timeout: Duration::from_secs(3), ..ClientOptions::default() };
    let client = cluster.client_with(options).await.unwrap();
    let mut watch = watch(&client, "", WatchFrom::Now).await.unwrap();
    let _crashes = (cluster.crash(1).await.unwrap(), cluster.crash(2).await.unwrap());
    let began = Instant::now();
    assert_eq!(timeout(LONG, watch.next()).await.unwrap().unwrap_err().kind, ErrorKind::Unavailable);
    assert!(began.elapsed() < Duration::from_secs(12), "{:?}", began.elapsed());
    cluster.heal().await.unwrap();
    cluster.client().await.unwrap().put(b"k", b"v").await.unwrap();
    assert_eq!(next(&mut watch).await.kind, WatchKind::Put);
}

#[tokio::test]
#[ignore = "slow: replaces three nodes"]
async fn a_watch_follows_the_replacement_of_all_nodes() {
    let cluster = cluster(3).await;
    let endpoints = cluster.endpoints()[..1].to_vec();
    let mut options = ClientOptions { endpoints, seed: Some(1), ..ClientOptions::default() };
    options.access.dialer = Some(Dialer(Arc::new(cluster.world().unwrap().outside())));
    let idle = Client::connect(options).await.unwrap();
    let mut watch = watch(&idle, "", WatchFrom::Now).await.unwrap();
    let operator = cluster.client().await.unwrap();
    for old in 1..=3 {
        operator.shardmaster().replace_node(old, old + 3, false).await.unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        cluster.crash(old).await.unwrap().keep();
        operator.put(b"replaced", &[old as u8]).await.unwrap();
        assert_eq!(next(&mut watch).await.value, [old as u8]);
    }
}

#[tokio::test]
async fn a_stored_cursor_is_only_for_its_own_keys() {
    let cluster = cluster(0).await;
    let client = cluster.client().await.unwrap();
    let stored = watch(&client, "orders/", WatchFrom::Now).await.unwrap().cursor().unwrap().to_bytes();
    let from = || WatchFrom::Cursor(WatchCursor::from_bytes(&stored).unwrap());
    client.put(b"orders/1", b"new").await.unwrap();
    assert_eq!(watch(&client, "mails/", from()).await.err().unwrap().kind, ErrorKind::Invalid);
    assert_eq!(next(&mut watch(&client, "orders/", from()).await.unwrap()).await.kind, WatchKind::Put);
    let mut again = watch(&client, "orders/", WatchFrom::Cursor(WatchCursor::start())).await.unwrap();
    assert_eq!(resynced(&mut again).await, [b"orders/1"]);
}
