//! Runs golden scripts: files that contain commands and their recorded output.
//!
//! `> ` begins a command, and `#` a comment. The lines below a command are its recorded output. [`replay`]
//! runs all commands and returns the file with the new output. A difference is either a bug or a change to
//! review.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use paxos::invariants::Violation;

/// The reason why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptError {
    /// A property was violated.
    Broken(String),
    /// The command is invalid.
    Unknown(String),
}

impl From<Violation> for ScriptError {
    fn from(violation: Violation) -> ScriptError {
        ScriptError::Broken(violation.to_string())
    }
}

impl From<String> for ScriptError {
    fn from(reason: String) -> ScriptError {
        ScriptError::Unknown(reason)
    }
}

/// The command language of a script.
pub trait Language: Default {
    /// Runs a command. `lines` receives its own output.
    ///
    /// # Errors
    /// A violated property, or a mistake in the script.
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError>;

    /// Returns the trace since the last call.
    fn trace(&mut self) -> Vec<String>;

    /// Whether a property was violated. No command runs after that.
    fn broken(&mut self) -> &mut bool;

    /// Runs one line and returns its output.
    fn run(&mut self, line: &str) -> Vec<String> {
        if *self.broken() {
            return vec!["not run".to_string()];
        }
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let quiet = words.first() == Some(&"quiet");
        if quiet {
            words.remove(0);
        }
        let mut output = Vec::new();
        let outcome = self.command(&words, &mut output);
        // The trace comes first, because the command's own output describes the state after it.
        let mut lines = self.trace();
        lines.append(&mut output);
        if quiet {
            lines.clear();
        }
        match outcome {
            Ok(()) => {}
            Err(ScriptError::Broken(violation)) => {
                *self.broken() = true;
                lines.push(format!("violated {violation}"));
            }
            Err(ScriptError::Unknown(reason)) => lines.push(format!("error: {reason}")),
        }
        lines
    }
}

/// Runs a script and returns it with the new output.
pub fn replay<L: Language>(file: &str) -> String {
    let mut script = L::default();
    let mut fresh = String::new();
    for line in file.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            fresh.push_str(line);
            fresh.push('\n');
            for output in script.run(command) {
                fresh.push_str(&output);
                fresh.push('\n');
            }
        } else if line.starts_with('#') || line.is_empty() {
            fresh.push_str(line);
            fresh.push('\n');
        }
    }
    fresh
}

/// Returns the lines around the first difference, or `None` if there is none.
pub fn difference(recorded: &str, fresh: &str) -> Option<String> {
    let (recorded, fresh): (Vec<&str>, Vec<&str>) = (recorded.lines().collect(), fresh.lines().collect());
    let same = recorded.iter().zip(&fresh).take_while(|(a, b)| a == b).count();
    if same == recorded.len() && same == fresh.len() {
        return None;
    }
    let mut text = String::new();
    for line in &recorded[same.saturating_sub(8)..same] {
        let _ = writeln!(text, "   {line}");
    }
    for line in recorded.iter().skip(same).take(6) {
        let _ = writeln!(text, " - {line}");
    }
    for line in fresh.iter().skip(same).take(6) {
        let _ = writeln!(text, " + {line}");
    }
    Some(format!("line {}:\n{text}", same + 1))
}

/// Returns the scripts in a folder, sorted by name.
///
/// # Errors
/// If the folder can't be read.
pub fn scripts(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        files.push(entry?.path());
    }
    files.sort();
    Ok(files)
}

/// Runs all scripts in a folder and returns a description of each difference. With `update`, records the new
/// output.
///
/// # Errors
/// If a file can't be read or written.
pub fn check<L: Language>(folder: &Path, update: bool) -> std::io::Result<Vec<String>> {
    let mut differences = Vec::new();
    for path in scripts(folder)? {
        let recorded = std::fs::read_to_string(&path)?;
        let fresh = replay::<L>(&recorded);
        let broken = fresh.lines().find(|line| line.starts_with("violated ") || line.starts_with("error: "));
        if let Some(line) = broken {
            differences.push(format!("{}: {line}", path.display()));
        }
        match difference(&recorded, &fresh) {
            Some(_) if update => std::fs::write(&path, fresh)?,
            Some(text) => differences.push(format!("{}, {text}", path.display())),
            None => {}
        }
    }
    Ok(differences)
}
