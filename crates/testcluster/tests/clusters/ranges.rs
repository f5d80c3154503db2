//! Scans, counts and reads of several keys in simulated clusters with two groups.

use std::time::Duration;

use client::{Cause, Channel, Client, Entry, ErrorKind, Scan, Transaction};
use testcluster::{Builder, Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v1::admin_client::AdminClient;
use wire::v1::kv_client::KvClient;

const SECOND: Duration = Duration::from_secs(1);
/// More than a page for each group.
const MANY: usize = 3000;

pub(crate) fn two_groups() -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(8)
}

/// A new cluster with two groups, and a client.
pub(crate) async fn connected() -> (TestCluster, Client) {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    (cluster, client)
}

pub(crate) fn scan(client: &Client, prefix: &str) -> Scan {
    client.scan(prefix.as_bytes())
}

async fn channel(cluster: &TestCluster, node: u32) -> Channel {
    cluster.access().channel(&cluster.endpoints()[node as usize - 1], 10 * SECOND).await.unwrap()
}

fn name(number: usize) -> String {
    format!("k/{number:05}")
}

/// Sets the keys `k/00000` and so on in one transaction.
async fn fill(client: &Client, keys: usize, value: &str) {
    let puts = (0..keys).fold(Transaction::new(), |txn, number| txn.put(name(number), value));
    assert!(client.transact(puts).await.unwrap().held);
}

pub(crate) fn keys_of(pairs: &[Entry]) -> Vec<&str> {
    pairs.iter().map(|pair| str::from_utf8(&pair.key).unwrap()).collect()
}

