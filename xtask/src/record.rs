//! `cargo x record`: runs the tests that compare files with the code, and lets them write these files instead.

use std::ffi::OsString;

use crate::{cargo_path, in_root, run, usage_error};

pub(crate) const HELP: &str = "\
Changes source files; review the differences. Without a name, it records all parts:
  protocol   the code that is generated from crates/wire/proto
  scripts    the golden scripts, without building the server
  pages      the reference pages, the excerpts in the docs, and the scripts of the console's views
  gateway    the reference of the Redis gateway; needs a C++ compiler
  models     the numbers of states, except those of the deep models
  bugs       the table of seeded bugs
  lab        the laboratory's charts and banners
  console    the console's pages; needs the tools of `cargo x ci browsers page-tools`";

/// The commands of each part. Later parts read the files of earlier ones.
const COMMANDS: &[(&str, &str)] = &[
    ("protocol", "cargo test -p wire-codegen"),
    ("scripts", "cargo test --test golden"),
    (
        "pages",
        "cargo test --workspace --exclude kvredis --exclude wire-codegen --tests -- reference:: excerpts:: golden::",
    ),
    ("gateway", "cargo test --workspace --exclude wire-codegen --bin kvredis reference::"),
    (
        "models",
        "cargo run --config .ci/optimized.toml --features model/mutants --bin model -- check all --budget 1h --update",
    ),
    ("bugs", "cargo test --config .ci/optimized.toml --features model/mutants --test mutants"),
    ("lab", "cargo test --manifest-path tools/lab/Cargo.toml --target-dir target/lab --workspace --test lab"),
    ("console", "node --test tests/console/snapshots.test.mjs"),
];

pub(crate) fn record(parts: &[OsString]) -> Result<(), u8> {
    let is_known = |part: &OsString| COMMANDS.iter().any(|(name, _)| part == name);
    if !parts.iter().all(is_known) {
        return usage_error(&format!("usage: cargo x record [PART...]\n\n{HELP}\n"));
    }
    for (name, line) in COMMANDS {
        if parts.is_empty() || parts.iter().any(|part| part == name) {
            let words: Vec<&str> = line.split(' ').collect();
            let program = if words[0] == "cargo" { cargo_path() } else { words[0].into() };
            run(in_root(program, &words[1..]).env("UPDATE_EXPECTED", "1"))?;
        }
    }
    Ok(())
}
