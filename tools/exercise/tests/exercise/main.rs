//! Tests of `cargo exercise`. They need `python3` and `node`. The laboratory's tests judge the typical mistakes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod commands;
mod compatibility;
mod programs;
mod reports;
mod solutions;
mod styles;

use std::path::Path;
use std::process::Command;

use exercise::sources::{Language, program};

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

/// Judges a Python program of `exercises/` after some replacements.
fn judge_edited(stem: &str, options: &str, edits: &[(&str, &str)]) -> (i32, String) {
    let mut text = program(stem, Language::Python).unwrap().text();
    for (old, new) in edits {
        assert!(text.contains(old), "{old}");
        text = text.replace(old, new);
    }
    judge_text(stem, options, Language::Python, &text)
}

/// Judges a program for the exercise with which `stem` begins.
fn judge_text(stem: &str, options: &str, language: Language, text: &str) -> (i32, String) {
    let command =
        if language == Language::Python { ["--", "python3", "-c", text] } else { ["--", "node", "-e", text] };
    let args: Vec<_> = options.split_whitespace().chain(command).collect();
    let (code, report) = judge(tempfile::tempdir().unwrap().path(), stem.split('_').next().unwrap(), &args);
    // The last line repeats the program.
    (code, report.split("See it in the laboratory").next().unwrap().to_string())
}

#[track_caller]
fn assert_says((code, text): &(i32, String), expected_code: i32, parts: &[&str]) {
    assert_eq!(*code, expected_code, "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} isn't in:\n{text}");
    }
}
