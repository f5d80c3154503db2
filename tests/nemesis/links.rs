//! Tests links between nodes that are cut in one or both directions, in different shapes, and links that are
//! slow, lose packets or reset connections. All connections between nodes go through a proxy: consensus,
//! snapshots, shard moves, and two-phase commit.
//!
//! `LINKS_SECONDS` sets how long the partitions change, every 2 to 10 s. By default each kind runs once.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tests::nodes::{Nodes, Plan};
use tests::proxy::Link;
use tests::work::env_or;

use crate::trial::Trial;

const NODES: u32 = 5;
const QUORUM: usize = 3;

fn cluster(settings: &[&str]) -> Nodes {
    // With a single group, a pause of its writes is a pause of all writes.
    let mut plan = Plan::new(NODES).proxied();
    plan.groups = 1;
    Nodes::start(settings.iter().fold(plan, |plan, setting| plan.with(setting)))
}

/// Returns the sides of a partition. A side with fewer nodes than a quorum must not acknowledge anything.
fn sides(kind: &str, leader: u32, random: &mut SmallRng) -> Vec<Vec<u32>> {
    let mut nodes: Vec<u32> = (1..=NODES).collect();
    nodes.shuffle(random);
    let split = |nodes: &[u32], ends: &[usize]| -> Vec<Vec<u32>> {
        let mut begin = 0;
        ends.iter().map(|end| nodes[std::mem::replace(&mut begin, *end)..*end].to_vec()).collect()
    };
    match kind {
        "one" => split(&nodes, &[1, 5]),
        "leader" => {
            nodes.retain(|node| *node != leader);
            vec![vec![leader], nodes]
        }
        "majority" => split(&nodes, &[2, 5]),
        "thirds" => split(&nodes, &[2, 4, 5]),
        _ => split(&nodes, &[random.random_range(1..5), 5]),
    }
}

