//! Runs the golden files of the console: traces of nodes, with the lives and pictures that follow from them.
//! `cargo x record pages` records them again. Review the differences.
//!
//! A line that begins with `> ` is an event or a command, `#` begins a comment, and everything else is output.
//! The events look like those of `kvctl trace`, with the time in milliseconds before them.

use std::path::{Path, PathBuf};

use crate::script::Script;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/views")
}

/// Runs a file and returns it with the new output.
fn replay(file: &str) -> String {
    let mut script = Script::default();
    let mut fresh = String::new();
    for line in file.lines() {
        let output = match line.strip_prefix("> ") {
            Some(command) => script.run(command),
            None if line.starts_with('#') || line.is_empty() => Vec::new(),
            None => continue,
        };
        for line in std::iter::once(line).chain(output.iter().map(String::as_str)) {
            fresh.push_str(line.trim_end());
            fresh.push('\n');
        }
    }
    fresh
}

fn is_update() -> bool {
    std::env::var_os("UPDATE_EXPECTED").is_some()
}

/// Compares a file with its new content, or records it.
pub(crate) fn check(path: &Path, fresh: &str) {
    let recorded = std::fs::read_to_string(path).unwrap_or_default();
    if is_update() && recorded != fresh {
        std::fs::write(path, fresh).expect("golden files can be written");
    } else if recorded != fresh {
        let same = recorded.lines().zip(fresh.lines()).take_while(|(a, b)| a == b).count();
        let before = recorded.lines().nth(same);
        let after = fresh.lines().nth(same);
        panic!("{}, line {}:\n - {before:?}\n + {after:?}", path.display(), same + 1);
    }
}

#[test]
fn golden_files_match_their_replay() {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() >= 5, "the golden files are missing");
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        let fresh = replay(&text);
        assert!(!fresh.contains("\nerror: "), "{}:\n{fresh}", path.display());
        check(&path, &fresh);
    }
}
