//! Tests `.ci/runner.sh` with made-up steps.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

use std::fs;
use std::path::Path;
use std::process::Command;

/// `work` shows that the first failing command ends a step.
const SCRIPT: &str = r#"
set -euo pipefail
STEPS='
tool    setup -     work tool
search  proof -     work search
unit    proof -     work unit
builds  even  tool  work builds
long    odd   -     work long
short   odd   -     work short
'
work() {
  sh -c "[ '$FAULT' != 'fail $1' ] || exit 7"
  if [ "$FAULT" = "interrupt $1" ]; then kill -INT $$; fi
  echo "$1" >>ran
}
run_proof() {
  in_background search
  finish_background
  run unit
}
source "$RUNNER"
main "$@"
"#;

/// The results of a run.
struct Run {
    code: Option<i32>,
    /// The steps that passed, in order.
    steps: String,
    output: String,
}

fn run(arguments: &[&str], fault: &str) -> Run {
    let dir = tempfile::tempdir().unwrap();
    let runner = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/runner.sh");
    // A shell can't trap a signal that it has inherited as ignored.
    test_helpers::signals::restore_for_children();
    let mut bash = Command::new("bash");
    bash.args(["-c", SCRIPT, "run"]).args(arguments).current_dir(&dir);
    let output = bash.env("RUNNER", runner).env("FAULT", fault).output().unwrap();
    let ran = fs::read_to_string(dir.path().join("ran")).unwrap_or_default();
    let steps = ran.lines().collect::<Vec<_>>().join(" ");
    Run { code: output.status.code(), steps, output: String::from_utf8(output.stdout).unwrap() }
}

#[test]
fn the_default_run_is_the_proof() {
    let run = run(&[], "none");
    assert_eq!(run.code, Some(0));
    assert_eq!(run.steps, "search unit");
    assert!(run.output.ends_with("ci: 2 passed, 0 failed\n"), "{}", run.output);
}

#[test]
fn a_step_runs_once_and_after_its_needs() {
    assert_eq!(run(&["short", "even", "odd"], "none").steps, "short tool builds long");
}

#[test]
fn a_failure_in_the_background_fails_the_run() {
    let run = run(&[], "fail search");
    assert_eq!(run.code, Some(1));
    assert!(run.output.contains("FAILED: search (exit code 7)"), "{}", run.output);
    assert!(run.output.ends_with("ci: FAILED: search\nci: 1 passed, 1 failed\n"), "{}", run.output);
}

#[test]
fn a_failure_stops_only_the_steps_that_need_it() {
    let run = run(&["--all"], "fail tool");
    assert_eq!(run.code, Some(1));
    assert_eq!(run.steps, "search unit long short");
    assert!(run.output.contains("ci: skipped: builds\n"), "{}", run.output);
}

#[test]
fn an_interrupt_ends_the_run_even_if_the_step_exits_with_0() {
    let run = run(&["odd"], "interrupt long");
    assert_eq!(run.code, Some(130));
    assert_eq!(run.steps, "long");
}

#[test]
fn an_unknown_name_is_refused() {
    let run = run(&["odd", "nonsense"], "none");
    assert_eq!(run.code, Some(2));
    assert_eq!(run.steps, "");
}
