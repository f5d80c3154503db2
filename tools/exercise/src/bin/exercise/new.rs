//! `list` and `new`: the statements, and a folder to work in.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use exercise::Exercise;
use exercise::sources::{Language, Variant, source};

use crate::quoted;

/// The statements, in the order of [`Exercise::ALL`].
const STATEMENTS: [&str; 6] = [
    include_str!("../../../../../docs/guide/exercises/once.md"),
    include_str!("../../../../../docs/guide/exercises/backup.md"),
    include_str!("../../../../../docs/guide/exercises/paxos.md"),
    include_str!("../../../../../docs/guide/exercises/store.md"),
    include_str!("../../../../../docs/guide/exercises/move.md"),
    include_str!("../../../../../docs/guide/exercises/commit.md"),
];

/// The empty table keeps the package out of a workspace around it.
const MANIFEST: &str = r#"[package]
name = "solution"
version = "0.1.0"
edition = "2024"

[dependencies]
serde = { version = "1", features = ["derive"] }
serde_json = "1"

[profile.dev]
opt-level = 1

[workspace]
"#;

pub(crate) fn list() -> String {
    let line = |exercise: Exercise| {
        let effort = STATEMENTS[exercise as usize]
            .split("**Effort:** ")
            .nth(1)
            .and_then(|text| text.split('.').next());
        format!("{:8}{:21}{}\n", exercise.name(), exercise.title(), effort.unwrap_or_default())
    };
    Exercise::ALL.map(line).concat()
        + "\nBegin with any of them: cargo exercise new paxos --language python my-paxos"
}

/// Writes the files, and returns the next steps. Never overwrites a file.
pub(crate) fn write(
    exercise: Exercise,
    language: Language,
    variant: Variant,
    folder: &Path,
) -> Result<String> {
    let name = exercise.name();
    ensure!(
        language != Language::Rust || variant == Variant::Starter,
        "Rust has only starters; choose python or javascript"
    );
    let source =
        source(exercise, language, variant).context("the clone's folder `exercises` was moved or changed")?;
    let program = folder.join(format!("{name}.{}", language.extension()));
    let manifest = folder.join("Cargo.toml");
    let (command, mut files) = match language {
        Language::Python => (format!("python3 {}", quoted(&program)), vec![(program, source.text())]),
        Language::JavaScript => (format!("node {}", quoted(&program)), vec![(program, source.text())]),
        Language::Rust => (
            format!("cargo run --manifest-path {}", quoted(&manifest)),
            vec![
                (folder.join("src/main.rs"), source.own),
                (folder.join("src/node.rs"), source.given),
                (manifest, MANIFEST.to_string()),
            ],
        ),
    };
    for (path, _) in &files {
        ensure!(path.symlink_metadata().is_err(), "{} already exists; choose another folder", quoted(path));
    }
    let statement = folder.join(format!("{name}.md"));
    if statement.symlink_metadata().is_err() {
        // The links must still lead into the repository.
        let root = env!("CARGO_MANIFEST_DIR").trim_end_matches("/tools/exercise").replace(' ', "%20");
        files.push((
            statement.clone(),
            STATEMENTS[exercise as usize].replace("](", &format!("]({root}/docs/guide/exercises/")),
        ));
    }
    for (path, text) in &files {
        let written =
            fs::create_dir_all(path.parent().unwrap_or(folder)).and_then(|()| fs::write(path, text));
        written.with_context(|| format!("cannot write {}", quoted(path)))?;
    }
    Ok(format!(
        "Read {}, and edit {}. Then run:\n\n  cargo exercise {name} -- {command}",
        quoted(statement),
        quoted(&files[0].0)
    ))
}
