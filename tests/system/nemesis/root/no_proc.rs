//! A system without a process table in `/proc`, as on macOS. A mount namespace hides it.

#![cfg(target_os = "linux")]

use std::path::Path;
use std::process::{Command, Output};

use rustix::process::{Pid, test_kill_process};
use tests::binaries;

/// Runs a demo with these commands, while `/proc` contains only `self/exe`. SIGHUP is ignored.
fn demo_without_proc(directory: &Path, commands: &str) -> (Output, String) {
    let script = r#"mount -t tmpfs tmpfs /proc && mkdir /proc/self && ln -s "$0" /proc/self/exe &&
        trap '' HUP && exec "$0" demo --data-dir demo --base-port 0 --timeout 60s --exec "$1""#;
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "sh", "-c", script]).arg(binaries().join("kvctl")).arg(commands);
    let output = unshare.current_dir(directory).envs([tests::NODE_TIMEOUT]).output().unwrap();
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    (output, text)
}

/// Asserts that each process whose pid follows `mark` has ended, and that there are this many.
fn assert_ended(text: &str, mark: &str, count: usize) {
    let number = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    let pids: Vec<Pid> = text.split(mark).skip(1).filter_map(number).filter_map(Pid::from_raw).collect();
    assert_eq!(pids.len(), count, "{text}");
    let is_zombie = |pid: &Pid| {
        std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") Z "))
    };
    assert!(pids.iter().all(|pid| test_kill_process(*pid).is_err() || is_zombie(pid)), "{text}");
}

#[test]
#[ignore = "root: needs unshare"]
fn the_demo_starts_kills_restarts_and_pauses_nodes_and_stops() {
    let directory = tempfile::tempdir().unwrap();
    let (output, text) = demo_without_proc(
        directory.path(),
        "put a kept; fault kill --node 1; fault start --node 1; fault pause --node 2; fault resume --node 2; \
        fault stop --node 3; get a",
    );
    assert!(output.status.success(), "{text}");
    assert!(text.lines().any(|line| line == "kept"), "{text}");
    assert_ended(&text, "(pid ", 5);
}

#[test]
#[ignore = "root: needs unshare"]
fn a_lost_lock_kills_all_descendants_and_an_ignored_signal_stays_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let script = "kill -s HUP $$; echo job $$
        mkfifo ready; setsid sh -c 'echo job $$; echo > ready; exec sleep 100' & read line < ready
        KVCTL_DEMO=demo /proc/self/exe del a; exec sleep 100";
    std::fs::write(directory.path().join("job"), script).unwrap();
    let (_, text) = demo_without_proc(directory.path(), "lock a -- sh job");
    assert!(text.contains("error[LOCK_LOST]"), "{text}");
    assert_ended(&text, "job ", 2);
}
