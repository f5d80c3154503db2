//! Moves shards between groups while clients write, nodes die and messages get lost. Scenarios with time limits run on
//! processes and simulated, see [`tests::cluster`].
//!
//! `MOVES_CHANGES`, `MOVES_KILLS`, `MOVES_PAUSES` and `MOVES_CIRCLES` set the length of the tests. The defaults are
//! short.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use client::{Client, Consistency, ErrorKind, Outcome};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value as Json;
use testcluster::{Builder, Mode, TestCluster, View};
use tests::cluster::{assert_virtual_time, connect, on_processes, simulated};
use tests::kvctl;
use tests::nodes::TIMEOUT;
use tests::work::{Load, Running, Seen, env_or};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const SHARDS: u32 = 16;
/// After the last fault, all moves must end within this time.
const SETTLED: Duration = Duration::from_secs(10);

/// Three groups with records that nobody changes, so that moves take a while.
struct Filled {
    cluster: TestCluster,
    client: Client,
    records: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Filled {
    async fn start(builder: Builder, records: u64) -> Filled {
        let cluster = builder.groups(3).start().await.unwrap();
        let client = connect(&cluster, TIMEOUT).await;
        let record = |n| (format!("bulk-{n:06}").into_bytes(), format!("{:0>100}", n * 7).into_bytes());
        let records: Vec<_> = (0..records).map(record).collect();
        let put = |(key, value): (Vec<u8>, Vec<u8>)| {
            let client = client.clone();
            async move { client.put(&key, &value).await.unwrap() }
        };
        records.iter().cloned().map(put).collect::<JoinSet<_>>().join_all().await;
        Filled { cluster, client, records }
    }

    async fn assert_whole(&self) {
        let mut scan = self.client.scan(b"bulk-");
        let mut found = Vec::new();
        while let Some(page) = scan.next_page().await.unwrap() {
            found.extend(page.into_iter().map(|pair| (pair.key, pair.value)));
        }
        assert!(found == self.records, "P8: {} of {} records are there", found.len(), self.records.len());
    }

    async fn settle(&self) {
        let began = Instant::now();
        self.cluster.wait().settled().await.unwrap();
        assert_virtual_time(&self.cluster, "until all moves ended", began.elapsed(), SETTLED);
    }
}

/// Requests random changes of groups and shards while clients work.
struct Mover {
    on: Filled,
    running: Running,
    random: SmallRng,
    changes: u64,
    /// Requests that were refused, because they didn't fit the current configuration.
    refused: Vec<String>,
}

impl Mover {
    async fn start(builder: Builder, records: u64, load: Load, seed: u64) -> Mover {
        let on = Filled::start(builder, records).await;
        let running = load.start_in(&on.cluster).await;
        let random = SmallRng::seed_from_u64(env_or("MOVES_SEED", seed));
        Mover { on, running, random, changes: 0, refused: Vec::new() }
    }

    /// Requests a change, and doesn't wait until the shards have moved.
    async fn step(&mut self) {
        let master = self.on.client.shardmaster();
        let random = &mut self.random;
        let groups = master.query(0).await.unwrap().groups;
        let all: BTreeSet<u32> = groups.iter().map(|group| group.id).collect();
        let staying: Vec<_> = groups.iter().filter(|group| group.state != "leaving").collect();
        let new = (1..=6).find(|id| !all.contains(id)).unwrap_or(7);
        let any = staying[random.random_range(0..staying.len())].id;
        let shards: Vec<u32> =
            (0..=random.random_range(0..3)).map(|_| random.random_range(0..SHARDS)).collect();
        let change = match random.random_range(0..4) {
            0 if staying.len() < 5 && all.len() < 6 => master.join(new, &[1, 2, 3], false).await,
            1 if staying.len() > 2 => master.leave(any, false).await,
            _ => master.move_shards(&shards, any, false).await,
        };
        match change {
            Ok(_) => self.changes += 1,
            // With an unknown outcome, the request was sent to a node that died.
            Err(error) if error.kind == ErrorKind::Precondition || error.outcome == Outcome::Unknown => {
                self.refused.push(error.to_string());
            }
            Err(error) => panic!("{error}"),
        }
    }

    async fn pause(&mut self, below_ms: u64) {
        sleep(Duration::from_millis(self.random.random_range(0..below_ms))).await;
    }

