//! Starters fail with a helpful sentence, and correct solutions pass.

use std::path::Path;

use exercise::Exercise;

use crate::{assert_says, exercise, judge, judge_edited};

const INTERPRETERS: [[&str; 3]; 2] = [["python", "python3", "py"], ["javascript", "node", "mjs"]];

#[test]
fn every_starter_fails_with_the_same_sentence_in_all_languages() {
    let sentences = [
        "took effect more than once",
        "took effect more than once",
        "All clients must be told the same value",
        "so it was lost, or the reply is stale",
        "so it was lost, or the reply is stale",
        "No balance may fall below 0",
    ];
    for (name, sentence) in Exercise::ALL.map(Exercise::name).into_iter().zip(sentences) {
        let folder = tempfile::tempdir().unwrap();
        for [language, interpreter, extension] in INTERPRETERS {
            let file = format!("mine/{name}.{extension}");
            let written = exercise(folder.path(), &["new", name, "--language", language, "mine"]);
            assert_says(&written, 0, &[&format!("cargo exercise {name} -- {interpreter} {file}")]);
            assert_says(&judge(folder.path(), name, &["--", interpreter, &file]), 9, &[sentence]);
        }
        // `cargo test` builds the examples, unless it selects a target.
        let rust =
            Path::new(env!("CARGO_BIN_EXE_exercise")).with_file_name(format!("examples/{name}_starter"));
        assert_says(&judge(folder.path(), name, &["--", rust.to_str().unwrap()]), 9, &[sentence]);
    }
}

/// `EXERCISE_OPTIONS` has further options, such as `--runs 20000 --seed 5`.
fn check_references([language, interpreter, extension]: [&str; 3]) {
    let options = std::env::var("EXERCISE_OPTIONS").unwrap_or_default();
    for name in Exercise::ALL.map(Exercise::name) {
        let folder = tempfile::tempdir().unwrap();
        exercise(folder.path(), &["new", name, "--reference", "--language", language, "."]);
        let file = format!("{name}.{extension}");
        let args: Vec<_> = options.split_whitespace().chain(["--", interpreter, &file]).collect();
        let verdict = judge(folder.path(), name, &args);
        println!("{file} {options}\n{}", verdict.1);
        assert_says(&verdict, 0, &["PASSED"]);
    }
}

#[test]
fn the_references_in_python_pass() {
    check_references(INTERPRETERS[0]);
}

#[test]
fn the_references_in_javascript_pass() {
    check_references(INTERPRETERS[1]);
}

#[test]
fn solutions_that_count_ticks_make_progress() {
    let slow = r#"
def slow(node, src, body):
    if body["type"] == "timer":
        node.state["ticks"] = (node.state.get("ticks", 0) + 1) % 20
        if node.state["ticks"]:
            return node.set_timer(body["name"])
    step(node, src, body)
run(slow)
"#;
    for name in ["once", "backup", "store", "move", "commit"] {
        assert_says(&judge_edited(name, "--runs 100", &[("\nrun(step)\n", slow)]), 0, &["PASSED"]);
    }
}

#[test]
fn proposers_that_retry_without_backoff_make_progress() {
    let eager = r#"
def eager(node, src, body):
    if body["type"] in ("prepare", "accept") and body["ballot"] < node.disk["promised"]:
        node.send(src, {"type": "rejected", "ballot": body["ballot"]})
    elif body["type"] == "rejected" and body["ballot"] == node.state["ballot"]:
        begin_ballot(node, node.state["client"], node.state)
    else:
        step(node, src, body)
run(eager)
"#;
    for options in ["--runs 300", "--runs 100 --nodes 5"] {
        assert_says(&judge_edited("paxos", options, &[("\nrun(step)\n", eager)]), 0, &["PASSED"]);
    }
}