/// Sends puts to a node until `stop` is set, and returns how many it acknowledged.
async fn probe(address: String, stop: tokio::sync::watch::Receiver<bool>) -> u64 {
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut node = wire::v1::kv_client::KvClient::new(channel.connect().await.unwrap());
    let mut acknowledged = 0;
    while !*stop.borrow() {
        let put = wire::v1::PutRequest {
            key: "probe".into(),
            value: address.clone().into(),
            ..wire::v1::PutRequest::default()
        };
        let answer = tokio::time::timeout(Duration::from_millis(500), node.put(put)).await;
        acknowledged += u64::from(matches!(answer, Ok(Ok(_))));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    acknowledged
}

#[test]
#[ignore = "slow: partitions five nodes five times"]
fn partitions_that_flip_lose_nothing_and_no_minority_acknowledges() {
    let nodes = cluster(&[]);
    let runtime = crate::runtime();
    let mut random = SmallRng::seed_from_u64(env_or("LINKS_SEED", 1));
    let mut trial = Trial::start(&nodes);
    let seconds = env_or("LINKS_SECONDS", 0);
    let (began, mut turn, mut probes) = (Instant::now(), 0, 0);
    const KINDS: [&str; 5] = ["one", "leader", "majority", "thirds", "random"];
    while turn < KINDS.len() || began.elapsed().as_secs() < seconds {
        let sides = sides(KINDS[turn % 5], nodes.await_leader(1), &mut random);
        println!("{:>6.1} s: {sides:?}", began.elapsed().as_secs_f64());
        nodes.links().partition(&nodes.ids(), &sides);
        // In addition to the partition, nodes drop some of the messages that arrive.
        nodes.lose(20);
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let minorities = sides.iter().filter(|side| side.len() < QUORUM).flatten();
        let probing: Vec<_> =
            minorities.map(|node| runtime.spawn(probe(nodes.endpoint(*node), stopped.clone()))).collect();
        probes += probing.len();
        let longest = if seconds > 0 { 10_000 } else { 2_100 };
        std::thread::sleep(Duration::from_millis(random.random_range(2_000..longest)));
        stop.send_replace(true);
        for probing in probing {
            let acknowledged = runtime.block_on(probing).unwrap();
            assert_eq!(acknowledged, 0, "a side without a quorum acknowledged writes: {sides:?}");
        }
        nodes.lose(0);
        trial.heal(|| {
            nodes.links().heal();
            if turn % 2 == 0 {
                nodes.links().reset();
            }
        });
        turn += 1;
    }
    println!("{turn} partitions, {probes} nodes probed");
    assert!(probes > 0, "a probe that never was proves nothing");
    trial.judge(&nodes, 5, 2);
}

#[test]
#[ignore = "slow: partitions five nodes five times"]
fn writes_resume_wherever_a_node_reaches_a_quorum() {
    let nodes = cluster(&[]);
    let mut trial = Trial::start(&nodes);
    let pairs = |pairs: &[(u32, u32)]| pairs.iter().map(|(a, b)| vec![*a, *b]).collect::<Vec<_>>();
    let shapes = [
        ("bridge", vec![vec![1, 2, 3], vec![3, 4, 5]]),
        ("ring of majorities", pairs(&[(1, 2), (2, 3), (3, 4), (4, 5), (5, 1)])),
        ("star", pairs(&[(4, 1), (4, 2), (4, 3), (4, 5)])),
        ("chain", pairs(&[(1, 2), (2, 3), (3, 4), (4, 5)])),
        ("one good node", pairs(&[(1, 2), (1, 3)])),
    ];
    for (shape, sides) in shapes {
        trial.under(shape, 40, || nodes.links().partition(&nodes.ids(), &sides));
        trial.heal(|| nodes.links().heal());
    }
    trial.judge(&nodes, 5, 5);
}

#[test]
#[ignore = "slow: cuts links four times"]
fn writes_resume_when_one_direction_is_cut() {
    let nodes = cluster(&[]);
    let mut trial = Trial::start(&nodes);
    for what in ["all that the leader says", "all that the leader hears", "leader to one", "one to leader"] {
        let leader = nodes.await_leader(1);
        let others: Vec<u32> = nodes.ids().into_iter().filter(|id| *id != leader).collect();
        trial.under(what, 60, || match what {
            "all that the leader says" => others.iter().for_each(|id| nodes.links().cut(leader, *id)),
            "all that the leader hears" => others.iter().for_each(|id| nodes.links().cut(*id, leader)),
            "leader to one" => nodes.links().cut(leader, others[0]),
            _ => nodes.links().cut(others[0], leader),
        });
        trial.heal(|| nodes.links().heal());
    }
    trial.judge(&nodes, 5, 5);
}

#[test]
#[ignore = "slow: delays all links"]
fn slow_lossy_and_broken_links_lose_nothing() {
    // The timeouts must suit such links: a single lost packet takes 200 ms.
    let patient = ["check_quorum=1s", "lease=1s", "election_min=1s", "election_max=1500ms"];
    let nodes = cluster(&patient.map(|timing| format!("--timing.{timing}")).each_ref().map(String::as_str));
    let mut trial = Trial::start(&nodes);
    let ms = Duration::from_millis;
    let bad = Link { cut: false, delay: ms(2), jitter: ms(20), loss_percent: 1 };
    let worse = Link { cut: false, delay: ms(10), jitter: ms(60), loss_percent: 2 };
    let began = nodes.links().pieces();
    for link in [bad, worse] {
        nodes.links().set_all(&nodes.ids(), link);
        for _ in 0..3 {
            std::thread::sleep(ms(400));
            nodes.links().reset();
        }
        trial.await_writes(10, "writes over bad links");
    }
    let through = nodes.links().pieces() - began;
    trial.heal(|| nodes.links().heal());
    println!("{through} pieces over bad links");
    assert!(through > 100, "a fault where nothing goes proves nothing");
    trial.judge(&nodes, 5, 2);
}
