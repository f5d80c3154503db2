//! `model check` and `model walk` as scripts use them: exit codes, JSON, limits, and the numbers of states.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::NamedTempFile;

fn counts(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a temporary file");
    fs::write(&file, text).expect("the file is written");
    file
}

fn command(arguments: &str, counts: &NamedTempFile) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_model"));
    command.arg("check").args(arguments.split(' ')).arg("--counts").arg(counts.path());
    command
}

fn run(arguments: &str, counts: &NamedTempFile) -> Output {
    command(arguments, counts).output().expect("the program starts")
}

/// The JSON of a check that must have this exit code.
fn json(output: &Output, code: i32) -> Value {
    assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("stdout is one JSON object")
}

#[test]
fn a_changed_number_has_its_own_exit_code_until_it_is_recorded() {
    let file = counts("\u{feff}consensus 5\r\n\r\nnaive-replication\t71\r\nremoved 9\r\n");
    let changed = json(&run("naive-replication -o json", &file), 4);
    assert_eq!(changed["status"], "changed");
    assert_eq!(changed["models"][0]["recorded_states"], 71);
    assert_eq!(changed["models"][0]["states"], 72);

    assert_eq!(json(&run("naive-replication --update -o json", &file), 0)["updated"], true);
    assert!(fs::read_to_string(&file).unwrap().ends_with(".\nconsensus 5\nnaive-replication 72\n"));
    assert_eq!(json(&run("naive-replication --update -o json", &file), 0)["updated"], false);
    let text = String::from_utf8(run("naive-replication", &file).stdout).unwrap();
    assert!(text.ends_with("naive-replication: exhausted, 72 states, all properties hold\n"), "{text}");
}

#[test]
fn a_new_model_counts_as_changed() {
    let result = json(&run("naive-replication -o json", &counts("")), 4);
    assert_eq!(result["models"][0]["recorded_states"], Value::Null);
}

#[test]
fn a_search_stops_at_a_limit_and_records_nothing() {
    for (limit, value) in [("budget", "0s"), ("memory", "1MiB")] {
        let file = counts("deep-five 1\n");
        let result = json(&run(&format!("deep-five --{limit} {value} --update -o json"), &file), 10);
        assert_eq!(result["status"], "undecided");
        assert_eq!(result["models"][0]["stopped_by"], limit);
        assert_eq!(result["models"][0]["properties"][0]["verdict"], "holds so far");
        assert_eq!(fs::read_to_string(&file).unwrap(), "deep-five 1\n");
    }
}

#[test]
fn a_signal_keeps_the_results_so_far() {
    let file = counts("");
    let mut command = command("naive-replication deep --update -o json", &file);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().starts_with("naive-replication: exhausted")));
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(json(&child.wait_with_output().unwrap(), 130)["status"], "interrupted");
    assert!(fs::read_to_string(&file).unwrap().ends_with(".\nnaive-replication 72\n"));
}

#[test]
fn mistakes_are_refused_before_the_search() {
    for (arguments, file, code, message) in [
        ("deep", "consensus 1\n<<<<<<< HEAD\n", 1, "line 2 isn't a name and a number"),
        ("deep", "consensus 1\nconsensus 2\n", 1, "line 2 repeats"),
        ("deep --memory 12", "", 2, "with a unit"),
        ("deep --update --mutant canary", "", 2, "cannot be used with"),
        ("deep consensu", "", 2, "no model is called consensu"),
    ] {
        let output = run(arguments, &counts(file));
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{error}");
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn every_listed_model_has_a_recorded_number() {
    let output = Command::new(env!("CARGO_BIN_EXE_model")).args(["list", "-o", "json"]).output().unwrap();
    let list = json(&output, 0);
    let models = list["models"].as_array().unwrap();
    assert_eq!(models.len(), model::catalog::with_deep().len());
    for model in models {
        assert!(model["states"].is_u64(), "run `model check {} --update`", model["name"]);
    }
}

#[test]
fn a_walk_repeats_with_its_seed_and_ends_at_either_limit() {
    let walk = |arguments: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_model")).args(arguments.split(' ')).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(0), "{text}");
        text
    };
    let first = walk("walk --seed 1 --runs 30");
    assert!(first.contains("walk: 30 runs"), "{first}");
    assert_eq!(walk("walk --seed 1 --runs 30"), first);
    assert!(walk("walk --budget 0s").contains("walk: 0 runs"));
}
