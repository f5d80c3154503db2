//! Uses the command line of a service.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;
use test_helpers::process::Process;

use crate::processes::{Nodes, expect, program, run, until};

/// Returns the process of `dev` and the address of node 1. Another test may take a port between its choice and its use.
fn start_dev(directory: &Path) -> (Process, String) {
    let attempt = |_| {
        let mut command = program("queue");
        command.args(["dev", "--base-port", "0", "--data-dir"]).arg(directory).stdout(Stdio::piped());
        let mut dev = Process(command.spawn().unwrap());
        let lines = BufReader::new(dev.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let text: Vec<String> = lines.take_while(|line| !line.contains("is ready")).collect();
        Some((dev, text.join(" ").split(' ').find(|word| word.starts_with("127."))?.to_owned()))
    };
    (0..3).find_map(attempt).unwrap()
}

#[test]
fn dev_keeps_its_data_on_new_ports_and_leaves_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let (mut dev, address) = start_dev(directory.path());
    expect(run(program("queue").args(["execute", r#"{"push":"wash"}"#, "-e", &address])), 0, "null");
    expect(
        run(program("queue").args(["dev", "--data-dir"]).arg(directory.path())),
        4,
        "another cluster runs",
    );
    dev.signal(Signal::INT);
    assert!(dev.0.wait().unwrap().success());

    let (dev, address) = start_dev(directory.path());
    expect(
        run(program("queue")
            .args(["execute", "pop"])
            .env("JOB_QUEUE_ENDPOINTS", &address)
            .env("JOB_QUEUE_KEY", "")),
        0,
        "wash",
    );
    drop(dev);
    for node in 1..=3 {
        until(|| {
            fs::read_to_string(directory.path().join(format!("n{node}.log")))
                .unwrap()
                .contains("stop")
                .then_some(())
        });
    }
}

#[test]
fn settings_come_from_file_environment_and_flags_and_lack_the_keys_of_the_store() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = run(program("queue").args(["config", "default"])).1;
    assert!(!text.contains("shard"), "{text}");
    assert!(!text.contains("kvctl"), "{text}");
    fs::write(&file, &text).unwrap();
    expect(run(program("queue").args(["config", "check"]).arg(file.path())), 0, "ok");
    let start = |flags: &[&str]| {
        run(program("queue")
            .args(["run", "--config"])
            .arg(file.path())
            .args(flags)
            .env("JOB_QUEUE_NODE", "8"))
    };
    expect(start(&[]), 2, "8 isn't one of");
    expect(start(&["--node", "9"]), 2, "9 isn't one of");
    fs::write(&file, format!("shards = 4\n{text}")).unwrap();
    expect(start(&[]), 2, "shards: unknown key");
}

#[test]
fn invalid_member_changes_fail_and_a_wiped_node_gives_advice() {
    let mut nodes = Nodes::start("counter", 1, "");
    expect(nodes.cli("member remove 1"), 4, "1 to 7 members");
    expect(nodes.cli("member remove 9"), 4, "there is no node 9");
    expect(nodes.cli("member add 2"), 4, "joins = true");
    nodes.restart([2]);
    nodes.kill(2);
    fs::remove_dir_all(nodes.dir.path().join("n2")).unwrap();
    nodes.spawn(2);
    until(|| nodes.http(2, "GET /readyz", "", b"").1.contains("under a new id").then_some(()));
    expect(nodes.http(2, "POST /api/v1/query", "", b"1"), 503, "under a new id");
    for _ in 0..2 {
        expect(nodes.cli("member remove 2"), 0, "leader");
    }
    expect(nodes.cli("member add 2"), 4, "was removed");
}

#[test]
fn a_removal_that_is_undone_while_it_waits_fails() {
    let mut nodes = Nodes::start("counter", 1, "");
    nodes.restart([2]);
    nodes.kill(2);
    let mut replacement = nodes.command("member replace 1 --with 2");
    let waiting = std::thread::spawn(move || run(&mut replacement));
    until(|| nodes.status().pending);
    expect(nodes.cli("member replace 2 --with 1"), 0, "leader");
    expect(waiting.join().unwrap(), 4, "undone");

    nodes.restart([3]);
    nodes.kill(3);
    expect(nodes.cli("member add 3 --wait 100ms"), 6, "the change continues");
}
