//! The checks of members and reads have the same names as `model/proof`, and the golden scripts pass them.
//! `model/tests/mutants.rs` shows that they can fail.

use std::path::Path;

use scripted::golden;
use scripted::script::Script;
use scripted::specification::members::{
    ACTIONS, IMPLIED_CLAUSES, IMPLIED_READ_CLAUSES, READ_ACTIONS, READ_CLAUSES, clause_names,
};

use crate::proof_names::{decorated, guards, sorted};

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))
        .expect("a file of the repository")
}

#[test]
fn both_sides_have_the_same_actions() {
    assert_eq!(decorated(&read("proof/members/actions.py"), "action"), sorted(ACTIONS));
    assert_eq!(decorated(&read("proof/reads/actions.py"), "action"), sorted(READ_ACTIONS));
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
    for (folder, file) in [("members", "actions"), ("reads", "reads")] {
        let python = read(&format!("proof/{folder}/actions.py"));
        let rust = read(&format!("../testing/scripted/src/specification/members/{file}.rs"));
        let guards: Vec<&str> = guards(&python).collect();
        assert!(!guards.is_empty(), "{folder}");
        let missing: Vec<_> = guards.iter().filter(|guard| !rust.contains(&format!("\"{guard}\""))).collect();
        assert!(missing.is_empty(), "{folder}: {missing:?}");
    }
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
