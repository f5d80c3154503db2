//! Tests that `log show` and `explain` tell a write from its retries, and that the shell shows a failover.

use serde_json::Value;
use tests::{Demo, kvctl_alone, stderr};

fn json(demo: &Demo, arguments: &[&str]) -> Value {
    serde_json::from_str(&demo.ok(&[&["-o", "json"], arguments].concat())).unwrap()
}

#[test]
fn retries_are_marked_and_the_first_attempt_is_explained() {
    let demo = Demo::start(&["--nodes", "1", "--groups", "1"]);
    demo.ok(&["fault", "drop-replies", "2"]);
    assert_eq!(demo.ok(&["--timeout", "60s", "incr", "visits"]), "1\n");

    let log = json(&demo, &["log", "show", "--group", "1", "--slot", "0..1000"]);
    let slots = log["slots"].as_array().unwrap().iter();
    let attempts: Vec<&Value> = slots.filter(|slot| slot["entry"] == "incr \"visits\" +1").collect();
    assert!(attempts.len() >= 3, "{log}");
    let first = &attempts[0]["slot"];
    let mark = format!("retry of slot {first}");
    assert_eq!(attempts[0]["retry"], Value::Null);
    for retry in &attempts[1..] {
        assert_eq!(retry["retry"], mark);
    }

    let explained = json(&demo, &["explain", "visits"]);
    assert_eq!(explained["slot"], *first);
    assert_eq!(explained["attempts"][2], attempts[2]["slot"]);
    assert_eq!(explained["searched_from"], Value::Null);

    // The first attempt lies before the slot that these commands show.
    let last = attempts[2]["slot"].to_string();
    let shown = demo.kvctl(&["log", "show", "--group", "1", "--slot", &last]);
    assert!(String::from_utf8_lossy(&shown.stdout).contains(&format!("+1 ({mark})")), "{shown:?}");
    assert!(stderr(&shown).starts_with("A retry has no effect"), "{shown:?}");
    let explained = demo.ok(&["explain", "--group", "1", "--slot", &last]);
    assert_eq!(explained.matches(&mark).count(), 2, "the entry and its command: {explained}");
}

#[test]
fn the_shell_names_the_leader_that_replaces_a_killed_one() {
    let script = "put a 1; fault kill leader; put a 2";
    let output =
        kvctl_alone(&["--timeout", "60s", "demo", "--base-port", "0", "--groups", "1", "--exec", script]);
    assert!(stderr(&output).contains("new leader of group 1: n"), "{output:?}");
}
