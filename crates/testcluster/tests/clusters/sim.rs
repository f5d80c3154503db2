//! Tests simulated clusters: the seed determines the whole run, and machines can fail in ways that can't be
//! forced on real ones.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use client::{Transaction, Watch, WatchOptions, WatchedKeys};
use simulated::Trace;
use testcluster::{CheckError, Error, Mode, NodeState, TestCluster};
use tokio::time::{Instant, timeout};

/// Environment variable for a child process of this test. It contains the path to which the child writes its
/// trace.
const TRACE_TO: &str = "SYNOD_TEST_TRACE";

async fn small() -> TestCluster {
    TestCluster::builder().mode(Mode::Sim).groups(2).replicas(3).seed(42).start().await.unwrap()
}

#[tokio::test]
async fn time_passes_only_where_it_is_waited_for() {
    let cluster = small().await;
    assert!(!cluster.dir().exists());
    assert!(cluster.world().is_some());
    tokio::time::sleep(Duration::from_secs(12)).await;
    let traffic = cluster.world().unwrap().traffic();
    assert!(traffic.calls > 20, "{traffic:?}");
    assert!(traffic.arrived > 1_000, "{traffic:?}");
    assert!(traffic.arrived <= traffic.sent, "{traffic:?}");
    for node in cluster.nodes() {
        cluster.crash(node).await.unwrap().keep();
    }
    // In real time, the test wouldn't end.
    let began = Instant::now();
    let day = Duration::from_secs(86_400);
    tokio::time::sleep(day).await;
    assert!(began.elapsed() >= day);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runtime_that_cannot_be_simulated_in_is_named() {
    let refused = TestCluster::builder().mode(Mode::Sim).seed(1).start().await.err().unwrap();
    assert!(matches!(&refused, Error::Invalid(why) if why.contains("with one thread")), "{refused}");
}

#[tokio::test]
async fn p0_a_sync_that_fails_ends_the_node_and_nothing_is_lost() {
    let cluster = small().await;
    let client = cluster.recorded().await.unwrap();
    client.put(b"k", b"1").await.unwrap();
    let leader = cluster.wait().leader(1).await.unwrap();
    let failing = cluster.fail_sync(leader).await.unwrap();
    client.append(b"k", b"2").await.unwrap();
    cluster.wait().down(leader).await.unwrap();
    let NodeState::Ended(why) = cluster.view().await.nodes[&leader].state.clone() else { panic!() };
    assert!(why.contains("syncing"), "{why}");
    assert!(why.contains("EIO"), "{why}");
    failing.heal().await.unwrap();
    assert_eq!(client.get(b"k").await.unwrap().unwrap().value, b"12");
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_leader_whose_disk_stalls_is_replaced() {
    let cluster = small().await;
    let client = cluster.recorded().await.unwrap();
    client.put(b"k", b"1").await.unwrap();
    let leader = cluster.wait().leader(1).await.unwrap();
    let stalled = cluster.stall_disk(leader).await.unwrap();
    let began = Instant::now();
    client.append(b"k", b"2").await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    stalled.heal().await.unwrap();
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_crash_outdoes_a_pause_and_a_node_that_comes_back_is_still_paused() {
    let cluster = small().await;
    let down = cluster.crash(1).await.unwrap();
    let paused = cluster.pause(1).await.unwrap();
    assert_eq!(cluster.view().await.nodes[&1].state, NodeState::Down);
    down.heal().await.unwrap();
    assert_eq!(cluster.view().await.nodes[&1].state, NodeState::Paused);
    paused.heal().await.unwrap();
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_full_disk_is_reported_and_writes_resume_after_healing() {
    let cluster =
        TestCluster::builder().mode(Mode::Sim).groups(1).replicas(1).seed(42).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let full = cluster.full_disk(1, 0).await.unwrap();
    let fill = async {
        for n in 0..100 {
            client.put(format!("k{n}").as_bytes(), &[7; 20_000]).await?;
        }
        Ok::<(), client::Error>(())
    };
    let error = tokio::time::timeout(Duration::from_secs(60), fill).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the disk of the leader of group 1 is full"), "{error}");
    full.heal().await.unwrap();
    client.put(b"k", b"v").await.unwrap();
    cluster.check().all().await.unwrap();
}

/// Writes more to the cluster than the disk of one follower can hold, then deletes it.
#[tokio::test]
#[ignore = "slow: fills four disks"]
async fn a_follower_with_a_small_disk_catches_up_after_deletes() {
    // Large values need more space at once than small ones.
    for (free_mib, values, bytes) in [(1, 400, 20_000), (3, 400, 20_000), (3, 20, 600_000), (6, 20, 600_000)]
    {
        let cluster =
            TestCluster::builder().mode(Mode::Sim).groups(1).replicas(3).seed(42).start().await.unwrap();
        let client = cluster.client().await.unwrap();
        let follower = cluster.wait().leader(1).await.unwrap() % 3 + 1;
        let small = cluster.full_disk(follower, free_mib << 20).await.unwrap();
        for n in 0..values {
            client.put(format!("k{n}").as_bytes(), &vec![7; bytes]).await.unwrap();
        }
        for n in 0..values {
            client.delete(format!("k{n}").as_bytes()).await.unwrap();
        }
        let waiting = cluster.wait().timeout(Duration::from_secs(120));
        let agreed = waiting.quiescent().await;
        agreed.unwrap_or_else(|error| panic!("{free_mib} MiB for values of {bytes} bytes: {error}"));
        small.heal().await.unwrap();
        cluster.check().all().await.unwrap();
    }
}

/// The value that the next event of a watch reports. A caller that also has other things to do drops `next` often.
async fn next_value(watch: &mut Watch) -> Option<Vec<u8>> {
    for _ in 0..60 {
        if let Ok(event) = timeout(Duration::from_secs(1), watch.next()).await {
            return event.ok().map(|event| event.value);
        }
    }
    None
}

#[tokio::test]
#[ignore = "slow: simulates 25 minutes"]
async fn p11_a_watch_lasts_longer_than_the_history_that_an_earlier_one_began() {
    // Each further replica would make the 25 minutes more expensive to simulate.
    let cluster =
        TestCluster::builder().mode(Mode::Sim).groups(1).replicas(1).seed(42).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let watch = || client.watch(WatchedKeys::Key(b"k".to_vec()), WatchOptions::default());
    drop(watch().await.unwrap());
    let mut watch = watch().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1_500)).await;
    client.put(b"k", b"late").await.unwrap();
    assert_eq!(next_value(&mut watch).await, Some(b"late".to_vec()));
    cluster.stop().await;
}

#[tokio::test]
async fn p11_a_watch_leaves_a_node_that_is_silent() {
    let cluster = small().await;
    let client = cluster.client().await.unwrap();
    let mut watch = client.watch(WatchedKeys::Key(b"k".to_vec()), WatchOptions::default()).await.unwrap();
    // One of them serves the watch.
    for node in cluster.nodes() {
        let paused = cluster.pause(node).await.unwrap();
        client.put(b"k", &[node as u8]).await.unwrap();
        assert_eq!(next_value(&mut watch).await, Some(vec![node as u8]), "without node {node}");
        paused.heal().await.unwrap();
    }
    cluster.stop().await;
}

#[tokio::test]
async fn p7_bounded_clock_skew_and_jumps_cause_no_stale_reads() {
    let cluster = small().await;
    // Leases tolerate 10,000 ppm.
    let _fast = cluster.skew_clock(1, 9_000).await.unwrap();
    let _slow = cluster.skew_clock(2, -9_000).await.unwrap();
    let meanwhile = async {
        for node in [1, 2, 3] {
            cluster.jump_clock(node, Duration::from_secs(288))?;
            let leader = cluster.wait().leader(1).await?;
            let _cut = cluster.isolate(leader).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok::<(), Error>(())
    };
    let ((), summary) = cluster.workload().clients(3).operations(3_000).during(meanwhile).await.unwrap();
    assert!(summary.done > 100, "{summary:?}");
    cluster.heal().await.unwrap();
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn p10_links_are_back_soon_after_a_partition_that_swallowed_their_first_packets() {
    let cluster = small().await;
    let client = cluster.client().await.unwrap();
    let world = cluster.world().unwrap();
    let links = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    let mut waits = Vec::new();
    for tenths in 0..10 {
        links.iter().for_each(|(from, to)| world.cut(*from, *to, true));
        tokio::time::sleep(Duration::from_millis(2_000 + 100 * tenths)).await;
        links.iter().for_each(|(from, to)| world.cut(*from, *to, false));
        let healed = Instant::now();
        client.put(b"k", b"v").await.unwrap();
        waits.push(healed.elapsed());
    }
    assert!(waits.iter().all(|wait| *wait < Duration::from_secs(1)), "{waits:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_cluster_recovers_from_clogged_and_severed_links() {
    let cluster = small().await;
    let leaders = cluster.wait().leaders().await.unwrap();
    let leader = leaders[&1];
    // The leaders need each other for transactions.
    let other = (1..=3).find(|node| !leaders.values().any(|leads| leads == node)).unwrap();
    let clogs = [cluster.clog(leader, other).await.unwrap(), cluster.clog(other, leader).await.unwrap()];
    let summary = cluster.workload().clients(2).operations(50).run().await.unwrap();
    assert!(summary.done == 100, "{summary:?}");
    for clog in clogs {
        clog.heal().await.unwrap();
    }
    cluster.wait().quiescent().await.unwrap();
    let severed =
        [cluster.sever(leader, 1).await, cluster.sever(leader, 2).await, cluster.sever(leader, 3).await];
    let next = cluster.wait().leader(1).await.unwrap();
    assert_ne!(leader, next);
    drop(severed);
    cluster.heal().await.unwrap();
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_node_ends_at_a_step_of_a_transaction_and_comes_back_when_that_is_healed() {
    let cluster = small().await;
    let client = cluster.recorded().await.unwrap();
    let routing = client.client().routing().await;
    let keys: Vec<String> = (0..64).map(|n| format!("key-{n}")).collect();
    let in_group = |group| keys.iter().find(|key| routing.locate(key.as_bytes()).unwrap().group.0 == group);
    let here = in_group(1).unwrap();
    let there = in_group(2).unwrap();
    for step in ["begun", "decided", "prepare-received", "prepare-logged", "decide-logged"] {
        let node = cluster.wait().leader(if step.contains('-') { 2 } else { 1 }).await.unwrap();
        assert!(matches!(cluster.crash_at(node, "nowhere").await, Err(Error::Node(..))));
        let ends = cluster.crash_at(node, step).await.unwrap();
        let transaction = Transaction::new().put(here, step).put(there, step);
        let (done, down) = tokio::join!(client.transact(transaction), cluster.wait().down(node));
        down.unwrap();
        assert!(done.unwrap().held);
        assert!(matches!(cluster.view().await.nodes[&node].state, NodeState::Ended(_)));
        ends.heal().await.unwrap();
    }
    cluster.check().all().await.unwrap();
}

/// Returns the trace of a run with faults, moves and load.
fn traced(seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let trace = Trace::default();
        let builder = TestCluster::builder().mode(Mode::Sim).groups(2).replicas(3).seed(seed);
        let cluster = builder.observer(Arc::new(trace.clone())).start().await.unwrap();
        let meanwhile = async {
            cluster.join(3).await?;
            let mut rng = cluster.rng("faults");
            for _ in 0..6 {
                let fault = cluster.any_fault(&mut rng).await?;
                println!("{fault}");
                tokio::time::sleep(Duration::from_millis(700)).await;
                fault.heal().await?;
            }
            cluster.wait().settled().await
        };
        let ((), summary) = cluster.workload().clients(3).operations(300).during(meanwhile).await.unwrap();
        cluster.check().all().await.unwrap();
        format!("{}{summary:?}", trace.text())
    })
}

fn assert_same(a: &str, b: &str) {
    for (number, (a, b)) in a.lines().zip(b.lines()).enumerate() {
        assert_eq!(a, b, "line {number}");
    }
    assert_eq!(a.len(), b.len());
}

#[test]
#[ignore = "slow: traces three runs"]
fn the_same_seed_gives_the_same_run_to_the_last_byte_and_another_another() {
    let first = traced(7);
    let second = traced(7);
    assert!(first.lines().count() > 5_000, "{} lines", first.lines().count());
    assert_same(&first, &second);
    assert_ne!(first, traced(8));
}

/// The child process runs the same simulation and writes its trace to a file.
#[test]
#[ignore = "slow: traces two runs"]
fn another_process_gives_the_same_run() {
    if let Some(path) = std::env::var_os(TRACE_TO) {
        std::fs::write(path, traced(7)).unwrap();
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trace");
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", "--include-ignored", "sim::another_process_gives_the_same_run"]);
    test.env(TRACE_TO, &path);
    let output = test.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    assert_same(&traced(7), &std::fs::read_to_string(path).unwrap());
}

/// Runs a client with a deliberate bug: it returns cached values as if it had read them. Whether the checker
/// notices this depends on the other writes and their timing. Returns the window that the checker reports.
async fn planted(seed: u64) -> Option<String> {
    let cluster = TestCluster::builder().mode(Mode::Sim).groups(1).seed(seed).start().await.unwrap();
    let writer = cluster.recorded().await.unwrap();
    let reader = cluster.recorder().new_client();
    let plain = cluster.client().await.unwrap();
    let writing = async {
        for n in 0..12 {
            writer.put(b"k", format!("{n}").as_bytes()).await.unwrap();
        }
    };
    let reading = async {
        let mut rng = cluster.rng("cache");
        let mut known = None;
        for _ in 0..12 {
            let read = async {
                if known.is_none() || rng.chance(700) {
                    let found = plain.get(b"k").await.unwrap();
                    known = Some(found.map(|found| (found.value, found.version)));
                }
                known.clone().unwrap()
            };
            let get = history::alone(client::TxnOp::Get { key: b"k".to_vec() });
            let outcome = |found: &Option<(Vec<u8>, u64)>| {
                let results = vec![client::TxnResult::Value(found.clone())];
                history::Outcome::Replied(client::TxnReply { held: true, results })
            };
            cluster.recorder().record(reader, get, read, outcome).await;
        }
    };
    tokio::join!(writing, reading);
    match cluster.check().all().await {
        Ok(_) => None,
        Err(CheckError::NotLinearizable { window, .. }) => Some(window.to_string()),
        Err(error) => panic!("{error}"),
    }
}

#[test]
#[ignore = "slow: simulates 24 clusters"]
fn a_bug_that_some_seeds_find_is_found_again_by_them() {
    let run = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(planted(seed))
    };
    let found: Vec<Option<String>> = (0..12).map(run).collect();
    let hits = found.iter().flatten().count();
    assert!(0 < hits, "{hits} of 12 seeds find it");
    assert!(hits < 12, "{hits} of 12 seeds find it");
    for (seed, before) in (0..).zip(&found) {
        assert_eq!(run(seed), *before, "seed {seed}");
    }
}

/// Asks the leader of group 1 to hand over to another node, as a node does that balances leaders.
async fn transfer_leader(cluster: &TestCluster, to: u32) {
    let leader = cluster.wait().leader(1).await.unwrap();
    let address = &cluster.endpoints()[leader as usize - 1];
    let mut admin = client::admin(address, Duration::from_secs(5), cluster.access()).await.unwrap();
    admin.transfer_leader(wire::v1::TransferLeaderRequest { group: 1, to }).await.unwrap();
}

#[tokio::test]
async fn p8_a_leader_that_changes_during_the_check_is_no_violation() {
    let cluster = small().await;
    let transfers = async {
        // In both directions, so that the check can miss the leader, and can see two.
        for to in [1, 3, 2, 1, 2, 3].into_iter().cycle().take(18) {
            transfer_leader(&cluster, to).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let mut checks = 0;
    let check_forever = async {
        loop {
            assert_eq!(cluster.check().owners().await.unwrap(), 16);
            checks += 1;
        }
    };
    tokio::select! {
        biased;
        () = transfers => {}
        () = check_forever => {}
    }
    let view = cluster.view().await;
    let elections = view.groups()[&1].iter().map(|(_, replica)| replica.promised_round).max().unwrap();
    assert!(elections >= 10, "{elections} elections, {checks} checks");
    assert!(checks >= 10, "{elections} elections, {checks} checks");
}
