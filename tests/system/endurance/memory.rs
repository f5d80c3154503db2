//! A store with 4 MB of data and a `limits.state` of 32 MiB takes overwrites while it is watched, backed up and
//! resharded.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use client::Client;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{connect, env_or, runtime};

use super::{Process, await_moves, kvctl};

const LIMIT: u64 = 32 << 20;
const DATA_BYTES: usize = 4_000_000;

/// Overwrites random keys until `is_over`. Returns the number of writes.
async fn overwrite(client: Client, value_bytes: usize, is_over: Arc<AtomicBool>) -> usize {
    let value = vec![b'v'; value_bytes];
    let mut writes = 0;
    while !is_over.load(Ordering::Relaxed) {
        let key = format!("data/{}", rand::random_range(0..DATA_BYTES / value_bytes));
        client.put(key.as_bytes(), &value).await.unwrap();
        writes += 1;
    }
    writes
}

/// The size of the states on the node that holds most, in bytes.
fn state_bytes(nodes: &Nodes) -> u64 {
    let statuses = nodes.ids().into_iter().filter_map(|id| nodes.status(id));
    statuses.map(|status| status.replicas.iter().map(|replica| replica.state_bytes).sum()).max().unwrap_or(0)
}

fn run(nodes: &Nodes, arguments: &[&str]) {
    let output = kvctl(nodes).args(["--timeout", "30s"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn overwrites_go_on(value_bytes: usize, writers: usize) {
    let mut nodes = Nodes::plan(Plan::new(3));
    for (id, mib) in [(1, 32), (2, 32), (3, 256)] {
        nodes.node_mut(id).within = vec!["env".to_string(), format!("KVSERVER_LIMITS__STATE={mib}MiB")];
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let mut watcher = Process(kvctl(&nodes).args(["watch", "data/1"]).stdout(Stdio::null()).spawn().unwrap());
    let is_over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..writers)
        .map(|_| runtime.spawn(overwrite(client.clone(), value_bytes, is_over.clone())))
        .collect();

    let end = Instant::now() + Duration::from_secs(env_or("MEMORY_SECONDS", 600));
    let mut rounds = 0;
    let mut peak = 0;
    while Instant::now() < end && !writers.iter().any(|writer| writer.is_finished()) {
        run(
            &nodes,
            if rounds % 2 == 0 { &["group", "join", "3", "1", "2", "3"] } else { &["group", "leave", "3"] },
        );
        let file = nodes.dir().join("backup");
        run(&nodes, &["backup", "create", file.to_str().unwrap()]);
        std::fs::remove_file(file).unwrap();
        await_moves(&runtime, &client);
        for _ in 0..50 {
            peak = peak.max(state_bytes(&nodes));
            sleep(Duration::from_millis(100));
        }
        rounds += 1;
    }
    is_over.store(true, Ordering::Relaxed);
    let writes: usize = writers.into_iter().map(|writer| runtime.block_on(writer).unwrap()).sum();
    println!(
        "{writes} writes of {value_bytes} B, {rounds} backups and reshardings, at most {} MiB",
        peak >> 20
    );
    assert_eq!(watcher.0.try_wait().unwrap(), None, "the watch has ended");
    until("histories within the limit", TIMEOUT, || (state_bytes(&nodes) < LIMIT).then_some(()));
    nodes.await_agreement(&nodes.ids());
}

#[test]
#[ignore = "endurance: takes ten minutes"]
fn large_values_are_overwritten_within_a_small_limit() {
    overwrites_go_on(1_000_000, 4);
}

#[test]
#[ignore = "endurance: takes ten minutes"]
fn small_values_are_overwritten_within_a_small_limit() {
    overwrites_go_on(100, 64);
}
