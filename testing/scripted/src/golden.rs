//! Runs golden scripts: files that contain commands and their recorded output.
//!
//! `> ` begins a command, and `#` a comment. The lines below a command are its recorded output. [`replay`]
//! runs all commands and returns the file with the new output. A difference is either a bug or a change to
//! review.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use paxos::mutants::Mutant;

use crate::violation::Violation;

/// The reason why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptError {
    /// A property was violated.
    #[error("violated {0}")]
    Broken(Violation),
    /// The command is invalid.
    #[error("error: {0}")]
    Unknown(String),
    /// The command selects no message. `quiet` hides this, so that a script can deliver a message that is only
    /// sent with a seeded bug.
    #[error("error: no such message is queued")]
    NoMessage,
}

impl From<Violation> for ScriptError {
    fn from(violation: Violation) -> ScriptError {
        ScriptError::Broken(violation)
    }
}

impl From<String> for ScriptError {
    fn from(reason: String) -> ScriptError {
        ScriptError::Unknown(reason)
    }
}

/// The state that scripts of all languages have.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunState {
    /// Whether a property was violated. No command runs after that.
    pub broken: bool,
    /// The seeded bug that is on while commands run.
    pub bug: Option<Mutant>,
    /// The index of the running command. Callers set it if they show the steps that evidence names.
    pub step: usize,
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

    /// Returns the state that scripts of all languages have.
    fn state(&mut self) -> &mut RunState;

    /// Runs a command, or switches a seeded bug with `bug NAME` or `bug off`. Returns the output and the outcome.
    fn execute(&mut self, words: &[&str]) -> (Vec<String>, Result<(), ScriptError>) {
        if let ["bug", name] = words {
            return (Vec::new(), bug(name).map(|bug| self.state().bug = bug).map_err(ScriptError::Unknown));
        }
        #[cfg(feature = "mutants")]
        let _on = self.state().bug.filter(|bug| !paxos::mutants::is_on(*bug)).map(paxos::mutants::switch_on);
        let mut output = Vec::new();
        let outcome = self.command(words, &mut output);
        self.state().broken |= matches!(outcome, Err(ScriptError::Broken(_)));
        // The trace comes first, because the command's own output describes the state after it.
        let mut lines = self.trace();
        lines.append(&mut output);
        (lines, outcome)
    }

    /// Runs one line and returns its output.
    fn run(&mut self, line: &str) -> Vec<String> {
        if self.state().broken {
            return vec!["not run".to_string()];
        }
        let (words, quiet) = command_words(line);
        let (mut lines, outcome) = self.execute(&words);
        if quiet {
            lines.clear();
        }
        let error = outcome.err().filter(|error| !quiet || *error != ScriptError::NoMessage);
        lines.extend(error.map(|error| error.to_string()));
        lines
    }
}

/// Returns the words of a command without the prefix `quiet`, and whether it has this prefix.
pub fn command_words(line: &str) -> (Vec<&str>, bool) {
    let mut words = line.split_whitespace().peekable();
    let quiet = words.next_if_eq(&"quiet").is_some();
    (words.collect(), quiet)
}

fn bug(name: &str) -> Result<Option<Mutant>, String> {
    match name {
        "off" => Ok(None),
        _ if cfg!(feature = "mutants") => {
            Mutant::named(name).map(Some).ok_or(format!("{name} is no seeded bug"))
        }
        _ => Err("this build has no seeded bugs; open the script with `cargo lab FILE`".to_string()),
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
