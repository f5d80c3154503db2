//! The checks of members, learning and reads have the same names as `model/proof`, and the golden scripts pass them.
//! `model/tests/mutants.rs` shows that they can fail.

use std::path::Path;

use model::catalog;
use model::replicas::node::Node;
use paxos::ids::{MonotonicTime, NodeId};
use paxos::io::{Input, Output, Timer};
use paxos::message::{Entry, Message};
use paxos::replica::FIRST_SLOT;
use scripted::golden;
use scripted::script::Script;
use scripted::specification::members::{
    ACTIONS, IMPLIED_CLAUSES, IMPLIED_READ_CLAUSES, LEARNING_ACTIONS, READ_ACTIONS, READ_CLAUSES, Shadow,
    Step, clause_names,
};
use scripted::specification::{Deviation, action_names};

use crate::proof_names::{decorated, guards, sorted};

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))
        .expect("a file of the repository")
}

#[test]
fn both_sides_have_the_same_actions() {
    assert_eq!(decorated(&read("proof/members/actions.py"), "action"), sorted(ACTIONS));
    assert_eq!(decorated(&read("proof/reads/actions.py"), "action"), sorted(READ_ACTIONS));
    let (of_learning, of_agreement): (Vec<_>, Vec<_>) = LEARNING_ACTIONS.into_iter().unzip();
    assert_eq!(decorated(&read("proof/learning/actions.py"), "action"), sorted(of_learning));
    assert!(of_agreement.iter().all(|name| action_names().contains(name)));
}

#[test]
fn both_sides_have_the_same_clauses() {
    let of_members = sorted(clause_names().into_iter().chain(IMPLIED_CLAUSES));
    assert_eq!(decorated(&read("proof/members/invariant.py"), "clause"), of_members);
    let of_reads = sorted(READ_CLAUSES.into_iter().chain(IMPLIED_READ_CLAUSES));
    assert_eq!(decorated(&read("proof/reads/invariant.py"), "clause"), of_reads);
}

/// The Rust file either checks a guard, or quotes it in a comment that says why it holds.
#[test]
fn the_checks_name_each_guard() {
    for (folder, files) in [
        ("members", &["members/actions"][..]),
        ("learning", &["members/learning", "actions"]),
        ("reads", &["members/reads"]),
    ] {
        let python = read(&format!("proof/{folder}/actions.py"));
        let rust = files.iter().map(|file| read(&format!("../testing/scripted/src/specification/{file}.rs")));
        let rust: String = rust.collect();
        let guards: Vec<&str> = guards(&python).collect();
        assert!(!guards.is_empty(), "{folder}");
        let missing: Vec<_> = guards.iter().filter(|guard| !rust.contains(&format!("\"{guard}\""))).collect();
        assert!(missing.is_empty(), "{folder}: {missing:?}");
    }
}

/// Follows the first campaign of node 1, after a change to its output.
fn follow_campaign(change: impl FnOnce(&mut Output<u8>)) -> Result<(), Deviation> {
    let bounds = catalog::consensus();
    let before = Node::new(&bounds, NodeId(1)).replica;
    let input = Input::Expired(Timer::Election);
    let mut after = before.clone();
    let mut out = after.step(MonotonicTime::default(), input.clone());
    change(&mut out);
    Shadow::new(bounds.changes.first()).step(&Step {
        before: &before,
        input: &input,
        after: &after,
        out: &out,
    })
}

#[test]
fn a_message_with_too_high_a_chosen_end_is_a_deviation() {
    assert_eq!(follow_campaign(|_| {}), Ok(()));
    // The candidate sends two Prepares, and then a promise to itself.
    for (index, name) in [(0, "campaign"), (2, "promise")] {
        let result = follow_campaign(|out| {
            if let Message::Prepare { chosen_end, .. } | Message::Promise { chosen_end, .. } =
                &mut out.after_sync[index].message
            {
                *chosen_end = chosen_end.next();
            }
        });
        assert_eq!(result, Err(Deviation::Action { node: NodeId(1), name, guard: "its slots are chosen" }));
    }
}

#[test]
fn an_entry_without_a_source_is_a_deviation_from_learning() {
    let result = follow_campaign(|out| out.chosen.push((FIRST_SLOT, Entry::Noop)));
    assert_eq!(
        result,
        Err(Deviation::Action { node: NodeId(1), name: "catch_up", guard: "the entry is announced" })
    );
}

#[test]
fn golden_scripts_are_runs_of_the_specifications() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/consensus");
    let mut differences = Vec::new();
    for path in golden::scripts(&folder).unwrap() {
        let recorded = std::fs::read_to_string(&path).unwrap();
        // The proofs assume that no message is forged, and that no disk is lost.
        let is_hostile =
            |line: &str| line.starts_with("> ") && (line.contains(" forge ") || line.contains(" wipe "));
        if recorded.lines().any(is_hostile) {
            continue;
        }
        let compared = recorded.replace("> cluster", "> cluster specification=checked");
        let difference = golden::difference(&compared, &golden::replay::<Script>(&compared));
        differences.extend(difference.map(|text| format!("{}, {text}", path.display())));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
