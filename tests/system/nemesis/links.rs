//! Tests links between nodes that are cut in one or both directions, in different shapes, and links that are
//! slow, lose packets or reset connections. All connections between nodes go through a proxy: consensus,
//! snapshots, shard moves, and two-phase commit.
//!
//! `LINKS_ROUNDS` sets how often each kind of partition occurs, by default once.

use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::proxy::Link;
use tests::work::env_or;

use super::shapes::{NODES, OneWay, Partition, QUORUM, partial_partitions};
use super::trial::Trial;

/// Number of puts that each node without a quorum gets during a partition.
const PROBES: usize = 4;

fn cluster(settings: &[&str]) -> Nodes {
    // With a single group, a pause of its writes is a pause of all writes.
    let mut plan = Plan::new(NODES).proxied();
    plan.groups = 1;
    Nodes::start(settings.iter().fold(plan, |plan, setting| plan.with(setting)))
}

/// Sends puts to a node, and returns how many it acknowledged. Each put takes 500 ms unless it is acknowledged, so
/// that they reach the node before and after a lease has expired.
async fn probe(address: String) -> usize {
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut node = wire::v1::kv_client::KvClient::new(channel.connect().await.unwrap());
    let put = wire::v1::PutRequest { key: "probe".into(), value: address.into(), ..Default::default() };
    let mut acknowledged = 0;
    for _ in 0..PROBES {
        let end = tokio::time::Instant::now() + Duration::from_millis(500);
        match tokio::time::timeout_at(end, node.put(put.clone())).await {
            Ok(Ok(_)) => acknowledged += 1,
            Ok(Err(_)) | Err(_) => tokio::time::sleep_until(end).await,
        }
    }
    acknowledged
}

#[test]
#[ignore = "slow: partitions five nodes five times"]
fn partitions_that_flip_lose_nothing_and_no_minority_acknowledges() {
    let nodes = cluster(&[]);
    let runtime = super::runtime();
    let mut rng = SmallRng::seed_from_u64(env_or("LINKS_SEED", 1));
    let mut trial = Trial::start(&nodes);
    let count = Partition::ALL.len() * env_or("LINKS_ROUNDS", 1) as usize;
    for (turn, partition) in Partition::ALL.into_iter().cycle().take(count).enumerate() {
        let sides = partition.sides(nodes.await_leader(1), &mut rng);
        println!("{partition:?}: {sides:?}");
        nodes.links().partition(&nodes.ids(), &sides);
        // In addition to the partition, nodes drop some of the messages that arrive.
        nodes.lose(20);
        let minorities = sides.iter().filter(|side| side.len() < QUORUM).flatten();
        let probes: Vec<_> = minorities.map(|node| runtime.spawn(probe(nodes.endpoint(*node)))).collect();
        assert!(!probes.is_empty(), "a partition without a minority proves nothing");
        for probe in probes {
            let acknowledged = runtime.block_on(probe).unwrap();
            assert_eq!(acknowledged, 0, "a side without a quorum acknowledged writes: {sides:?}");
        }
        nodes.lose(0);
        trial.heal(|| {
            nodes.links().heal();
            if turn % 2 == 0 {
                nodes.links().reset();
            }
        });
    }
    trial.check(&nodes);
}

#[test]
#[ignore = "slow: partitions five nodes five times"]
fn writes_resume_wherever_a_node_reaches_a_quorum() {
    let nodes = cluster(&[]);
    let mut trial = Trial::start(&nodes);
    for (shape, sides) in partial_partitions() {
        trial.under(shape, 40, || nodes.links().partition(&nodes.ids(), &sides));
        trial.heal(|| nodes.links().heal());
    }
    trial.check(&nodes);
}

#[test]
#[ignore = "slow: cuts links four times"]
fn writes_resume_when_one_direction_is_cut() {
    let nodes = cluster(&[]);
    let mut trial = Trial::start(&nodes);
    for cut in OneWay::ALL {
        let links = cut.links(nodes.await_leader(1));
        trial.under(&format!("{cut:?}"), 60, || {
            for (from, to) in links {
                nodes.links().cut(from, to);
            }
        });
        trial.heal(|| nodes.links().heal());
    }
    trial.check(&nodes);
}

#[test]
#[ignore = "slow: delays all links"]
fn slow_lossy_and_broken_links_lose_nothing() {
    // The timeouts must suit such links: a single lost packet takes 200 ms.
    let timings = ["check_quorum=1s", "lease=1s", "election_min=1s", "election_max=1500ms"];
    let nodes = cluster(&timings.map(|timing| format!("--timing.{timing}")).each_ref().map(String::as_str));
    let mut trial = Trial::start(&nodes);
    let ms = Duration::from_millis;
    let bad = Link { cut: false, delay: ms(2), jitter: ms(20), loss_percent: 1 };
    let worse = Link { cut: false, delay: ms(10), jitter: ms(60), loss_percent: 2 };
    for link in [bad, worse] {
        nodes.links().set_all(link);
        for _ in 0..3 {
            let before = nodes.links().pieces();
            until("data on the bad links", TIMEOUT, || (nodes.links().pieces() > before + 200).then_some(()));
            nodes.links().reset();
        }
        trial.running.await_writes(10);
    }
    trial.heal(|| nodes.links().heal());
    trial.check(&nodes);
}
