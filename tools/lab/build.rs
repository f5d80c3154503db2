//! Collects the lines of the shipped code that seeded bugs change, and rebuilds the engine when a file that is
//! compiled into it changes.

use std::path::Path;
use std::{env, fs, io};

const ROOT: &str = "../..";
/// Maximum number of lines on each side of a seeded bug.
const CONTEXT_MAX: usize = 8;

fn main() -> io::Result<()> {
    let sources = ["crates/paxos/src", "crates/kvstore/src", "crates/shardmaster/src"];
    let texts = ["docs/guide/lessons", "docs/guide/puzzles", "tests/golden", "tools/lab/recordings"];
    for folder in texts.iter().chain(&sources) {
        println!("cargo::rerun-if-changed={ROOT}/{folder}");
    }
    let mut excerpts = Vec::new();
    for folder in sources {
        collect(folder, &mut excerpts)?;
    }
    excerpts.sort();
    let out = env::var_os("OUT_DIR").unwrap_or_default();
    fs::write(Path::new(&out).join("excerpts.rs"), format!("&[{}]", excerpts.join(",\n")))
}

/// Adds an expression of the type `(Mutant, Excerpt)` for each seeded bug in a file or folder.
fn collect(path: &str, excerpts: &mut Vec<String>) -> io::Result<()> {
    let full = Path::new(ROOT).join(path);
    if full.is_dir() {
        for entry in fs::read_dir(full)? {
            collect(&format!("{path}/{}", entry?.file_name().display()), excerpts)?;
        }
    } else if path.ends_with(".rs") {
        let text = fs::read_to_string(full)?;
        let lines: Vec<&str> = text.lines().collect();
        for (index, line) in lines.iter().enumerate() {
            for rest in line.split("Mutant::").skip(1).filter(|_| !path.ends_with("mutants.rs")) {
                let bug: String = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
                // An empty line ends a function.
                let is_near =
                    |other: &usize| other.abs_diff(index) <= CONTEXT_MAX && !lines[*other].is_empty();
                let first = (0..=index).rev().take_while(is_near).last().unwrap_or(index);
                let last = (index..lines.len()).take_while(is_near).last().unwrap_or(index);
                let fields = format!(
                    "first: {}, marked: {}, lines: &{:?}",
                    first + 1,
                    index + 1,
                    &lines[first..=last]
                );
                excerpts.push(format!("(Mutant::{bug}, Excerpt {{ file: {path:?}, {fields} }})"));
            }
        }
    }
    Ok(())
}
