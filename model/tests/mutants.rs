//! Every seeded bug is caught, as the table in `model/mutants.md` says. `UPDATE_MUTANTS=1` records the table
//! again.
#![cfg(feature = "mutants")]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use model::catalog;
use model::check::{Options, Verdict};
use model::{cluster_snapshot, lease, replicas, watch};
use paxos::mutants::{Mutant, switch_on};
use serde_json::Value;

const BEGIN: &str = "<!-- recorded by model/tests/mutants.rs -->\n";
const END: &str = "<!-- end of what is recorded -->\n";

/// The output of `model mutants`, and its exit code.
fn mutants(names: &[&str]) -> (Value, Option<i32>) {
    let output = Command::new(env!("CARGO_BIN_EXE_model"))
        .args(["mutants", "-o", "json"])
        .args(names)
        .output()
        .expect("the binary starts");
    let json = serde_json::from_slice(&output.stdout);
    (json.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr))), output.status.code())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().replace('|', "\\|")
}

/// The table for these results.
fn table(output: &Value) -> String {
    let mut lines = vec![
        "| # | name | what goes wrong | rule | place | caught by | after |".to_string(),
        "|---|---|---|---|---|---|---|".to_string(),
    ];
    for mutant in Mutant::ALL {
        let rows = output["rows"].as_array().expect("rows");
        let row = rows.iter().find(|row| row["name"] == mutant.name()).expect("a row for each bug");
        let first = &row["caught"][0];
        let number = if mutant.number() == 0 { "-".to_string() } else { mutant.number().to_string() };
        // Some details change too often, and tell the reader nothing: state hashes, and what a seed does in a
        // whole cluster.
        let (layer, what) = (text(&first["layer"]), text(&first["what"]));
        let is_cluster = ["clusters", "members"].contains(&&*layer);
        let end = if is_cluster { ":" } else { ": state hash" };
        let by = format!("{layer}: {}", what.split(end).next().unwrap_or_default());
        let after = if is_cluster { String::new() } else { first["after"].to_string() + " " };
        let after = after + &text(&first["unit"]);
        let bug = mutant.bug();
        let rule = mutant.rule();
        let place = mutant.place();
        lines.push(format!("| {number} | `{mutant}` | {bug} | {rule} | `{place}` | {by} | {after} |"));
    }
    lines.join("\n") + "\n"
}

#[test]
fn every_bug_is_caught() {
    let (output, code) = mutants(&[]);
    let missed: Vec<&Value> = output["rows"]
        .as_array()
        .expect("rows")
        .iter()
        .filter(|row| row["name"].is_null() != row["caught"].as_array().is_none_or(Vec::is_empty))
        .collect();
    assert!(missed.is_empty(), "false alarms, or not caught: {missed:#?}");
    assert_eq!((output["caught"].as_u64(), output["of"].as_u64(), code), (Some(60), Some(60), Some(0)));

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../model/mutants.md");
    let recorded = std::fs::read_to_string(&path).expect("model/mutants.md");
    let (head, rest) = recorded.split_once(BEGIN).expect("where the table begins");
    let (old, tail) = rest.split_once(END).expect("where the table ends");
    let fresh = table(&output);
    if std::env::var_os("UPDATE_MUTANTS").is_some() {
        std::fs::write(&path, [head, BEGIN, &fresh, END, tail].concat())
            .expect("model/mutants.md is written");
    } else {
        assert_eq!(old, fresh, "UPDATE_MUTANTS=1 records it anew");
    }
}

/// Golden scripts catch most of these bugs first, but a script knows where to look. This is the only test that switches
/// bugs on in its own process.
#[test]
fn the_models_of_members_watches_and_cluster_snapshots_find_the_bugs_of_their_rules() {
    use cluster_snapshot::properties::P14;
    use replicas::properties::{MEMBERS, P0, P1, P4};
    use watch::properties::{CURSOR, EVENTS, KEPT};

    let cases = [
        (Mutant::BallotOutlivesMembership, "members-grow-crash", P4),
        (Mutant::EntriesAboveChange, "members-shrink-twice", P4),
        (Mutant::OldMembershipElected, "members-shrink-twice", P4),
        (Mutant::ChangeUnconditional, "members-shrink", MEMBERS),
        (Mutant::TwoVotersAtOnce, "members-grow", MEMBERS),
        (Mutant::NewbornJoins, "members-return", MEMBERS),
        (Mutant::PromiseLeftBehind, "members-return", P1),
        (Mutant::MembershipNotInSnapshot, "members-return", P0),
        (Mutant::StandbyCounts, "members-grow", P4),
        (Mutant::ReadsBesideChange, "members-reads", lease::properties::P7_ROUND),
        (Mutant::HistoryNotMoved, "watch", KEPT),
        (Mutant::ThroughTooFar, "watch", CURSOR),
        (Mutant::GapPassedOver, "watch", EVENTS),
        (Mutant::ResyncFromNewestPage, "watch", CURSOR),
        (Mutant::RepliesWhileClosed, "cut", P14),
        (Mutant::DutiesWhileClosed, "cut-commit", P14),
        (Mutant::NoSecondLook, "cut-join", P14),
        (Mutant::ReopenedCounts, "cut", P14),
        (Mutant::HalvesLeftOut, "cut-commit", P14),
    ];
    for (mutant, name, property) in cases {
        let _on = switch_on(mutant);
        let options = Options { budget: Duration::from_secs(300), threads: 1, sought: Some(property) };
        let outcome = catalog::named(name).expect("a model of the catalog").kind.check(options);
        assert_eq!(outcome.verdict(property), Some(Verdict::Violated), "{mutant} in {name}: {property}");
    }
}

#[test]
fn a_name_that_is_none_is_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_model")).args(["mutants", "no-such-bug"]).output();
    assert_eq!(output.expect("the binary starts").status.code(), Some(2));
}
