//! Rebuilds the package when a file changes that it compiles in.

fn main() {
    println!("cargo::rerun-if-changed=../../exercises");
}
