//! Runs the golden scripts in `tests/golden`. `cargo x record scripts` records their output again.

use std::fs;
use std::path::{Path, PathBuf};

use scripted::golden::{Language, check, replay, scripts};
use scripted::{replication, script, shard};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(name)
}

fn scripts_print_what_they_record<L: Language>(name: &str) {
    let update = std::env::var_os("UPDATE_EXPECTED").is_some();
    let differences = check::<L>(&folder(name), update).expect("the scripts can be read");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn consensus() {
    scripts_print_what_they_record::<script::Script>("consensus");
}

/// The scripts of consensus that elect a leader or restart a node without waiting for a lease to end.
const WITHOUT_LEASES: [&str; 17] =
    ["06", "07", "09", "13", "15", "17", "35", "36", "45", "50", "53", "54", "66", "67", "69", "70", "74"];

/// Real nodes have leases. Scripts turn them off by default, so that a timer may fire while no time passes.
#[test]
fn consensus_with_leases() {
    let is_default = |line: &str| {
        line.starts_with("> cluster") && !line.contains("leases=") && !line.contains("pre_vote=")
    };
    let mut different = Vec::new();
    for path in scripts(&folder("consensus")).unwrap() {
        let recorded = fs::read_to_string(&path).unwrap();
        let lines = recorded
            .lines()
            .map(|line| format!("{line}{}\n", if is_default(line) { " leases=true" } else { "" }));
        let with_leases: String = lines.collect();
        if replay::<script::Script>(&with_leases) != with_leases {
            different.push(path.file_name().unwrap().to_string_lossy()[..2].to_string());
        }
    }
    assert_eq!(different, WITHOUT_LEASES);
}

#[test]
fn shard() {
    scripts_print_what_they_record::<shard::script::Script>("shard");
}

#[test]
fn replication() {
    scripts_print_what_they_record::<replication::Script>("replication");
}
