//! Measures how long clients wait while all nodes are replaced and leaders are killed. The result is only
//! meaningful with optimized programs on an idle machine.

use std::io::read_to_string;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rustix::process::Signal;
use serde_json::Value as Json;
use tests::kvctl;
use tests::nodes::{Nodes, TIMEOUT, until};
use tests::replacement::{GROUPS, LOAD, LONG, assert_full_strength, cluster, crash, random, start_kvctl};
use tests::work::env_or;

/// Waits until all voters have what their leaders have now, so that any node may fail.
fn await_caught_up(nodes: &Nodes) {
    for group in GROUPS {
        let leading = || nodes.replica(nodes.leader(group)?, group);
        let end = until("a leader", TIMEOUT, leading).applied_end;
        let has_it = |id: &u32| nodes.replica(*id, group).is_some_and(|replica| replica.applied_end >= end);
        until("voters that are up to date", LONG, || {
            sleep(Duration::from_millis(100));
            leading()?.voters.iter().all(has_it).then_some(())
        });
    }
}

/// Makes a change, and kills one leader after the other until it is complete. Returns the number of kills.
fn change_among_kills(nodes: &mut Nodes, line: &str, random: &mut SmallRng) -> u32 {
    let began = Instant::now();
    let mut kills = 0;
    assert!(start_kvctl(nodes, line).succeeds(), "{line}");
    let mut command = start_kvctl(nodes, &format!("{line} --wait --wait-timeout 10m"));
    while command.is_running() {
        // The pauses grow, because a copy begins again when its source is killed.
        sleep(Duration::from_millis(random.random_range(0..1000)) * (kills + 1));
        let leader = nodes.await_leader(GROUPS[random.random_range(0..GROUPS.len())]);
        crash(nodes, leader, random);
        await_caught_up(nodes);
        kills += 1;
    }
    assert!(command.succeeds(), "{line}");
    println!("{line}: {:.1?}, {kills} leaders killed", began.elapsed());
    kills
}

#[test]
#[ignore = "endurance: takes minutes, and needs optimized programs on an idle machine"]
fn clients_get_no_error_while_all_nodes_are_replaced() {
    let mut nodes = cluster();
    let mut random = random();
    let keys = env_or("SYNOD_KEYS", 1_000_000);
    let clients = env_or("SYNOD_CLIENTS", 64);
    let line =
        format!("-o json bench --workload mixed --keys {keys} --clients {clients} --seconds 7200 --keep");
    let mut bench = start_kvctl(&nodes, &line);
    until("all keys are written", LONG, || {
        sleep(Duration::from_millis(500));
        (nodes.replica(1, 1)?.keys + nodes.replica(1, 2)?.keys >= keys).then_some(())
    });
    let running = LOAD.start(nodes.all_endpoints());

    // No leader is killed in this step: a group of three that has lost a disk can't spare a second node.
    await_caught_up(&nodes);
    nodes.destroy(1);
    let new = nodes.add_registered_node();
    let began = Instant::now();
    assert!(start_kvctl(&nodes, &format!("node replace 1 --with {new} --wait")).succeeds());
    println!("a lost disk is replaced in {:.1?}", began.elapsed());
    assert_full_strength(&nodes);

    let mut kills = 0;
    let [a, b] = [nodes.add_registered_node(), nodes.add_registered_node()];
    for group in GROUPS {
        kills += change_among_kills(&mut nodes, &format!("member add --group {group} {a} {b}"), &mut random);
    }
    assert_full_strength(&nodes);
    for group in GROUPS {
        kills += change_among_kills(&mut nodes, &format!("member remove --group {group} 2 3"), &mut random);
    }
    for old in [2, 3] {
        assert!(start_kvctl(&nodes, &format!("node remove {old} --wait")).succeeds());
        nodes.destroy(old);
    }
    for old in nodes.ids() {
        assert_full_strength(&nodes);
        let new = nodes.add_registered_node();
        kills += change_among_kills(&mut nodes, &format!("node replace {old} --with {new}"), &mut random);
        nodes.destroy(old);
    }
    assert_full_strength(&nodes);

    let seen = running.finish();
    bench.signal(Signal::INT);
    let measured: Json =
        serde_json::from_str(&read_to_string(bench.0.stdout.take().unwrap()).unwrap()).unwrap();
    println!("{kills} leaders killed; bench: {measured}; other clients: {}", seen.summary());
    seen.assert_right();
    assert_eq!(measured["errors"], 0);
    nodes.await_agreement(&nodes.ids());
    assert_eq!(kvctl(&nodes.endpoints(), &["export"]).matches("\"bench/").count() as u64, keys);
    let longest = Duration::from_micros(measured["max_us"].as_u64().unwrap()).max(seen.longest);
    println!("the longest wait of a client: {longest:?}");
}
