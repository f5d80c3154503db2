//! Replaces nodes of real processes under load, while processes are killed. `docs/contributing/testing.md` lists the variables that
//! set the size of these runs.

use std::io::read_to_string;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};
use tests::nodes::{Nodes, Plan, SOON, until};
use tests::work::{Load, dose};
use tests::{binaries, kvctl};

const LOAD: Load = Load { clients: 2, keys: 64, pause: Duration::from_millis(50), lost_percent: 0 };
/// The groups of these clusters, including the shardmaster's.
const GROUPS: [u32; 3] = [0, 1, 2];
/// Timeout for steps whose duration depends on the number of keys.
const LONG: Duration = Duration::from_secs(600);

/// A `kvctl` that runs in the background, until this is dropped.
struct Background(Child);

impl Background {
    fn start(nodes: &Nodes, line: &str) -> Background {
        let mut command = Command::new(binaries().join("kvctl"));
        command.args(["--timeout", "30s", "-e", &nodes.endpoints().join(",")]).args(line.split(' '));
        Background(
            command.envs([tests::NODE_TIMEOUT]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap(),
        )
    }

    fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            kill_process(Pid::from_child(&self.0), signal).unwrap();
        }
    }

    fn succeeds(&mut self) -> bool {
        until("the end of kvctl", LONG, || self.0.try_wait().unwrap()).success()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Only the commands of a test change the members of its cluster.
fn cluster() -> Nodes {
    Nodes::start(Plan::new(3).with("--spread-after=0s"))
}

fn random() -> SmallRng {
    let seed = dose("SYNOD_SEED", rand::random());
    println!("SYNOD_SEED={seed}");
    SmallRng::seed_from_u64(seed)
}

fn ask(nodes: &Nodes, command: &[&str]) -> Json {
    serde_json::from_str(&kvctl(&nodes.endpoints(), &[&["-o", "json"], command].concat())).unwrap()
}

/// Checks that exactly the nodes of the test are the voters of all groups.
fn assert_full_strength(nodes: &Nodes) {
    let listed = ask(nodes, &["member", "list"]);
    for group in GROUPS.map(|group| &listed["groups"][group as usize]) {
        assert_eq!((&group["voters"], &group["settled"]), (&json!(nodes.ids()), &json!(true)), "{listed}");
    }
}

/// Kills a node, starts it again, and waits until it answers.
fn crash(nodes: &mut Nodes, id: u32, random: &mut SmallRng) {
    nodes.kill(&[id]);
    sleep(Duration::from_millis(random.random_range(0..1000)));
    nodes.start_node(id);
    until("the node answers", SOON, || nodes.status(id));
}

#[test]
fn an_interrupted_replacement_ends_by_itself_or_by_the_same_command() {
    let (mut nodes, mut random) = (cluster(), random());
    let running = LOAD.start(nodes.all_endpoints());
    let (wanted, mut interruptions, mut replacements) = (dose("SYNOD_INTERRUPTIONS", 4), 0, 0);
    // Follows the duration of a replacement on this machine, so that all its phases are interrupted.
    let mut window = Duration::from_secs(1);
    while interruptions < wanted {
        let (old, new) = (nodes.ids()[0], nodes.add_registered_node());
        if random.random_bool(0.5) {
            nodes.destroy(old);
        }
        let line = format!("node replace {old} --with {new} --wait --wait-timeout 2m");
        let mut command = Background::start(&nodes, &line);
        sleep(window.mul_f64(random.random()));
        if command.is_running() {
            println!("{line}: interruption {interruptions}");
            match interruptions % 4 {
                0 => command.signal(Signal::INT),
                1 => command.signal(Signal::KILL),
                2 => {
                    let leader = nodes.await_leader(0);
                    crash(&mut nodes, leader, &mut random);
                }
                _ => crash(&mut nodes, new, &mut random),
            }
            (interruptions, window) = (interruptions + 1, window.mul_f64(1.05));
            if !command.succeeds() {
                assert_ne!(command.0.wait().unwrap().code(), Some(1), "{line} got stuck");
                command = Background::start(&nodes, &line);
            }
        } else {
            window = window.mul_f64(0.7);
        }
        assert!(command.succeeds(), "{line}");
        if nodes.ids().contains(&old) {
            until("the old node drops its replicas", SOON, || {
                nodes.status(old)?.replicas.is_empty().then_some(())
            });
            nodes.destroy(old);
        }
        assert_full_strength(&nodes);
        replacements += 1;
    }
    let seen = running.finish();
    println!("{interruptions} interruptions in {replacements} replacements; {}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&nodes.ids());
}

/// Waits until all voters have what their leaders have now, so that any node may fail.
fn await_caught_up(nodes: &Nodes) {
    for group in GROUPS {
        let leading = || nodes.replica(nodes.leader(group)?, group);
        let end = until("a leader", SOON, leading).applied_end;
        let has_it = |id: &u32| nodes.replica(*id, group).is_some_and(|replica| replica.applied_end >= end);
        until("voters that are up to date", LONG, || {
            sleep(Duration::from_millis(100));
            leading()?.voters.iter().all(has_it).then_some(())
        });
    }
}

/// Makes a change, and kills one leader after the other until it is complete. Returns the number of kills.
fn change_among_kills(nodes: &mut Nodes, line: &str, random: &mut SmallRng) -> u32 {
    let (began, mut kills) = (Instant::now(), 0);
    assert!(Background::start(nodes, line).succeeds(), "{line}");
    let mut command = Background::start(nodes, &format!("{line} --wait --wait-timeout 10m"));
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
#[ignore = "takes minutes, and needs optimized programs on an idle machine"]
fn clients_hardly_wait_while_all_nodes_are_replaced() {
    let (mut nodes, mut random) = (cluster(), random());
    let (keys, clients) = (dose("SYNOD_KEYS", 1_000_000), dose("SYNOD_CLIENTS", 64));
    let line =
        format!("-o json bench --workload mixed --keys {keys} --clients {clients} --seconds 7200 --keep");
    let mut bench = Background::start(&nodes, &line);
    until("all keys are written", LONG, || {
        sleep(Duration::from_millis(500));
        (nodes.replica(1, 1)?.keys + nodes.replica(1, 2)?.keys >= keys).then_some(())
    });
    let running = LOAD.start(nodes.all_endpoints());

    // No leader is killed in this step: a group of three that has lost a disk can't spare a second node.
    await_caught_up(&nodes);
    nodes.destroy(1);
    let (new, began) = (nodes.add_registered_node(), Instant::now());
    assert!(Background::start(&nodes, &format!("node replace 1 --with {new} --wait")).succeeds());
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
        assert!(Background::start(&nodes, &format!("node remove {old} --wait")).succeeds());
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
    assert!(longest < Duration::from_millis(dose("SYNOD_WAIT_MS", 1000)), "a client waited {longest:?}");
}
