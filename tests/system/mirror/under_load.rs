//! Switchovers, kills and a failover while clients work. `MIRROR_ROUNDS` is the number of switchovers or kills.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use client::{ClaimOptions, Client, Consistency, Transaction, Watch, WatchOptions, WatchedKeys};
use history::prng::Prng;
use parking_lot::Mutex;
use serde_json::Value;
use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{Running, Worker, connect, env_or, runtime};

use super::{between, start};

const SIDES: [&str; 2] = ["target", "source"];
const ACCOUNTS: u64 = 16;
const LISTS: u64 = 8;

/// Values with their versions.
type Pairs = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

fn clusters() -> (Nodes, Nodes) {
    (start(Plan::new(3)), start(Plan { groups: 4, ..Plan::new(5) }))
}

fn account(number: u64) -> String {
    format!("k/account-{}", number % ACCOUNTS)
}

fn list(number: u64) -> String {
    format!("k/list-{number}")
}

/// Transfers between accounts that begin at 0, appends, and reads.
async fn work(mut worker: Worker) {
    let mut number = 0;
    while !worker.is_stopped() {
        let from = worker.rng.below(ACCOUNTS);
        let list = list(worker.rng.below(LISTS));
        let to = from + worker.rng.between(1, ACCOUNTS - 1);
        let client = &worker.client;
        let _recorded = match worker.rng.below(5) {
            0 | 1 => {
                client.transact(Transaction::new().incr(account(from), -3).incr(account(to), 3)).await.is_ok()
            }
            2 => client.get_by(list.as_bytes(), Consistency::Lease).await.is_ok(),
            _ => {
                client.append(list.as_bytes(), format!("{}:{number};", worker.index).as_bytes()).await.is_ok()
            }
        };
        number += 1;
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
}

async fn start_work(endpoints: &[String]) -> Running {
    let keys = (0..ACCOUNTS).map(account).chain((0..LISTS).map(list)).map(String::into_bytes).collect();
    Running::start_with(async || connect(endpoints.to_vec()).await, 6, keys, work).await
}

/// Reads all keys, and checks that the accounts add up to 0.
async fn read_balanced(client: &Client) -> Pairs {
    let mut scan = client.scan(b"k/");
    let mut pairs = Pairs::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        pairs.extend(page.into_iter().map(|pair| (pair.key, (pair.value, pair.version))));
    }
    let accounts = pairs.iter().filter(|(key, _)| key.starts_with(b"k/account"));
    let balances: Vec<i64> =
        accounts.map(|(_, (value, _))| str::from_utf8(value).unwrap().parse().unwrap()).collect();
    assert!(!balances.is_empty(), "P15: {balances:?}");
    assert_eq!(balances.iter().sum::<i64>(), 0, "P15: {balances:?}");
    pairs
}

/// Each event must continue from the previous one of its key, so none is missing or repeated.
async fn follow(mut watch: Watch, seen: Arc<Mutex<Pairs>>) {
    loop {
        let event = watch.next().await.unwrap();
        let previous = seen.lock().insert(event.key, (event.value, event.version));
        assert_eq!(previous, event.previous.map(|it| (it.value, it.version)), "P11");
    }
}

/// Runs a round again and again, and checks that workers, a watcher and the holder of a lock notice nothing.
fn unnoticed(mirror: &Mirror, rounds: u64, mut round: impl FnMut(usize)) {
    let runtime = runtime();
    let watched = Arc::<Mutex<Pairs>>::default();
    let client = runtime.block_on(connect(mirror.endpoints.clone()));
    let options = WatchOptions { previous: true, ..WatchOptions::default() };
    let watch = runtime.block_on(client.watch(WatchedKeys::Prefix(b"k/".to_vec()), options)).unwrap();
    let watcher = runtime.spawn(follow(watch, watched.clone()));
    let lock = runtime
        .block_on(client.lock(b"lock", ClaimOptions { ttl: TIMEOUT, ..ClaimOptions::default() }))
        .unwrap();
    let running = runtime.block_on(start_work(&mirror.endpoints));
    for number in 0..env_or("MIRROR_ROUNDS", rounds) {
        round(number as usize);
        runtime.block_on(running.await_answers(5));
    }
    let seen = runtime.block_on(running.finish_with(client.clone()));
    println!("{}", seen.summary());
    seen.assert_right();
    let pairs = runtime.block_on(read_balanced(&client));
    until("the watcher catches up", TIMEOUT, || {
        (watcher.is_finished() || *watched.lock() == pairs).then_some(())
    });
    assert!(!watcher.is_finished(), "the watcher has failed");
    assert!(runtime.block_on(lock.release()).unwrap(), "P13: the lock was lost");
    mirror.ok("verify");
}

