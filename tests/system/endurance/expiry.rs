//! Keys expire all the time, while leaders change and shards move. None may go early, and all must go (P12).
//!
//! A key's life is measured from the start of its put to the arrival of its event at a watcher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{Client, Watch, WatchKind, WatchOptions, WatchedKeys};
use parking_lot::Mutex;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{connect, env_or, runtime};

use super::{SHARDS, await_moves, kill_leader, kvctl, move_shard};

const PREFIX: &str = "short/";

#[derive(Default)]
struct Lives {
    is_over: bool,
    /// The keys that haven't expired, each with the start of its put and its time to live.
    running: BTreeMap<Vec<u8>, (Instant, Duration)>,
    /// How long each of the others lived, and its time to live.
    ended: Vec<(Duration, Duration)>,
}

async fn write(client: Client, lives: Arc<Mutex<Lives>>) {
    for number in (0_u64..).take_while(|_| !lives.lock().is_over) {
        let key = format!("{PREFIX}{number}").into_bytes();
        let ttl = Duration::from_millis(rand::random_range(200..8_000));
        lives.lock().running.insert(key.clone(), (Instant::now(), ttl));
        client.put_for(&key, b"x", ttl).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn observe(mut watch: Watch, lives: Arc<Mutex<Lives>>) {
    loop {
        let event = watch.next().await.unwrap();
        if event.kind != WatchKind::Put {
            assert_eq!(event.kind, WatchKind::Expired);
            let mut lives = lives.lock();
            let (since, ttl) = lives.running.remove(&event.key).unwrap();
            lives.ended.push((since.elapsed(), ttl));
        }
    }
}

/// Gives a group another leader: by a kill, a pause or a transfer.
fn change_leader(nodes: &mut Nodes, group: u32, round: u32) {
    let old = nodes.await_leader(group);
    let others = [old % 3 + 1, (old + 1) % 3 + 1];
    let successor = |nodes: &Nodes| {
        others.into_iter().find(|node| nodes.led_by(*node).is_some_and(|led| led.contains(&group)))
    };
    match round % 3 {
        0 => kill_leader(nodes, group),
        1 => {
            nodes.pause(old);
            until("another leader", TIMEOUT, || successor(nodes));
            nodes.resume(old);
        }
        _ => {
            let arguments = format!("member transfer-leader --group {group} --to {}", others[0]);
            until("a transfer", TIMEOUT, || {
                kvctl(nodes).args(arguments.split(' ')).output().unwrap();
                successor(nodes)
            });
        }
    }
}

#[test]
#[ignore = "endurance: takes about four minutes"]
fn no_key_expires_early_while_leaders_change_and_shards_move() {
    let mut nodes = Nodes::start(Plan::new(3));
    let runtime = runtime();
    let lasting = env_or("EXPIRY_KEYS", 0);
    if lasting > 0 {
        let fill = format!(
            "bench --fill --keep --ttl 24h --seconds 1 --clients 4096 --value-bytes 8 --keys {lasting}"
        );
        tests::kvctl(&nodes.endpoints(), &fill.split(' ').collect::<Vec<_>>());
    }
    let keys = |nodes: &Nodes| -> u64 {
        nodes.await_agreement(&nodes.ids());
        [1, 2].map(|group| nodes.replica(1, group).unwrap().keys).iter().sum()
    };
    let keys_before = keys(&nodes);
    let client = runtime.block_on(connect(nodes.endpoints()));
    let lives = Arc::<Mutex<Lives>>::default();
    let watch = runtime.block_on(client.watch(WatchedKeys::Prefix(PREFIX.into()), WatchOptions::default()));
    let observer = runtime.spawn(observe(watch.unwrap(), lives.clone()));
    let writer = runtime.spawn(write(client.clone(), lives.clone()));
    let rounds = env_or("EXPIRY_ROUNDS", 100) as u32;
    for round in 0..rounds {
        sleep(Duration::from_secs(1));
        move_shard(&runtime, &client, round * 7 % u32::from(SHARDS));
        change_leader(&mut nodes, 1 + round % 2, round);
        await_moves(&runtime, &client);
    }
    lives.lock().is_over = true;
    runtime.block_on(writer).unwrap();
    until("P12: all keys expire", TIMEOUT, || lives.lock().running.is_empty().then_some(()));
    assert!(!observer.is_finished(), "the watcher failed");
    observer.abort();
    assert_eq!(keys(&nodes), keys_before, "P12: the keys that last");

    let ended = std::mem::take(&mut lives.lock().ended);
    let mut late: Vec<f64> =
        ended.iter().map(|(lived, ttl)| lived.as_secs_f64() - ttl.as_secs_f64()).collect();
    late.sort_by(f64::total_cmp);
    let [least, median, most] = [0, late.len() / 2, late.len() - 1].map(|at| late[at] * 1_000.0);
    println!(
        "{rounds} leader changes and {rounds} moves; {} keys expired beside {keys_before} others",
        late.len()
    );
    println!("seen late by at least {least:.1} ms, median {median:.0} ms, at most {most:.0} ms");
    assert_eq!(ended.iter().find(|(lived, ttl)| *lived < *ttl * 99 / 100), None, "P12: a key expired early");
}
