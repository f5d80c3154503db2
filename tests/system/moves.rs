//! Moves shards between groups of real processes while clients write, nodes die and messages get lost.
//!
//! `MOVES_SECONDS`, `MOVES_KILLS`, `MOVES_LOSSY_SECONDS`, `MOVES_PAUSES` and `MOVES_CIRCLES` set the length
//! of the tests. The defaults are short.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use client::{Client, Consistency, ErrorKind, Outcome};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value as Json;
use testcluster::TestCluster;
use tests::work::{Load, Running, Seen, connect, env_or};
use tests::{kvctl, on_processes};
use tokio::time::sleep;

const SHARDS: u32 = 16;
const SETTLED: Duration = Duration::from_secs(10);

/// Three groups with records that nobody changes, so that moves take a while.
struct Filled {
    cluster: TestCluster,
    lines: String,
}

impl Filled {
    async fn start(records: u64) -> Filled {
        let cluster = on_processes().groups(3).start().await.unwrap();
        let file = cluster.dir().join("bulk.jsonl");
        let line = |n| format!("{{\"key\":\"bulk-{n:06}\",\"value\":\"{:0>100}\"}}\n", n * 7);
        let lines: String = (0..records).map(line).collect();
        std::fs::write(&file, &lines).unwrap();
        kvctl(&cluster.endpoints(), &["import", &file.display().to_string()]);
        Filled { cluster, lines }
    }

    fn assert_whole(&self) {
        let exported = kvctl(&self.cluster.endpoints(), &["export", "bulk-"]);
        assert!(exported == self.lines, "P8: {} of {} bytes are there", exported.len(), self.lines.len());
    }

    async fn settle(&self) -> Duration {
        let began = Instant::now();
        self.cluster.wait().timeout(SETTLED).settled().await.unwrap();
        began.elapsed()
    }
}

/// Requests random changes of groups and shards while clients work.
struct Mover {
    on: Filled,
    client: Client,
    running: Running,
    random: SmallRng,
    changes: u64,
    /// Requests that were refused, because they didn't fit the current configuration.
    refused: Vec<String>,
}

impl Mover {
    async fn start(records: u64, load: Load, seed: u64) -> Mover {
        let on = Filled::start(records).await;
        let (client, running) = (on.cluster.client().await.unwrap(), load.start(on.cluster.endpoints()));
        let random = SmallRng::seed_from_u64(env_or("MOVES_SEED", seed));
        Mover { on, client, running, random, changes: 0, refused: Vec::new() }
    }