#[test]
#[ignore = "slow: eight nodes under load"]
fn clients_do_not_notice_switchovers() {
    let (source, target) = clusters();
    let mirror = between(&source, &target);
    let mut pauses = Vec::new();
    let _run = mirror.start();
    unnoticed(&mirror, 6, |round| {
        pauses.extend(mirror.switch_to(SIDES[round % 2]));
        assert_eq!(mirror.roles()[round % 2], "secondary");
    });
    pauses.sort_unstable();
    println!(
        "{} pauses; median {} ms, longest {} ms",
        pauses.len(),
        pauses[pauses.len() / 2],
        pauses[pauses.len() - 1]
    );
}

#[test]
#[ignore = "slow: waits for the heartbeats of killed processes"]
fn killed_and_rival_mirror_processes_never_leave_two_primaries() {
    let (source, target) = clusters();
    let mirror = between(&source, &target);
    let mut rng = Prng::new(1);
    let mut left = BTreeMap::<_, u32>::new();
    drop(mirror.start());
    let began = Instant::now();
    mirror.switch_to("target");
    mirror.switch_to("source");
    let span_us = began.elapsed().as_micros() as u64;
    unnoticed(&mirror, 3, |round| {
        let switch = format!("switchover --to {}", SIDES[round % 2]);
        let rival = *rng.pick(&["run", "switchover --to source", "switchover --to target"]);
        let processes = [&switch, rival, "run"].map(|line| mirror.spawn(line));
        thread::sleep(Duration::from_micros(rng.below(span_us)));
        drop(processes);
        let roles = mirror.roles();
        assert!(roles.iter().any(|role| role == "secondary"), "P15: {roles:?}");
        *left.entry(roles).or_default() += 1;
        mirror.switch_to(SIDES[round % 2]);
        assert_eq!(mirror.roles()[1 - round % 2], "primary");
    });
    println!("roles after the kills: {left:?}");
}

#[test]
#[ignore = "slow: kills a cluster under load"]
fn a_failover_keeps_the_sum_and_a_rejoin_saves_exactly_the_lost_writes() {
    let ((mut source, target), runtime) = (clusters(), runtime());
    let mirror = between(&source, &target);
    let run = mirror.start();
    let old_client = runtime.block_on(connect(mirror.endpoints.clone()));
    runtime.block_on(old_client.put(b"k/deleted", b"1")).unwrap();
    let running = runtime.block_on(start_work(&source.endpoints()));
    runtime.block_on(running.await_writes(100));
    mirror.await_round();
    drop(run);
    runtime.block_on(running.await_writes(5));
    runtime.block_on(old_client.delete(b"k/deleted")).unwrap();
    source.kill(&source.ids());
    assert_eq!(mirror.ok("failover --to target --accept-loss")["other_answers"], false);
    let error = runtime.block_on(old_client.get(b"k/deleted")).unwrap_err();
    assert!(error.is_another_cluster(), "{error}");

    // The old primary returns, and answers the calls that were in flight.
    source.start_all();
    runtime.block_on(async { running.finish_with(connect(source.endpoints()).await).await }).assert_ordered();
    let read =
        |nodes: &Nodes| runtime.block_on(async { read_balanced(&connect(nodes.endpoints()).await).await });
    let old = read(&source);
    let new = read(&target);
    mirror.ok("rejoin --lost lost.jsonl");
    let mut restored = new.clone();
    for line in mirror.read("lost.jsonl").lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let key = line["key"].as_str().unwrap().as_bytes();
        let lost = line["lost"]["value"].as_str().map(Vec::from).zip(line["lost"]["version"].as_u64());
        assert_ne!(restored.remove(key), lost, "P15: {line} wasn't lost");
        restored.extend(lost.map(|lost| (key.to_vec(), lost)));
    }
    // Versions differ if the failover has installed the writes of a committed transaction.
    let values =
        |pairs: &Pairs| pairs.iter().map(|(key, it)| (key.clone(), it.0.clone())).collect::<Vec<_>>();
    assert_ne!(values(&new), values(&old));
    assert_eq!(values(&restored), values(&old));
    assert_eq!(mirror.ok("rejoin --lost lost.jsonl")["file"], Value::Null);
    mirror.switch_to("source");
    assert_eq!(read(&source), new);
}
