//! Locks, elections and `kvctl watch` on real nodes: what ends them, and what they notice.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use client::ClaimOptions;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tests::cluster::simulated;
use tests::nodes::{Nodes, Plan, TIMEOUT, addresses, until};
use tests::{Demo, binaries, kvctl};

use crate::exit_code;

fn spawn(mut command: Command) -> Child {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Reads a line of the output, and closes it.
fn first_line(child: &mut Child) -> String {
    BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap()
}

fn await_exit(child: &mut Child) -> Option<i32> {
    exit_code(until("kvctl ends", TIMEOUT, || child.try_wait().unwrap()))
}

/// In virtual time.
#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn a_holder_soon_notices_that_its_key_was_deleted_or_overwritten() {
    let cluster = simulated().groups(1).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let options = ClaimOptions { ttl: Duration::from_secs(600), ..ClaimOptions::default() };
    for (name, held_ms) in [(b"a", 0), (b"b", 5_000), (b"c", 200_000), (b"d", 700)] {
        let claim = client.lock(name, options).await.unwrap();
        tokio::time::sleep(Duration::from_millis(held_ms)).await;
        assert!(claim.is_held());
        if name == b"d" {
            client.put(name, b"mine").await.unwrap();
        } else {
            client.delete(name).await.unwrap();
        }
        tokio::time::timeout(Duration::from_millis(500), claim.lost()).await.unwrap();
    }
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn the_leader_and_the_candidates_of_an_election_end_when_another_cluster_answers() {
    let addresses = addresses(1);
    let start = || {
        let mut nodes = Nodes::at(Plan { groups: 1, ..Plan::new(1) }, addresses.clone());
        nodes.start_all();
        nodes.await_serving(TIMEOUT);
        nodes
    };
    let old = start();
    let elect = |name: &str| {
        let mut command = Command::new(binaries().join("kvctl"));
        command.args(["-e", &old.endpoints().join(","), "--timeout", "2s", "elect", name, "me"]);
        command.args(["--ttl", "10m", "--", "sh", "-c", "echo leading; exec sleep 100"]);
        spawn(command)
    };
    let mut leader = elect("one");
    let mut candidate = elect("two");
    assert_eq!([&mut leader, &mut candidate].map(first_line), ["leading"; 2]);
    // The second one loses its key to a rival, and waits.
    kvctl(&old.endpoints(), &["put", "two", "rival"]);
    let mut messages = BufReader::new(candidate.stderr.as_mut().unwrap()).lines();
    assert!(messages.any(|line| line.unwrap().contains("standing for election again")));
    drop(old);
    let new = start();
    kvctl(&new.endpoints(), &["put", "restored", "yes"]);
    for mut child in [leader, candidate] {
        // An attempt that was sent while the nodes changed has an unknown outcome.
        assert!(matches!(await_exit(&mut child), Some(5 | 6)));
        let stderr = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
        assert!(stderr.contains("error[ANOTHER_CLUSTER]"), "{stderr}");
    }
}

#[test]
fn a_watch_ends_after_a_count_without_a_reader_and_with_its_command() {
    let demo = Demo::start(&["--groups", "1", "--nodes", "1"]);
    let file = demo.dir().join("cursor");
    let from = format!("@{}", file.display());
    let mut first = spawn(demo.command(&["watch", "--prefix", "user/", "--count", "1", "--from", &from]));
    until("the watch begins", TIMEOUT, || file.exists().then_some(()));
    for key in ["other", "user/{a}1", "user/{a}2", "user/{a}3", "user/{a}4"] {
        demo.ok(&["put", key, "x"]);
    }
    assert_eq!((first_line(&mut first).as_str(), await_exit(&mut first)), ("put\tuser/{a}1\tx", Some(0)));

    // An editor on Windows has saved the file.
    fs::write(&file, format!("\u{feff}{}\r\n", fs::read_to_string(&file).unwrap().trim())).unwrap();
    let two = demo.ok(&["watch", "user/", "--prefix", "--count", "2", "--from", &from]);
    assert_eq!(two, "put\tuser/{a}2\tx\nput\tuser/{a}3\tx\n");

    let script = "echo $$; exec sleep 100";
    let mut handling = spawn(demo.command(&["watch", "user/", "--from", &from, "--", "sh", "-c", script]));
    let command = Pid::from_raw(first_line(&mut handling).parse().unwrap()).unwrap();
    kill_process(Pid::from_child(&handling), Signal::TERM).unwrap();
    assert_eq!(await_exit(&mut handling), Some(143));
    assert!(test_kill_process(command).is_err());

    // The change that wasn't handled comes again, and no further one is needed to end the watch.
    let mut piped = spawn(demo.command(&["watch", "user/", "--from", &from]));
    assert_eq!((first_line(&mut piped).as_str(), await_exit(&mut piped)), ("put\tuser/{a}4\tx", Some(0)));
}
