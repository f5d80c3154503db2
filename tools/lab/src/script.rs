//! Scripts as lists of steps, and their text form, which is that of golden scripts.

use exercise::recording::Recording;
use serde::{Deserialize, Serialize};

/// Maximum number of steps of a script.
pub const STEPS_MAX: usize = 1000;
/// Maximum length of a command, in bytes.
pub const LINE_BYTES_MAX: usize = 300;

/// The language of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorldName {
    /// The replicas of one group.
    Consensus,
    /// Groups, the shardmaster and clients.
    Shard,
    /// The two small protocols that come before Paxos in the course.
    Replication,
    /// A learner's solution of an exercise.
    Exercise,
}

impl WorldName {
    /// The worlds that have golden scripts.
    pub const ALL: [WorldName; 3] = [WorldName::Consensus, WorldName::Shard, WorldName::Replication];

    /// Returns the name in lessons, which is also that of the folder with its golden scripts.
    pub fn name(self) -> &'static str {
        match self {
            WorldName::Consensus => "consensus",
            WorldName::Shard => "shard",
            WorldName::Replication => "replication",
            WorldName::Exercise => "exercise",
        }
    }

    /// Finds a world by its name.
    pub fn named(name: &str) -> Option<WorldName> {
        WorldName::ALL.into_iter().chain([WorldName::Exercise]).find(|world| world.name() == name)
    }
}

/// A list of commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// Their language.
    pub world: WorldName,
    /// The commands.
    pub steps: Vec<Step>,
    /// The comments after the last command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tail: Vec<String>,
}

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Its text.
    pub line: String,
    /// The comments and empty lines before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl Script {
    /// Reads a golden script, without its recorded output. If no line begins with `> `, each one is a command.
    ///
    /// # Errors
    /// If the script exceeds a limit.
    pub fn parse(world: WorldName, text: &str) -> Result<Script, String> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if text.contains('\0') {
            return Err("this isn't UTF-8 text: it contains NUL characters".to_string());
        }
        let is_golden = text.lines().any(|line| line.starts_with("> "));
        let mut script = Script { world, steps: Vec::new(), tail: Vec::new() };
        for line in text.lines().map(|line| if is_golden { line } else { line.trim() }) {
            if is_note(line) {
                script.tail.push(line.to_string());
            } else if let Some(command) = if is_golden { line.strip_prefix("> ") } else { Some(line) } {
                script
                    .steps
                    .push(Step { line: command.to_string(), notes: std::mem::take(&mut script.tail) });
            }
        }
        // Every branch of a session has the first step, and needs the recorded answers.
        let recording = script.take_recording();
        if let Some(first) = script.steps.first_mut() {
            first.notes.extend(recording);
        }
        script.validate()?;
        Ok(script)
    }

    /// Removes the comments that record a program's answers, and returns them.
    pub(crate) fn take_recording(&mut self) -> Vec<String> {
        let is_record = |note: &mut String| self.world == WorldName::Exercise && Recording::has_line(note);
        let notes = self.steps.iter_mut().map(|step| &mut step.notes).chain([&mut self.tail]);
        notes.flat_map(|notes| notes.extract_if(.., is_record)).collect()
    }

    /// Appends a command.
    pub fn push(&mut self, line: &str) {
        self.steps.push(Step { line: line.to_string(), notes: Vec::new() });
    }

    /// Checks the limits, and that the text form has the same commands.
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.steps.len() > STEPS_MAX {
            return Err(format!("the laboratory runs at most {STEPS_MAX} commands"));
        }
        for (number, step) in (1..).zip(&self.steps) {
            if step.line.len() > LINE_BYTES_MAX {
                return Err(format!("command {number} is longer than {LINE_BYTES_MAX} bytes"));
            } else if has_control(&step.line) {
                return Err(format!("command {number} contains a control character"));
            }
        }
        let mut notes = self.steps.iter().flat_map(|step| &step.notes).chain(&self.tail);
        if notes.any(|note| !is_note(note) || has_control(note)) {
            return Err("a comment must begin with # and contain no control character".to_string());
        }
        Ok(())
    }

    /// Returns the text, with these outputs below the commands.
    pub(crate) fn text(&self, outputs: &[Vec<String>]) -> String {
        let mut lines = Vec::new();
        for (step, output) in self.steps.iter().zip(outputs) {
            lines.extend(step.notes.iter().cloned());
            lines.push(format!("> {}", step.line));
            // The lines of a learner's stack trace must not become commands or comments.
            let indent = if self.world == WorldName::Exercise { "\n  " } else { "\n" };
            lines.extend(output.iter().map(|line| line.replace('\n', indent)));
        }
        lines.iter().chain(&self.tail).map(|line| format!("{line}\n")).collect()
    }
}

fn is_note(line: &str) -> bool {
    line.is_empty() || line.starts_with('#')
}

fn has_control(line: &str) -> bool {
    line.chars().any(|c| c.is_control() && c != '\t')
}
