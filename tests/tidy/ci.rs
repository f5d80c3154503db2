//! Checks that CI runs every test and every step: an ignored test names its tier, and the workflow names all steps
//! that `.ci/run` runs by default.

use std::collections::BTreeSet;

use super::{Tree, assert_none, the_tree};

const SCRIPT: &str = ".ci/run";
const WORKFLOW: &str = ".github/workflows/ci.yml";
/// The first words of the reasons of ignored tests. `.ci/run` selects tests by them, and runs all tiers but the last.
const TIERS: &[&str] = &["slow", "root", "outside", "endurance"];

fn tests_without_tier(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for (number, line) in (1..).zip(text.lines()) {
            let Some(reason) = line.trim_start().strip_prefix("#[ignore") else { continue };
            if !TIERS.iter().any(|tier| reason.starts_with(&format!(" = \"{tier}: "))) {
                found.push(format!("{path}:{number}: begin the reason with one of {TIERS:?} and a colon"));
            }
        }
    }
    found
}

#[test]
fn every_ignored_test_names_its_tier() {
    assert_none(&tests_without_tier(&the_tree()));
}

#[test]
fn an_ignored_test_without_tier_is_noticed() {
    let found = |text| tests_without_tier(&Tree::of(&[("a.rs", text)])).len();
    assert_eq!(found("    #[ignore = \"slow: many seeds\"]"), 0);
    assert_eq!(found("#[ignore]\n#[ignore = \"takes long\"]\n#[ignore = \"slowly\"]"), 3);
}

/// Finds tests in the targets that a manifest excludes from `cargo test`, to save their build.
fn tests_that_never_run(tree: &Tree) -> Vec<&str> {
    let mut found = Vec::new();
    for (manifest, text) in tree.ending("/Cargo.toml") {
        let folder = manifest.trim_end_matches("Cargo.toml");
        for section in text.split("\n[") {
            let root = section.lines().find_map(|line| line.strip_prefix("path = \"")?.strip_suffix('"'));
            let sources = match root.unwrap_or("src/") {
                root if section.starts_with("lib]") => root.trim_end_matches("lib.rs"),
                "src/" if tree.has(&format!("{folder}src/lib.rs")) => "src/main.rs",
                root => root,
            };
            let sources = format!("{folder}{sources}");
            let is_lost = |code: &str| {
                (section.contains("\ntest = false") && code.contains("#[cfg(test)]"))
                    || (section.contains("\ndoctest = false") && has_doc_test(code))
            };
            let files = tree.ending(".rs").filter(|(path, code)| path.starts_with(&sources) && is_lost(code));
            found.extend(files.map(|(path, _)| path));
        }
    }
    found
}

fn has_doc_test(code: &str) -> bool {
    let comments = code.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    let fences = comments.filter_map(|line| line.trim_start_matches(['/', '!', ' ']).strip_prefix("```"));
    fences.step_by(2).any(|language| language != "text")
}

#[test]
fn no_manifest_switches_a_test_off() {
    assert_eq!(tests_that_never_run(&the_tree()), [""; 0]);
}

#[test]
fn a_test_that_a_manifest_switches_off_is_noticed() {
    let found = |manifest, code| {
        tests_that_never_run(&Tree::of(&[("a/Cargo.toml", manifest), ("a/src/lib.rs", code)])).len()
    };
    assert_eq!(found("\n[lib]\ntest = false", "#[cfg(test)]"), 1);
    assert_eq!(found("\n[[bin]]\ntest = false", "#[cfg(test)]"), 0);
    assert_eq!(found("\n[lib]\ndoctest = false", "/// ```\n/// ```"), 1);
    assert_eq!(found("\n[lib]\ndoctest = false", "//! ```text\n//! ```\n#[cfg(test)]"), 0);
}

/// Returns the words that follow one of these beginnings of lines.
fn words_after<'a>(text: &'a str, beginnings: &[&str]) -> BTreeSet<&'a str> {
    let rest = |line: &'a str| beginnings.iter().find_map(|word| line.trim_start().strip_prefix(word));
    text.lines().filter_map(rest).flat_map(str::split_whitespace).collect()
}

/// Returns the steps of a whole run that no job of the workflow runs, by name or because another step needs them.
fn steps_without_job<'a>(script: &'a str, workflow: &'a str) -> Vec<&'a str> {
    let (table, rest) = script.split_once("all_steps() {").expect("the script has this function");
    let (all_steps, _) = rest.split_once('}').expect("the function ends");
    let mut covered = words_after(workflow, &["steps: "]);
    // The table lists a step after those that it needs.
    for line in table.lines().rev() {
        let mut words = line.split_whitespace();
        if words.next().is_some_and(|step| covered.contains(step)) {
            covered.extend(words.next().unwrap_or_default().split(','));
        }
    }
    words_after(all_steps, &["run ", "in_background "]).difference(&covered).copied().collect()
}

#[test]
fn the_workflow_runs_every_step() {
    let tree = the_tree();
    assert_eq!(steps_without_job(&tree.files[SCRIPT], &tree.files[WORKFLOW]), [""; 0]);
}

#[test]
fn a_step_without_job_is_noticed() {
    let script = "a - x\nb a x\nc b x\nd - x\nall_steps() {\n  in_background a d\n  run b c\n}";
    assert_eq!(steps_without_job(script, "  steps: c\n"), ["d"]);
}