    /// Requests changes until this number of them was accepted. Clients finish these writes after each request.
    async fn change(&mut self, changes: u64, writes: usize) {
        while self.changes < changes {
            assert!(self.refused.len() as u64 <= 10 * changes, "too few changes: {:?}", self.refused);
            self.step().await;
            self.running.await_writes(writes).await;
            self.pause(300).await;
        }
    }

    /// Checks that the history is right, and that no record is lost.
    async fn finish(self) -> (Filled, Seen) {
        self.on.settle().await;
        let seen = self.running.finish(&self.on.cluster).await;
        println!("{} changes; {}", self.changes, seen.summary());
        seen.assert_right();
        self.on.assert_whole().await;
        (self.on, seen)
    }
}

#[tokio::test]
async fn a_few_moves_under_load_lose_nothing() {
    let load = Load { clients: 4, keys: 16, pause: Duration::from_millis(10), lost_percent: 0 };
    let mut mover = Mover::start(on_processes(), 500, load, 1).await;
    mover.change(3, 20).await;
    mover.finish().await;
}

#[tokio::test]
#[ignore = "slow: makes twelve changes under load"]
async fn appends_go_on_exactly_once_while_shards_move() {
    let load = Load { clients: 24, keys: 64, pause: Duration::from_millis(10), lost_percent: 0 };
    let mut mover = Mover::start(on_processes(), 5_000, load, 1).await;
    mover.change(env_or("MOVES_CHANGES", 12), 50).await;
    mover.finish().await;
}

/// Kills the leader of each group in turn, shortly after a change.
async fn kill_during_moves(mut mover: Mover, kills: u64) {
    for turn in 0..kills as usize {
        let leaders = mover.on.cluster.wait().leaders().await.unwrap();
        let (group, leader) = leaders.iter().cycle().nth(turn + 1).unwrap();
        mover.step().await;
        // A move takes about this long.
        mover.pause(300).await;
        println!("kill {turn}: node {leader}, which leads group {group}");
        let down = mover.on.cluster.crash(*leader).await.unwrap();
        mover.step().await;
        mover.pause(600).await;
        down.heal().await.unwrap();
    }
    assert!(mover.changes >= kills, "too few changes: {:?}", mover.refused);
    mover.finish().await;
}

#[tokio::test]
#[ignore = "slow: kills six leaders"]
async fn kills_in_every_phase_of_moves_lose_nothing() {
    let load = Load { clients: 16, keys: 64, pause: Duration::from_millis(10), lost_percent: 0 };
    kill_during_moves(Mover::start(on_processes(), 10_000, load, 2).await, env_or("MOVES_KILLS", 6)).await;
}

#[tokio::test]
#[ignore = "slow: kills four leaders"]
async fn moves_end_soon_after_kills() {
    let load = Load { clients: 4, keys: 16, pause: Duration::from_millis(50), lost_percent: 0 };
    kill_during_moves(Mover::start(simulated(), 200, load, 2).await, 4).await;
}

/// Nodes lose a tenth of their messages, and clients abandon a tenth of their operations.
async fn change_with_losses(builder: Builder, pause: Duration, changes: u64) {
    let load = Load { clients: 10, keys: 32, pause, lost_percent: 10 };
    let mut mover = Mover::start(builder, 100, load, 3).await;
    let lossy = mover.on.cluster.lossy(10).await.unwrap();
    mover.change(changes, 30).await;
    lossy.heal().await.unwrap();
    let (on, seen) = mover.finish().await;
    assert!(seen.unknown > 0, "a fault that never fired proves nothing");
    assert_virtual_time(&on.cluster, "the longest operation", seen.longest, Duration::from_secs(4));
}

#[tokio::test]
#[ignore = "slow: loses messages under load"]
async fn linearizable_while_the_config_changes_and_messages_are_lost() {
    change_with_losses(on_processes(), Duration::from_millis(4), env_or("MOVES_CHANGES", 12)).await;
}

#[tokio::test]
#[ignore = "slow: loses messages under load"]
async fn no_operation_takes_long_while_the_config_changes_and_messages_are_lost() {
    change_with_losses(simulated(), Duration::from_millis(100), 6).await;
}

/// Asks a node for a key. Returns the value, or the reason of the refusal.
async fn ask_node(
    address: String,
    key: &'static [u8],
    consistency: wire::v1::Consistency,
) -> Result<u64, String> {
    let node = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let channel = node.connect().await.unwrap();
    let mut node = wire::v1::kv_client::KvClient::new(channel);
    let request = wire::v1::GetRequest { key: key.to_vec().into(), consistency: consistency.into() };
    match node.get(request).await {
        Ok(answer) => Ok(number(&answer.into_inner().value)),
        Err(status) => Err(format!("{}: {}", status.code(), status.message())),
    }
}

fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "slow: pauses three leaders"]
async fn a_paused_old_owner_serves_nothing_when_it_comes_back() {
    const KEY: &[u8] = b"moved";
    let cluster = on_processes().groups(3).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    client.put(KEY, b"0").await.unwrap();
    let mut answers = BTreeMap::new();
    for round in 1..=env_or("MOVES_PAUSES", 3) {
        let place = client.routing().await.locate(KEY).unwrap();
        let shard = u32::from(place.shard.0);
        let source = place.group.0;
        let old = cluster.wait().leader(source).await.unwrap();
        let address = cluster.endpoints()[old as usize - 1].clone();
        // After this read the node has a lease, and connections for the later reads.
        let before = ask_node(address.clone(), KEY, wire::v1::Consistency::Lease).await;
        assert_eq!(before, Ok(round - 1), "the leader serves its shard");
        let paused = cluster.pause(old).await.unwrap();
        cluster.move_shards(&[shard], source % 3 + 1).await.unwrap();
        cluster.wait().settled().await.unwrap();
        client.put(KEY, round.to_string().as_bytes()).await.unwrap();
        // Some reads wait in the node's socket when it resumes, others come later. All of them begin after
        // the write was acknowledged.
        let read = |n: u64| {
            let consistency = match n % 2 {
                0 => wire::v1::Consistency::Lease,
                _ => wire::v1::Consistency::Linearizable,
            };
            let address = address.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(n / 2 * 20)).await;
                ask_node(address, KEY, consistency).await
            })
        };
        let reads: Vec<_> = (0..40).map(read).collect();
        let through = tokio::spawn(async move {
            let through = tests::work::connect(vec![address]).await;
            through
                .with_consistency(Consistency::Lease)
                .get(KEY)
                .await
                .unwrap()
                .map(|found| number(&found.value))
        });
        sleep(Duration::from_millis(100)).await;
        paused.heal().await.unwrap();
        for read in reads {
            let answer = read.await.unwrap();
            if let Ok(found) = answer {
                let what = format!("P8: node {old} served the old value of shard {shard} in round {round}");
                assert_eq!(found, round, "{what}");
            }
            *answers.entry(answer.err()).or_insert(0) += 1;
        }
        assert_eq!(through.await.unwrap(), Some(round), "P8: by way of node {old}");
        cluster.wait().settled().await.unwrap();
    }
    println!("answers of nodes that had been paused: {answers:?}");
    assert!(
        answers.keys().flatten().all(|message| !message.contains("deadline")),
        "a read without answer proves nothing: {answers:?}"
    );
}