    /// Requests a change, and doesn't wait until the shards have moved.
    async fn step(&mut self) {
        let (master, random) = (self.client.shardmaster(), &mut self.random);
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

    /// Checks that the history is right, and that no record is lost.
    async fn finish(self, changes_min: u64) -> Seen {
        let settled = self.on.settle().await;
        let seen = self.running.finish();
        println!("{} changes, settled after {settled:?}; {}", self.changes, seen.summary());
        assert!(self.changes >= changes_min, "too few changes: {:?}", self.refused);
        seen.assert_right();
        self.on.assert_whole();
        seen
    }
}

#[tokio::test]
async fn appends_go_on_exactly_once_while_shards_move() {
    let load = Load { clients: 24, keys: 64, pause: Duration::from_millis(10), lost_percent: 0 };
    let mut mover = Mover::start(5_000, load, 1).await;
    let end = Instant::now() + Duration::from_secs(env_or("MOVES_SECONDS", 8));
    while Instant::now() < end {
        mover.step().await;
        mover.pause(300).await;
    }
    mover.finish(8).await;
}

#[tokio::test]
#[ignore = "slow: kills six leaders"]
async fn kills_in_every_phase_of_moves_lose_nothing() {
    let load = Load { clients: 16, keys: 64, pause: Duration::from_millis(10), lost_percent: 0 };
    let mut mover = Mover::start(10_000, load, 2).await;
    for turn in 0..env_or("MOVES_KILLS", 6) as usize {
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
    mover.finish(6).await;
}

#[tokio::test]
#[ignore = "slow: loses messages under load"]
async fn linearizable_while_the_config_changes_and_messages_are_lost() {
    let load = Load { clients: 10, keys: 32, pause: Duration::from_millis(4), lost_percent: 10 };
    let mut mover = Mover::start(100, load, 3).await;
    let lossy = mover.on.cluster.lossy(10).await.unwrap();
    let seconds = env_or("MOVES_LOSSY_SECONDS", 10);
    for _ in 0..seconds * 2 {
        let next = Instant::now() + Duration::from_millis(500);
        mover.step().await;
        tokio::time::sleep_until(next.into()).await;
    }
    lossy.heal().await.unwrap();
    let seen = mover.finish(seconds).await;
    assert!(seen.unknown > 0, "a fault that never fired proves nothing");
    assert!(seen.longest < Duration::from_secs(4), "an operation took {:?}", seen.longest);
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
    let client = connect(cluster.endpoints()).await;
    client.put(KEY, b"0").await.unwrap();
    let mut answers = BTreeMap::new();
    for round in 1..=env_or("MOVES_PAUSES", 3) {
        let place = client.routing().await.locate(KEY).unwrap();
        let (shard, source) = (u32::from(place.shard.0), place.group.0);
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
            let through = connect(vec![address]).await;
            through.get(KEY, Consistency::Lease).await.unwrap().map(|found| number(&found.value))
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
        cluster.wait().timeout(SETTLED).settled().await.unwrap();
    }
    println!("answers of nodes that had been paused: {answers:?}");
    assert!(
        answers.keys().flatten().all(|words| !words.contains("deadline")),
        "a read without answer proves nothing: {answers:?}"
    );
}

/// Returns the 99th percentile of the latency on these keys, measured for 2 s.
async fn p99(client: &Client, keys: &[String]) -> Duration {
    let mut times = Vec::new();
    let end = Instant::now() + Duration::from_secs(2);
    while Instant::now() < end {
        let (began, key) = (Instant::now(), keys[times.len() % keys.len()].as_bytes());
        match times.len() % 2 {
            0 => drop(client.put(key, b"value").await.unwrap()),
            _ => drop(client.get(key, Consistency::Linearizable).await.unwrap()),
        }
        times.push(began.elapsed());
        sleep(Duration::from_millis(2)).await;
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[tokio::test]
#[ignore = "slow: fills a cluster and stops a group"]
async fn a_group_without_majority_harms_no_other() {
    let on = Filled::start(2_000).await;
    let (cluster, client) = (&on.cluster, connect(on.cluster.endpoints()).await);
    let master = client.shardmaster();
    master.join(4, &[3], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let desired = master.query(0).await.unwrap().desired;
    let owned = |group: u32| -> Vec<u32> {
        (0..).zip(&desired).filter(|(_, owner)| **owner == group).map(|(shard, _)| shard).collect()
    };
    let (lost, others) = (owned(4), owned(1));
    let is_theirs = |key: &String| lost.contains(&u32::from(kvstore::key::shard_of(key.as_bytes(), 16).0));
    let (theirs, ours): (Vec<_>, Vec<_>) = (0..200).map(|n| format!("name-{n}")).partition(is_theirs);
    client.put(theirs[0].as_bytes(), b"kept").await.unwrap();
    let before = p99(&client, &ours).await;

    let down = cluster.crash(3).await.unwrap();
    // The groups that node 3 led elect new leaders.
    sleep(Duration::from_secs(2)).await;
    let asked = Instant::now();
    let status: Json = serde_json::from_str(&kvctl(&cluster.endpoints(), &["-o", "json", "status"])).unwrap();
    assert!(asked.elapsed() < Duration::from_secs(2), "status took {:?}", asked.elapsed());
    let problems = status["problems"].to_string();
    assert!(problems.contains("group 4 has no leader"), "{problems}");
    // Moves from and to group 4 must wait and give a reason. Other moves don't wait for them.
    cluster.move_shards(&lost[..2], 2).await.unwrap();
    cluster.move_shards(&others[..1], 4).await.unwrap();
    cluster.move_shards(&others[1..2], 3).await.unwrap();
    let moved = |view: &testcluster::View| match &view.moves {
        Ok(moves) if moves.iter().all(|it| it.shard != others[1]) => Ok(moves.clone()),
        other => Err(format!("{other:?}")),
    };
    let waiting =
        cluster.wait().timeout(SETTLED).until("the move between whole groups", moved).await.unwrap();
    for shard in [lost[0], lost[1], others[0]] {
        let found = waiting.iter().find(|moving| moving.shard == shard);
        let found = found.unwrap_or_else(|| panic!("shard {shard} doesn't wait: {waiting:#?}"));
        println!("shard {shard}: {}, {}", found.state, found.reason);
        assert_ne!(found.reason, "", "shard {shard} waits without a reason: {found:?}");
    }
    // The shard that is to move to group 4 is still served by its old group.
    let during = p99(&client, &ours).await;
    println!("p99 of the other groups: {before:?} before, {during:?} while group 4 is gone");
    assert!(during < 10 * before + Duration::from_millis(50), "p99 grew from {before:?} to {during:?}");

    down.heal().await.unwrap();
    println!("settled {:?} after the restart", on.settle().await);
    let found = client.get(theirs[0].as_bytes(), Consistency::Linearizable).await.unwrap();
    assert_eq!(found.unwrap().value, b"kept");
    on.assert_whole();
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
    let on = Filled::start(3_000).await;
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
    sleep(Duration::from_secs(1)).await;
    let after = taken(&on.cluster).await;
    println!("{circles} circles: memory {} -> {}, disk {} -> {} bytes", before.0, after.0, before.1, after.1);
    on.assert_whole();
    for (what, before, after) in [("memory", before.0, after.0), ("disk", before.1, after.1)] {
        assert!(after < before + before / 5 + SLACK, "{what} grew from {before} to {after} bytes");
    }
}