fn sum(pairs: &[Entry]) -> i64 {
    pairs.iter().map(|pair| str::from_utf8(&pair.value).unwrap().parse::<i64>().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
async fn bounds_order_and_limit_select_the_keys() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&["", "a", "b/1", "b/2", "b/3", "c"].map(|key| (key, "v"))).await.unwrap();
    for mode in [std::convert::identity, Scan::paged] {
        let found = async |scan: Scan| keys_of(&mode(scan).all().await.unwrap()).join(" ");
        assert_eq!(found(scan(&client, "b/").from("b/2")).await, "b/2 b/3");
        assert_eq!(found(scan(&client, "b/").after("b/2")).await, "b/3");
        assert_eq!(found(scan(&client, "b/").from("a").before("b/2")).await, "b/1");
        assert_eq!(found(scan(&client, "b/").reverse().limit(2)).await, "b/3 b/2");
        assert_eq!(found(scan(&client, "").reverse().before("b")).await, "a ");
        assert_eq!(found(scan(&client, "b/").from("c")).await, "");
        assert_eq!(mode(scan(&client, "").from("a").before("c")).count().await.unwrap(), 4);
    }
    let too_long = scan(&client, "").from(vec![b'x'; 20_000]).all().await;
    assert_eq!(too_long.unwrap_err().kind, ErrorKind::TooLarge);
    cluster.check().all().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_highest_keys_inverted_bounds_and_small_limits_are_no_special_cases() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let keys = [&b"a"[..], b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\xff\0"];
    client.multi_put(&keys.map(|key| (key, ""))).await.unwrap();
    for mode in [std::convert::identity, Scan::paged] {
        // Each page has one key, so that every key is a bound once.
        let scan = |prefix: &[u8]| mode(client.scan(prefix).page_size(1).reverse());
        let found = async |scan: Scan| {
            Vec::from_iter(scan.all().await.unwrap().into_iter().rev().map(|pair| pair.key))
        };
        assert_eq!(found(scan(b"")).await, keys);
        assert_eq!(found(scan(b"\xff")).await, keys[4..]);
        assert_eq!(found(scan(b"a\xff")).await, keys[1..3]);
        assert_eq!(found(scan(b"").after("a").before(b"\xff\xff").limit(2)).await, keys[3..5]);
        assert_eq!(found(scan(b"").from("b").before("a")).await, keys[..0]);
        assert_eq!(found(scan(b"").limit(0)).await, keys[..0]);
        assert_eq!(scan(b"").limit(4).count().await.unwrap(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn scans_beside_steady_transfers_finish_and_show_whole_transactions() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, 10, "100").await;
    let transfers = async |first: usize| {
        for turn in first..first + 30 {
            let transfer = Transaction::new().incr(name(turn % 10), -7).incr(name((turn * 3 + 1) % 10), 7);
            assert!(client.transact(transfer).await.unwrap().held);
        }
    };
    let scans = async || {
        for _ in 0..15 {
            assert_eq!(sum(&scan(&client, "k/").all().await.unwrap()), 1000);
            assert_eq!(scan(&client, "k/").count().await.unwrap(), 10);
        }
    };
    tokio::join!(transfers(0), transfers(5), scans(), scans());
    cluster.check().all().await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates minutes"]
async fn a_long_scan_keeps_its_moment_through_writes_a_restart_a_move_and_a_long_pause() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    let mut scan = scan(&client, "k/").reverse();
    let mut pairs = scan.next_page().await.unwrap().unwrap();

    fill(&client, MANY + 10, "2").await;
    let leader = cluster.wait().leader(1).await.unwrap();
    cluster.restart(leader).await.unwrap();
    cluster.move_shards(&[0, 1, 2, 3, 4, 5], 2).await.unwrap();
    sleep(100 * SECOND).await;

    pairs.extend(scan.all().await.unwrap());
    assert_eq!(keys_of(&pairs), (0..MANY).rev().map(name).collect::<Vec<_>>());
    assert_eq!(sum(&pairs), MANY as i64);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates six nodes"]
async fn a_scan_of_five_voters_outlasts_a_lost_leader_and_a_silent_link() {
    let cluster = two_groups().replicas(5).nodes(5).spares(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    let mut outsider = KvClient::new(channel(&cluster, 6).await);
    let request = v1::ScanRequest { isolation: v1::Isolation::WholeScan.into(), ..Default::default() };
    let mut page = outsider.scan(request.clone()).await.unwrap().into_inner();
    fill(&client, MANY, "2").await;

    cluster.crash(cluster.wait().leader(1).await.unwrap()).await.unwrap().keep();
    sleep(3 * SECOND).await;
    cluster.clog(6, cluster.wait().leader(2).await.unwrap()).await.unwrap().keep();
    let mut pairs = page.pairs.clone();
    while !page.done {
        let after = pairs.last().unwrap().key.clone();
        let request = v1::ScanRequest { after, snapshot: page.snapshot, ..request.clone() };
        page = outsider.scan(request).await.unwrap().into_inner();
        pairs.extend(page.pairs.iter().cloned());
    }
    assert_eq!(pairs.len(), MANY);
    assert!(pairs.iter().all(|pair| pair.value == "1"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates minutes"]
async fn a_scan_whose_snapshot_is_lost_fails() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    let mut scan = scan(&client, "k/");
    scan.next_page().await.unwrap();
    // No renewal arrives for longer than the groups keep a snapshot.
    let cut = cluster.cut_off(&client).await.unwrap();
    sleep(80 * SECOND).await;
    cut.heal().await.unwrap();
    let error = scan.all().await.unwrap_err();
    assert_eq!(error.cause, Some(Cause::SnapshotGone), "{error}");
}

#[tokio::test(start_paused = true)]
async fn followers_serve_a_snapshot_that_their_leader_has_lost() {
    let cluster =
        two_groups().configure(|config| config.bounds.checkpoint_log_bytes = 4096).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    let mut scan = scan(&client, "k/");
    let mut pairs = scan.next_page().await.unwrap().unwrap();
    fill(&client, MANY, "2").await;

    // After a checkpoint, a restart doesn't replay the entry of the pin.
    let leader = cluster.wait().leader(1).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.restart(leader).await.unwrap();
    sleep(5 * SECOND).await;
    let successor = cluster.wait().leader(1).await.unwrap();
    let request = v1::TransferLeaderRequest { group: 1, to: leader };
    AdminClient::new(channel(&cluster, successor).await).transfer_leader(request).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(cluster.wait().leader(1).await.unwrap(), leader);

    pairs.extend(scan.all().await.unwrap());
    assert_eq!((pairs.len(), sum(&pairs)), (MANY, MANY as i64));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates minutes"]
async fn too_many_open_scans_are_refused_at_once_until_abandoned_ones_expire() {
    let cluster = two_groups().groups(1).replicas(1).nodes(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("a", Vec::new()), ("b", vec![0; 1 << 20])]).await.unwrap();
    let mut node = KvClient::new(channel(&cluster, 1).await);
    // The first response has no room for the second pair.
    let isolation = v1::Isolation::WholeScan.into();
    let request = v1::ScanRequest { isolation, max_response_bytes: 1 << 20, ..Default::default() };
    for _ in 0..1024 {
        assert!(!node.scan(request.clone()).await.unwrap().get_ref().snapshot.is_empty());
    }
    let began = Instant::now();
    let refusal = node.scan(request.clone()).await.unwrap_err();
    assert!(refusal.message().contains("too many long scans"), "{refusal}");
    assert!(began.elapsed() < SECOND);
    sleep(75 * SECOND).await;
    node.scan(request).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn releases_that_wait_for_a_group_are_limited_and_leave_room_for_other_calls() {
    let cluster = two_groups().groups(1).replicas(1).nodes(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("a", Vec::new()), ("b", vec![0; 1 << 20])]).await.unwrap();
    let node = KvClient::new(channel(&cluster, 1).await);
    let isolation = v1::Isolation::WholeScan.into();
    let request = v1::ScanRequest { isolation, max_response_bytes: 1 << 20, ..Default::default() };
    let snapshot = node.clone().scan(request).await.unwrap().into_inner().snapshot;

    let _stall = cluster.stall_disk(1).await.unwrap();
    let mut releases = JoinSet::new();
    for _ in 0..1100 {
        let (mut node, request) = (node.clone(), v1::ReleaseScanRequest { snapshot: snapshot.clone() });
        releases.spawn(async move { node.release_scan(request).await.is_ok() });
    }
    assert_eq!(releases.join_all().await.into_iter().filter(|is_accepted| *is_accepted).count(), 1024);
    let consistency = v1::Consistency::Stale.into();
    node.clone().get(v1::GetRequest { key: "a".into(), consistency }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn under_a_hold_a_long_scan_keeps_its_moment_or_fails_and_a_paged_one_works() {
    let cluster = two_groups().configure(|config| config.holds_upgrade = true).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    assert_eq!(scan(&client, "k/").with_ttls().all().await.unwrap().len(), MANY);

    let mut scans = [scan(&client, "k/"), scan(&client, "k/").paged()];
    for scan in &mut scans {
        scan.next_page().await.unwrap();
    }
    client.delete(name(MANY - 1).as_bytes()).await.unwrap();
    let [whole, paged] = scans;
    assert!(whole.all().await.unwrap_err().is_snapshot_gone());
    assert_eq!(keys_of(&paged.all().await.unwrap()).last(), Some(&name(MANY - 2).as_str()));
}

#[tokio::test(start_paused = true)]
async fn a_scan_whose_coordinator_dies_stops_no_write_for_long() {
    // Each group has one node, and the shardmaster isn't needed.
    let cluster = two_groups().replicas(1).nodes(2).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, MANY, "1").await;
    let routing = client.routing().await;
    let group_of = |key: &str| routing.locate(key.as_bytes()).unwrap().group.0;
    let coordinator = cluster.wait().leader(group_of("k/")).await.unwrap();
    let key = (0..MANY).map(name).find(|key| group_of(key) != group_of("k/")).unwrap();

    let _crash = cluster.crash_at(coordinator, "prepared").await.unwrap();
    let write = async {
        sleep(SECOND / 10).await;
        let began = Instant::now();
        client.put(key.as_bytes(), b"2").await.unwrap();
        began.elapsed()
    };
    let (scanned, waited) = tokio::join!(scan(&client, "k/").all(), write);
    assert!(scanned.is_err());
    assert!(
        (SECOND / 10..SECOND).contains(&waited),
        "the write waits for the lapse, and no longer: {waited:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn quiet_reads_of_several_groups_work_without_the_log() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, 20, "1").await;
    sleep(SECOND).await;
    for node in cluster.nodes() {
        std::mem::forget(cluster.stall_disk(node).await.unwrap());
    }
    let keys: Vec<String> = (15..25).map(name).collect();
    assert_eq!(client.multi_get(&keys).await.unwrap().iter().flatten().count(), 5);
    let look = keys.iter().fold(Transaction::new().when_absent(name(0)).otherwise(), Transaction::get);
    assert!(!client.transact(look).await.unwrap().held);
    assert_eq!(sum(&scan(&client, "k/").all().await.unwrap()), 20);
    assert_eq!(scan(&client, "k/").count().await.unwrap(), 20);
}

#[tokio::test(start_paused = true)]
async fn a_prefix_is_deleted_and_the_empty_one_is_refused() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    fill(&client, 1500, "1").await;
    client.put(b"l", b"stays").await.unwrap();
    assert_eq!(client.delete_prefix("").await.unwrap_err().kind, ErrorKind::Invalid);
    assert_eq!(client.delete_prefix("k/").await.unwrap(), 1500);
    assert_eq!(keys_of(&scan(&client, "").all().await.unwrap()), ["l"]);
}
