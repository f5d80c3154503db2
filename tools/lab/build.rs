//! Prepares the texts that are compiled into the engine: the golden scripts, and the lines of the shipped code that seeded
//! bugs change. Rebuilds the engine when one of its texts changes.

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
    for world in ["consensus", "shard", "replication"] {
        copy_scripts(&Path::new(ROOT).join("tests/golden").join(world), &Path::new(&out).join(world))?;
    }
    fs::write(Path::new(&out).join("excerpts.rs"), format!("&[{}]", excerpts.join(",\n")))
}

/// Copies golden scripts without their output. The engine computes that anew, and it would only add to the download.
fn copy_scripts(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let bytes = fs::read(entry.path())?;
        let text = String::from_utf8_lossy(&bytes);
        let is_input = |line: &&str| line.starts_with(['>', '#']) || line.trim().is_empty();
        let script: String = text.split_inclusive('\n').filter(is_input).collect();
        fs::write(to.join(entry.file_name()), script)?;
    }
    Ok(())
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
