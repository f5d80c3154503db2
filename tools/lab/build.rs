//! Rebuilds the engine when a file that is compiled into it changes.

fn main() {
    for folder in ["docs/guide/lessons", "docs/guide/puzzles", "tests/golden"] {
        println!("cargo::rerun-if-changed=../../{folder}");
    }
}
