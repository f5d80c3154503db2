//! Tests the command line of `sim`. For the build with seeded bugs, run `cargo test --profile sim -p testkit
//! --features mutants --test sim`.

use std::ops::Range;
use std::process::{Command, Output};

use testkit::plan::draw;

/// The first two consecutive seeds with light plans. Other plans take long without optimization.
fn light_seeds() -> Range<u64> {
    let mut pairs = (0..).map(|first| first..first + 2);
    pairs.find(|pair| pair.clone().all(|seed| draw(seed).is_light())).expect("the seeds don't end")
}

fn sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().expect("the binary starts")
}

#[test]
fn a_name_that_is_none_is_answered_with_those_that_are() {
    let output = sim(&["--seeds", "0..2", "--mutant", "hole-skiped"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("hole-skipped"));
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn no_seed_begins_after_the_budget_and_those_that_ran_are_named() {
    let none = sim(&["--seeds", "7..9", "--budget", "0s"]);
    let stdout = String::from_utf8_lossy(&none.stdout);
    assert!(stdout.starts_with("seeds 7..7 of 7..9 "), "{stdout}");
    assert!(stdout.contains("\n0 runs"), "{stdout}");
    let seeds = format!("{:?}", light_seeds());
    let all = sim(&["--seeds", &seeds, "--budget", "5m"]);
    let stdout = String::from_utf8_lossy(&all.stdout);
    assert!(stdout.starts_with(&format!("seeds {seeds} of {seeds} ")), "{stdout}");
    assert!(stdout.contains("\n2 runs"), "{stdout}");
    assert_eq!(sim(&["--seed", "7", "--budget", "5m"]).status.code(), Some(2), "for many seeds only");
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_last_lines_name_the_seeds_that_failed() {
    let seeds = light_seeds();
    let stdout = String::from_utf8(sim(&["--seeds", &format!("{seeds:?}"), "--canary"]).stdout).unwrap();
    let failed = |seed: u64| format!("canary failed: cargo x replay sim {seed} --canary\n");
    assert!(
        stdout.ends_with(&format!("\n2 violations\n{}{}", failed(seeds.start), failed(seeds.start + 1))),
        "{stdout}"
    );
}

#[cfg(feature = "mutants")]
#[test]
fn a_failing_seed_is_printed_with_its_replay_command() {
    let output = sim(&["--seeds", "0..4", "--mutant", "caught-up-is-vote", "--jobs", "1"]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let failed = stdout.lines().find(|line| line.starts_with("seed ")).unwrap_or_else(|| panic!("{stdout}"));
    let seed = failed.split([' ', ':']).nth(1).unwrap_or_default();
    let replay = format!("cargo x replay sim {seed} --mutant caught-up-is-vote");
    assert!(failed.contains(": P"), "{stdout}");
    assert!(stdout.lines().any(|line| line.ends_with(&replay)), "{stdout}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(sim(&["--seed", seed]).status.code(), Some(0), "without the bug");
}
