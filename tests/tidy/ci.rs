//! Checks that CI runs every test and every step: an ignored test names its tier, each step has a group, and the workflow
//! runs every group.

use super::{Tree, assert_none, the_tree};

const SCRIPT: &str = ".ci/run";
const WORKFLOW: &str = ".github/workflows/ci.yml";
/// The first words of the reasons of ignored tests. `.ci/run` runs all of these tiers.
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

/// The steps that must run on every machine.
const PROOF: [&str; 9] =
    ["scripts", "test", "lint", "slow", "models", "mutants", "slow-searches", "schedules", "simulations"];

/// A line of the table in the script.
struct Step<'a> {
    name: &'a str,
    group: &'a str,
    needs: Vec<&'a str>,
}

fn between<'a>(text: &'a str, begin: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(begin).expect(begin);
    rest.split_once(end).expect(end).0
}

fn steps(script: &str) -> Vec<Step<'_>> {
    let lines = between(script, "STEPS='\n", "\n'").lines();
    let columns = lines.map(|line| line.split_whitespace().collect::<Vec<_>>());
    columns.map(|it| Step { name: it[0], group: it[1], needs: it[3].split(',').collect() }).collect()
}

fn rotating_groups(script: &str) -> Vec<&str> {
    between(script, "ROTATING=(", ")").split(' ').collect()
}

/// Returns the steps that `.ci/run --all` doesn't reach.
fn steps_that_never_run(script: &str) -> Vec<&str> {
    let all = steps(script);
    let proof: Vec<&str> = between(script, "run_proof() {", "}").split_whitespace().collect();
    let is_reached = |step: &Step<'_>| match step.group {
        "setup" => all.iter().any(|other| other.needs.contains(&step.name)),
        "proof" => proof.contains(&step.name),
        "nightly" => true,
        group => rotating_groups(script).contains(&group),
    };
    all.iter().filter(|step| !is_reached(step)).map(|step| step.name).collect()
}

#[test]
fn every_step_is_in_a_group_that_runs() {
    assert_eq!(steps_that_never_run(&the_tree().files[SCRIPT]), [""; 0]);
}

#[test]
fn every_need_is_a_step() {
    let tree = the_tree();
    let all = steps(&tree.files[SCRIPT]);
    for need in all.iter().flat_map(|step| &step.needs).filter(|need| **need != "-") {
        assert!(all.iter().any(|step| step.name == *need), "there is no step {need}");
    }
}

#[test]
fn a_step_that_never_runs_is_noticed() {
    let table = "a setup 0 - x\nb setup 0 - x\nc proof 1 a x\nd proof 1 - x\ne odd 1 - x\nf other 1 - x\ng nightly 1 - x";
    let script = format!("STEPS='\n{table}\n'\nROTATING=(odd even)\nrun_proof() {{\n  run c\n}}");
    assert_eq!(steps_that_never_run(&script), ["b", "d", "f"]);
}

#[test]
fn the_tests_and_searches_run_on_every_machine() {
    let tree = the_tree();
    let mut always = steps(&tree.files[SCRIPT]);
    always.retain(|step| step.group == "proof");
    assert_eq!(always.iter().map(|step| step.name).collect::<Vec<_>>(), PROOF);
    assert!(
        !tree.files[".ci/commands.sh"].contains("--budget"),
        "a budget shortens a search on a slow machine"
    );
}

#[test]
fn the_workflow_runs_every_group() {
    let tree = the_tree();
    for name in rotating_groups(&tree.files[SCRIPT]).into_iter().chain(["proof", "--all"]) {
        assert!(tree.files[WORKFLOW].contains(&format!("\"{name}\"")), "no job runs {name}");
    }
}
