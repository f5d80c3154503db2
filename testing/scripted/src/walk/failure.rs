//! Shrinks the commands of a failed run, and records them as a golden script.

use std::fmt;

use paxos::mutants::Mutant;

use super::position::{Fault, Position};
use crate::golden;
use crate::script::Script;

/// Commands whose last one violates a property, or fails an assertion.
#[derive(Clone, Debug)]
pub struct Failure {
    commands: Vec<String>,
    fault: Fault,
}

impl Failure {
    pub(super) fn new(position: &Position, fault: Fault) -> Failure {
        Failure { commands: position.commands(), fault }
    }

    /// The violated property, or `None` for an assertion.
    pub fn property(&self) -> Option<&'static str> {
        match &self.fault {
            Fault::Violated(violation) => Some(violation.property),
            Fault::Panicked(_) => None,
        }
    }

    /// Removes commands until each remaining one is needed to violate the same property.
    pub fn shrink(&mut self) {
        loop {
            let before = self.commands.len();
            for length in [64, 16, 4, 2, 1] {
                self.remove_ranges(length);
            }
            if self.commands.len() == before {
                return;
            }
        }
    }

    fn remove_ranges(&mut self, length: usize) {
        // The first command starts the group.
        let mut start = 1;
        while start + length < self.commands.len() {
            let rest = self.commands[..start].iter().chain(&self.commands[start + length..]);
            match replay(rest) {
                Some(shorter) if shorter.property() == self.property() => *self = shorter,
                Some(_) | None => start += length,
            }
        }
    }

    /// Returns the script with its output. `bug` is the seeded bug that is on.
    pub fn script(&self, bug: Option<Mutant>) -> String {
        let mut lines = vec![format!("# A random walk has {self}\n")];
        lines.extend(self.commands.iter().map(|command| format!("> {command}\n")));
        // A command that panics has no output.
        let unrecorded = lines.pop_if(|_| self.property().is_none());
        if let Some(bug) = bug {
            lines.insert(lines.len().min(2), format!("> bug {bug}\n"));
        }
        golden::replay::<Script>(&lines.concat()) + &unrecorded.unwrap_or_default()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fault {
            Fault::Violated(violation) => write!(f, "violated {violation}"),
            Fault::Panicked(message) => write!(f, "failed an assertion: {message}"),
        }
    }
}

fn replay<'a>(mut commands: impl Iterator<Item = &'a String>) -> Option<Failure> {
    let mut position = Position::default();
    let fault = commands.find_map(|command| position.run(command).err())?;
    Some(Failure::new(&position, fault))
}
