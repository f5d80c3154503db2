//! Tests a replica that was down until its missing entries were removed from the other nodes' logs. It is
//! killed at different points while it receives a snapshot. Large values must not leave long logs behind.
//!
//! `LAGGARD_KILLS` sets how often it is killed while it catches up.

use std::time::Instant;

use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::env_or;

fn value(n: u32, bytes: usize) -> Vec<u8> {
    vec![n as u8; bytes]
}

#[test]
#[ignore = "slow: kills a node six times"]
fn a_laggard_that_dies_between_the_steps_of_a_snapshot_catches_up() {
    let small = ["--limits.segment=1MiB", "--limits.checkpoint_log=1MiB", "--limits.keep_max=1MiB"];
    let mut nodes = Nodes::start(small.iter().fold(Plan::new(3), |plan, setting| plan.with(setting)));
    let runtime = super::runtime();
    let client = runtime.block_on(super::connect(&nodes));
    let mut written = 0_u32;
    let mut write_past_the_log = || {
        for _ in 0..60 {
            let key = format!("lag-{}", written % 90);
            runtime.block_on(client.put(key.as_bytes(), &value(written, 50_000))).unwrap();
            written += 1;
        }
    };
    let kills = env_or("LAGGARD_KILLS", 6);
    let mut ends = [0, 0, 0];
    let took = {
        nodes.kill(&[3]);
        write_past_the_log();
        nodes.start_node(3);
        let began = Instant::now();
        nodes.await_agreement(&nodes.ids());
        began.elapsed()
    };
    for kill in 0..kills {
        if kill % 3 == 0 {
            nodes.kill(&[3]);
            write_past_the_log();
            // The others keep more entries for a moment after a catch-up.
            let is_short =
                |id| nodes.status(id).is_some_and(|it| it.replicas.iter().all(|it| it.log_bytes <= 1 << 20));
            until("short logs", TIMEOUT, || (is_short(1) && is_short(2)).then_some(()));
            nodes.start_node(3);
        }
        // Each kill comes a little later than the previous one.
        std::thread::sleep(took.mul_f64((kill % 12) as f64 / 10.0));
        nodes.kill(&[3]);
        nodes.start_node(3);
        let status = until("it answers", TIMEOUT, || nodes.status(3));
        assert!(status.condition == "ok" || status.condition.contains("snapshot"), "{}", status.condition);
        // The durable end of a replica must never be lower than before the restart.
        for replica in status.replicas {
            let end = &mut ends[replica.group as usize];
            assert!(replica.durable_end >= *end, "P0: {replica:?} after {end}");
            *end = replica.durable_end;
        }
    }
    nodes.await_agreement(&nodes.ids());
    let snapshots = nodes.node(3).log().matches("fetching a snapshot").count();
    println!("{kills} kills on the way back, which takes {took:?}; {snapshots} snapshots begun");
    assert!(snapshots > 1, "a snapshot that never was proves nothing");
    for n in 0..90 {
        let found = runtime.block_on(client.get(format!("lag-{n}").as_bytes()));
        let last = (0..written).rev().find(|m| m % 90 == n);
        let found = found.unwrap().map(|found| found.value);
        assert!(found == last.map(|last| value(last, 50_000)), "P6: lag-{n} is lost");
    }
}

#[test]
#[ignore = "slow: writes 20 MB"]
fn large_values_beside_a_replica_that_is_cut_off_leave_short_logs() {
    const MOST: u64 = 2_000_000;
    // Each group keeps up to 1 MiB of log (`limits.keep_min`) even if no replica lags.
    let mut plan = Plan::new(3).proxied();
    plan.groups = 1;
    let nodes = Nodes::start(plan);
    let runtime = super::runtime();
    let client = runtime.block_on(super::connect(&nodes));
    let away = super::a_follower(&nodes);
    let others: Vec<u32> = nodes.ids().into_iter().filter(|id| *id != away).collect();
    nodes.links().partition(&nodes.ids(), &[vec![away], others]);
    let key = |n: u32| format!("large-{n}");
    for n in 0..20 {
        runtime.block_on(client.put(key(n).as_bytes(), &value(n, 1_000_000))).unwrap();
    }
    let logs = |nodes: &Nodes| -> Option<Vec<u64>> {
        let of = |id: u32| Some(nodes.status(id)?.replicas.iter().map(|replica| replica.log_bytes).sum());
        nodes.ids().into_iter().map(of).collect()
    };
    let before = logs(&nodes).unwrap();
    let began = Instant::now();
    nodes.links().heal();
    nodes.links().reset();
    nodes.await_agreement(&nodes.ids());
    let caught_up = began.elapsed();
    let after = until("short logs", TIMEOUT, || logs(&nodes).filter(|all| all.iter().all(|log| *log < MOST)));
    println!(
        "live log of the nodes, in bytes: {before:?} while one is cut off, {after:?} {caught_up:?} after that"
    );
    assert!(before.iter().max() > Some(&MOST), "nobody lagged: {before:?}");
    for n in 0..20 {
        let found = runtime.block_on(client.get(key(n).as_bytes())).unwrap();
        assert!(found.is_some_and(|found| found.value == value(n, 1_000_000)), "P6: large-{n} is lost");
    }
}
