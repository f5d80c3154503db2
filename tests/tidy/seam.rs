//! Checks that nodes and the client library use only `runtime::env` for time, random numbers, tasks and
//! threads. Otherwise simulations wouldn't be deterministic. The check searches for the names of other
//! sources, and lists the files that may use them.

use super::{Tree, assert_none, shipped, the_tree};

/// Directories with the code of nodes and of the client library.
const ROOTS: &[&str] = &[
    "crates/runtime/src/",
    "crates/daemon/src/",
    "crates/service/src/",
    "crates/kvserver/src/",
    "crates/client/src/",
];
const WORDS: &[&str] = &[
    "tokio::spawn(",
    "spawn_blocking(",
    "std::thread",
    "std::time::Instant",
    "time::{Duration, Instant}",
    "SystemTime",
    "rand::random",
    "rand::rng()",
];
/// The environment itself, and files that simulations don't use: sled, the log's threads, sockets, the
/// command line, reports for people.
const MAY: &[&str] = &[
    "crates/client/src/attempt.rs",
    "crates/client/src/boot_time.rs",
    "crates/runtime/src/env.rs",
    "crates/runtime/src/checkpoint/",
    "crates/runtime/src/log/",
    "crates/daemon/src/log_output.rs",
    "crates/daemon/src/ports/http.rs",
    "crates/daemon/src/ports/mod.rs",
    "crates/daemon/src/ports/startup.rs",
    "crates/daemon/src/ports/threads.rs",
    "crates/daemon/src/process.rs",
    "crates/service/src/cli/mod.rs",
];
/// Files in which the branches of a `select!` may be polled in random order.
const MAY_SELECT: &[&str] = &["crates/daemon/src/ports/http.rs", "crates/daemon/src/process.rs"];

fn begins_with_any(path: &str, with: &[&str]) -> bool {
    with.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether a file contains only test code.
fn is_for_tests(path: &str) -> bool {
    path.contains("tests") || path.ends_with("/fake.rs")
}

fn leaks(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let files = tree.ending(".rs").filter(|(path, _)| begins_with_any(path, ROOTS) && !is_for_tests(path));
    for (path, text) in files {
        // The environment's own function has the same name as the one that it replaces.
        let text = shipped(text).replace("env.spawn_blocking(", "");
        if !begins_with_any(path, MAY) {
            let used = WORDS.iter().filter(|word| text.contains(**word));
            found.extend(used.map(|word| format!("{path}: {word} doesn't go through runtime::env")));
        }
        if text.replace("ordered_watch::", "").contains("watch::Sender") || text.contains("watch::channel") {
            found.push(format!(
                "{path}: tokio's watch channel wakes in random order; use wire::ordered_watch"
            ));
        }
        if !begins_with_any(path, MAY_SELECT) {
            let unbiased = text
                .split("tokio::select! {")
                .skip(1)
                .filter(|rest| !rest.trim_start().starts_with("biased;"));
            found.extend(unbiased.map(|_| format!("{path}: a select! that leaves its order to chance")));
        }
    }
    found
}

#[test]
fn nodes_and_clients_take_time_random_numbers_and_tasks_only_from_the_environment() {
    let tree = the_tree();
    for path in ROOTS.iter().chain(MAY).chain(MAY_SELECT) {
        assert!(tree.has(path), "{path} isn't there");
    }
    assert_none(&leaks(&tree));
}

#[test]
fn a_leak_in_the_seam_is_noticed() {
    let select = "tokio::select! {\n    x = y => {}";
    let tree = Tree::of(&[
        ("crates/runtime/src/node/turn.rs", "tokio::spawn(x);\n#[cfg(test)]\nmod tests { rand::random() }"),
        ("crates/runtime/src/node/reads.rs", "self.env.spawn_blocking(x);\nspawn_blocking(x);"),
        ("crates/runtime/src/node/mine.rs", "self.env.spawn_blocking(x);\n"),
        ("crates/runtime/src/lib.rs", "#[cfg(test)]\nmod tests;\nfn x() { rand::random() }"),
        ("crates/runtime/src/env.rs", "tokio::spawn(x)"),
        ("crates/client/src/stream.rs", select),
        ("crates/client/src/claim.rs", "watch::Sender::new(0)"),
        ("crates/client/src/lock.rs", "ordered_watch::Sender::new(0)"),
        ("crates/kvserver/src/ops/readiness.rs", "tokio::select! {\n    biased;\n"),
        ("crates/testcluster/src/host/thread.rs", "std::thread"),
    ]);
    assert_eq!(leaks(&tree).len(), 5);
}

/// Finds shipped crates that depend on simulation code.
fn simulating(tree: &Tree) -> Vec<String> {
    let may = ["testing/simulated/", "crates/testcluster/", "testing/testkit/", "tests/"];
    let manifests = tree.ending("Cargo.toml").filter(|(path, _)| !begins_with_any(path, &may));
    let ships = |section: &str| !section.starts_with("dev-dependencies]") && section.contains("simulated");
    let named = manifests.filter(|(path, text)| *path != "Cargo.toml" && text.split("\n[").any(ships));
    named.map(|(path, _)| format!("{path}: what ships doesn't depend on simulated")).collect()
}

#[test]
fn nothing_that_ships_is_simulated() {
    assert_none(&simulating(&the_tree()));
}

#[test]
fn a_simulation_that_ships_is_noticed() {
    let dependency = "[dependencies]\nsimulated.workspace = true\n";
    let tree = Tree::of(&[
        ("crates/kvserver/Cargo.toml", dependency),
        ("crates/testcluster/Cargo.toml", dependency),
        ("crates/runtime/Cargo.toml", "[package]\n[dev-dependencies]\nsimulated.workspace = true\n"),
    ]);
    assert_eq!(simulating(&tree).len(), 1);
}