/// Returns the 99th percentile of the latency of 200 operations on these keys.
async fn p99(client: &Client, keys: &[String]) -> Duration {
    let mut times = Vec::new();
    for (number, key) in keys.iter().cycle().take(200).enumerate() {
        let began = Instant::now();
        if number % 2 == 0 {
            client.put(key.as_bytes(), b"value").await.unwrap();
        } else {
            client.get(key.as_bytes()).await.unwrap();
        }
        times.push(began.elapsed());
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

/// Stops the only node of a group, and requests moves from it, to it, and between other groups.
async fn lose_a_group(builder: Builder, records: u64) {
    let on = Filled::start(builder, records).await;
    let cluster = &on.cluster;
    let client = &on.client;
    let master = client.shardmaster();
    master.join(4, &[3], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let desired = master.query(0).await.unwrap().desired;
    let owned = |group: u32| -> Vec<u32> {
        (0..).zip(&desired).filter(|(_, owner)| **owner == group).map(|(shard, _)| shard).collect()
    };
    let lost = owned(4);
    let others = owned(1);
    let is_theirs = |key: &String| lost.contains(&u32::from(kvstore::key::shard_of(key.as_bytes(), 16).0));
    let (theirs, ours): (Vec<_>, Vec<_>) = (0..200).map(|n| format!("name-{n}")).partition(is_theirs);
    client.put(theirs[0].as_bytes(), b"kept").await.unwrap();
    let before = p99(client, &ours).await;

    let down = cluster.crash(3).await.unwrap();
    // The groups that node 3 led elect new leaders.
    cluster.wait().leaders().await.unwrap();
    // `kvctl` can't reach simulated nodes.
    if cluster.mode() == Mode::Process {
        let status = kvctl(&cluster.endpoints(), &["-o", "json", "status"]);
        let problems = serde_json::from_str::<Json>(&status).unwrap()["problems"].to_string();
        assert!(problems.contains("group 4 has no leader"), "{problems}");
    }
    // Moves from and to group 4 must wait and give a reason. Other moves don't wait for them.
    let requested = Instant::now();
    cluster.move_shards(&lost[..2], 2).await.unwrap();
    cluster.move_shards(&others[..1], 4).await.unwrap();
    cluster.move_shards(&others[1..2], 3).await.unwrap();
    let blocked = BTreeSet::from([lost[0], lost[1], others[0]]);
    let only_blocked = |view: &View| {
        let moves = view.moves.as_ref()?;
        let shards: BTreeSet<u32> = moves.iter().map(|it| it.shard).collect();
        let have_reasons = moves.iter().all(|it| !it.reason.is_empty());
        if shards == blocked && have_reasons { Ok(()) } else { Err(format!("{moves:?}")) }
    };
    cluster.wait().until("state in which only the moves of group 4 wait", only_blocked).await.unwrap();
    assert_virtual_time(cluster, "the move between whole groups", requested.elapsed(), SETTLED);
    // The shard that is to move to group 4 is still served by its old group.
    let during = p99(client, &ours).await;
    assert_virtual_time(cluster, "p99 of the other groups", during, 10 * before + Duration::from_millis(50));

    down.heal().await.unwrap();
    on.settle().await;
    let found = client.get(theirs[0].as_bytes()).await.unwrap();
    assert_eq!(found.unwrap().value, b"kept");
    on.assert_whole().await;
}

#[tokio::test]
#[ignore = "slow: fills a cluster and stops a group"]
async fn a_group_without_majority_harms_no_other() {
    lose_a_group(on_processes(), 2_000).await;
}

#[tokio::test]
#[ignore = "slow: simulates four groups"]
async fn a_lost_group_slows_no_other() {
    lose_a_group(simulated(), 200).await;
}

/// Returns the memory and the disk space that all nodes use, in bytes.
async fn taken(cluster: &TestCluster) -> (u64, u64) {
    let view = cluster.view().await;
    let memory = view.nodes.values().map(|node| node.status.as_ref().unwrap().memory_bytes).sum();
    let directories = view.nodes.keys().map(|node| cluster.dir().join(format!("n{node}")));
    (memory, directories.map(|directory| disk(&directory)).sum())
}

fn disk(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    // Files may disappear at any time.
    let Ok(known) = path.symlink_metadata() else { return 0 };
    let inside = std::fs::read_dir(path).into_iter().flatten().flatten();
    known.blocks() * 512 + inside.map(|entry| disk(&entry.path())).sum::<u64>()
}

#[tokio::test]
#[ignore = "slow: moves all shards twelve times"]
async fn ownership_in_circles_leaves_nothing_behind() {
    const SLACK: u64 = 24 << 20;
    let on = Filled::start(on_processes(), 3_000).await;
    let (all, circles): (Vec<u32>, _) = ((0..SHARDS).collect(), env_or("MOVES_CIRCLES", 5));
    let mut before = (0, 0);
    for circle in 0..=circles {
        for to in [2, 1] {
            on.cluster.move_shards(&all, to).await.unwrap();
            on.cluster.wait().settled().await.unwrap();
        }
        // The memory that the first round allocates is used again later.
        if circle == 0 {
            before = taken(&on.cluster).await;
        }
    }
    on.assert_whole().await;
    // The nodes free old copies in the background.
    let is_small = |before: u64, after: u64| after < before + before / 5 + SLACK;
    let began = Instant::now();
    loop {
        let after = taken(&on.cluster).await;
        if is_small(before.0, after.0) && is_small(before.1, after.1) {
            return println!("{circles} circles: bytes of memory and disk {before:?} -> {after:?}");
        }
        assert!(began.elapsed() < TIMEOUT, "bytes of memory and disk grew from {before:?} to {after:?}");
        sleep(Duration::from_millis(100)).await;
    }
}
