//! The conditions that say when a task is done.

use scripted::golden::command_words;

use crate::script::Script;
use crate::view::View;

/// A line of an `until` block.
#[derive(Debug)]
pub(super) struct Condition {
    negated: bool,
    subject: Subject,
    words: Vec<String>,
}

/// The lines in which a condition looks for its words.
#[derive(Debug)]
enum Subject {
    Trace,
    Commands,
    Violation,
    Bug,
    Row(String),
    Cells(String),
    Pending(String),
}

impl Condition {
    pub(super) fn parse(line: &str) -> Result<Condition, String> {
        let mut words = split(line).map(String::from).peekable();
        let negated = words.next_if(|word| word == "not").is_some();
        let first = words.next().unwrap_or_default();
        let mut row = || words.next().ok_or(format!("`{line}` names no row"));
        let subject = match first.as_str() {
            "trace" => Subject::Trace,
            "ran" => Subject::Commands,
            "broken" => Subject::Violation,
            "bug" => Subject::Bug,
            "row" => Subject::Row(row()?),
            "cell" => Subject::Cells(row()?),
            "pending" => Subject::Pending(row()?),
            _ => return Err(format!("`{line}` is no condition")),
        };
        Ok(Condition { negated, subject, words: words.collect() })
    }

    pub(super) fn holds(&self, script: &Script, view: &View) -> bool {
        let row = |name: &str| view.rows.iter().find(|row| row.name == name).into_iter();
        let lines: Vec<String> = match &self.subject {
            Subject::Trace => view.trace.clone(),
            Subject::Commands => {
                script.steps.iter().map(|step| command_words(&step.line).0.join(" ")).collect()
            }
            Subject::Violation => {
                view.violation.iter().map(|v| format!("{} {}", v.property, v.text)).collect()
            }
            Subject::Bug => vec![view.bug.unwrap_or("off").to_string()],
            Subject::Row(name) => {
                row(name).map(|row| format!("{} {}", row.role, row.facts.join(" "))).collect()
            }
            Subject::Cells(name) => {
                let cells = row(name).flat_map(|row| &row.cells);
                cells
                    .map(|cell| format!("{} {} {} {}", cell.label, cell.text, cell.meaning, cell.note))
                    .collect()
            }
            Subject::Pending(name) => {
                let pending = row(name).flat_map(|row| &row.pending);
                pending.map(|pending| format!("{} {}", pending.title, pending.detail)).collect()
            }
        };
        lines.iter().any(|line| self.occurs_in(line)) != self.negated
    }

    /// Whether the line has the condition's words, in their order.
    fn occurs_in(&self, line: &str) -> bool {
        let mut found = split(line);
        self.words.iter().all(|word| found.any(|other| other == word))
    }
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "[](){},\"".contains(c)).filter(|word| !word.is_empty())
}
