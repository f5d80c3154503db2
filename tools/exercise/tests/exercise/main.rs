//! Tests of `cargo exercise`. They need `python3` and `node`. The laboratory's tests judge the typical mistakes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod commands;
mod compatibility;
mod programs;
mod solutions;

use std::path::Path;
use std::process::Command;

fn command(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_exercise"));
    command.current_dir(folder);
    command
}

/// Returns the exit code and both outputs.
fn exercise(folder: &Path, args: &[&str]) -> (i32, String) {
    let output = command(folder).args(args).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Judges with a timeout that no slow machine reaches.
fn judge(folder: &Path, name: &str, args: &[&str]) -> (i32, String) {
    exercise(folder, &[&[name, "--timeout", "10m"], args].concat())
}

#[track_caller]
fn assert_says((code, text): &(i32, String), expected_code: i32, parts: &[&str]) {
    assert_eq!(*code, expected_code, "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} isn't in:\n{text}");
    }
}
