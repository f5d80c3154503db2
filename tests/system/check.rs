//! Tests `kvctl check linearizable` with real processes: its result, the faults that it injects, and that all
//! of them are healed at the end.
//!
//! `CHECK_SECONDS` sets the length of the test. The default is short.

use std::process::{Child, Output, Stdio};

use rustix::process::{Pid, Signal};
use serde_json::Value as Json;
use tests::nodes::{TIMEOUT, until};
use tests::work::env_or;
use tests::{Demo, kvctl_alone, stderr};

fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or(-1)
}

fn json(text: &[u8]) -> Json {
    serde_json::from_slice(text).unwrap()
}

/// Returns the nodes that `fault list` prints.
fn nodes(demo: &Demo) -> Vec<Json> {
    json(demo.ok(&["-o", "json", "fault", "list"]).as_bytes())["nodes"].as_array().unwrap().clone()
}

fn assert_whole(demo: &Demo) {
    for node in nodes(demo) {
        let links = &node["links"];
        let is_cut = |which: &str| links[which].as_array().is_none_or(|cut| !cut.is_empty());
        assert_eq!(node["process"], "runs", "{node}");
        assert!(!is_cut("deaf_to"), "{node}");
        assert!(!is_cut("mute_to"), "{node}");
        assert_eq!(links["loss_percent"], 0, "{node}");
    }
}

/// Returns the desired group of each shard.
fn desired(demo: &Demo) -> Vec<u64> {
    let listed = json(demo.ok(&["-o", "json", "shard", "list"]).as_bytes());
    let shards = listed["shards"].as_array().unwrap();
    shards.iter().map(|shard| shard["desired"].as_u64().unwrap()).collect()
}

#[test]
#[ignore = "slow: injects every kind of fault"]
fn linearizable_through_all_faults_and_whole_after_them() {
    let demo = Demo::start(&["--groups", "2", "--shards", "16"]);
    let before = desired(&demo);
    let seconds = env_or("CHECK_SECONDS", 4).to_string();
    let arguments = ["-o", "json", "check", "linearizable", "--faults", "all", "--seconds", &seconds];
    let output = demo.kvctl(&arguments);
    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(code(&output), 0, "{report}\n{}", stderr(&output));
    println!("{report}");
    assert!(report.starts_with("{\"v\":1,"), "{report}");
    let report = json(&output.stdout);
    assert_eq!((&report["verdict"], &report["groups"]), (&Json::from("linearizable"), &Json::from(2)));
    for kind in ["kill", "pause", "isolate", "oneway", "loss"] {
        assert!(
            report["faults"][kind].as_u64() > Some(0),
            "a fault that never fired proves nothing: {report}"
        );
    }
    assert!(report["moves"].as_u64() > Some(0), "{report}");
    assert!(report["operations"].as_u64() > Some(0), "{report}");
    assert!(stderr(&output).contains(&format!("seed {}\n", report["seed"])), "{}", stderr(&output));

    assert_whole(&demo);
    assert_eq!(desired(&demo), before, "shards are back where they were");
    // A write with an unknown outcome may have taken effect after all keys were removed. Each one leaves at
    // most two keys.
    let left = demo.ok(&["scan", "check/", "--keys-only"]).lines().count() as u64;
    assert!(left <= 2 * report["unknown"].as_u64().unwrap(), "{left} keys are left: {report}");
}

#[test]
fn leases_without_faults() {
    let demo = Demo::start(&["--groups", "1", "--shards", "4"]);
    let output = demo.kvctl(&["--consistency", "lease", "check", "linearizable", "--seconds", "1"]);
    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(code(&output), 0, "{report}\n{}", stderr(&output));
    assert!(report.starts_with("linearizable: "), "{report}");
    assert!(report.contains("checked in "), "{report}");
    assert!(!report.contains("faults"), "{report}");
    assert!(!report.contains("moves"), "{report}");
}

/// Waits until a node satisfies a condition.
fn await_fault(demo: &Demo, check: &mut Child, is_so: impl Fn(&Json) -> bool) {
    until("the fault", TIMEOUT, || {
        assert!(check.try_wait().unwrap().is_none(), "the check ended before the fault");
        nodes(demo).iter().any(&is_so).then_some(())
    });
}

#[test]
#[ignore = "slow: interrupts three checks"]
fn interrupted_in_the_middle_of_a_fault_it_leaves_nothing_broken() {
    let demo = Demo::start(&["--groups", "2", "--shards", "16"]);
    let before = desired(&demo);
    let is_cut = |node: &Json| {
        let links = &node["links"];
        let cut = |which: &str| links[which].as_array().is_some_and(|cut| !cut.is_empty());
        cut("deaf_to") || cut("mute_to") || links["loss_percent"].as_u64() > Some(0)
    };
    for (faults, signal) in [("pause", Signal::INT), ("partition", Signal::TERM), ("kill", Signal::INT)] {
        let mut check = demo.command(&["check", "linearizable", "--seconds", "600", "--faults", faults]);
        let mut check = check.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        await_fault(&demo, &mut check, |node| match faults {
            "pause" => node["process"] == "paused",
            "kill" => node["process"] == "down",
            _ => is_cut(node),
        });
        rustix::process::kill_process(Pid::from_child(&check), signal).unwrap();
        assert_eq!(crate::exit_code(check.wait().unwrap()), Some(130), "{faults}");
        assert_whole(&demo);
        assert_eq!(desired(&demo), before, "{faults}: shards are back where they were");
        let left = demo.ok(&["scan", "check/", "--keys-only"]).lines().count();
        assert!(left < 24, "{faults}: {left} keys are left");
    }
}

#[test]
fn refused_where_it_would_harm_or_say_nothing() {
    let output = kvctl_alone(&["check", "linearizable", "--faults", "kill"]);
    assert_eq!(code(&output), 2, "{}", stderr(&output));
    assert!(stderr(&output).starts_with("error[NOT_A_DEMO]: "), "{}", stderr(&output));
    for wrong in [&["--clients", "0"][..], &["--seconds", "0"], &["--faults", "fire"], &["--moves", "2"]] {
        let output = kvctl_alone(&[&["check", "linearizable"], wrong].concat());
        assert_eq!(code(&output), 2, "{wrong:?}: {}", stderr(&output));
    }
    let output = kvctl_alone(&["--consistency", "stale", "check", "linearizable"]);
    assert_eq!(code(&output), 2, "{}", stderr(&output));
    assert!(stderr(&output).contains("stale reads aren't linearizable"), "{}", stderr(&output));

    let demo = Demo::start(&["--groups", "1", "--shards", "4"]);
    let elsewhere = demo.port(1, "client");
    let output = demo.kvctl(&["-e", &elsewhere, "check", "linearizable", "--faults", "kill"]);
    assert_eq!(code(&output), 2, "{}", stderr(&output));
    assert!(stderr(&output).contains("--endpoints"), "{}", stderr(&output));
    let output = demo.kvctl(&["check", "linearizable", "--moves", "yes"]);
    assert_eq!(code(&output), 4, "{}", stderr(&output));
    demo.ok(&["fault", "pause", "--node", "3"]);
    let output = demo.kvctl(&["check", "linearizable", "--faults", "kill"]);
    assert_eq!(code(&output), 4, "{}", stderr(&output));
    assert!(stderr(&output).contains("node 3 is paused"), "{}", stderr(&output));
    assert_eq!(nodes(&demo)[2]["process"], "paused", "what somebody else broke is left alone");
    demo.ok(&["fault", "resume", "--node", "3"]);
}
