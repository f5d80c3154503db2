//! A running script, with the commands that have led to its state. A clone continues independently.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::golden::{Language, ScriptError};
use crate::net::Net;
use crate::script::Script;
use crate::violation::Violation;
use crate::words;

/// A script after some commands.
#[derive(Clone, Default)]
pub(super) struct Position {
    pub(super) script: Script,
    /// The commands, one on each line.
    history: String,
    depth: usize,
}

/// The reason why a script can't continue.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Violated(Violation),
    /// An assertion has failed with this message.
    Panicked(String),
}

impl Position {
    /// Runs a command. Skips it if it is impossible here, so that any part of a script is a script, too.
    pub(super) fn run(&mut self, command: &str) -> Result<(), Fault> {
        let words: Vec<&str> = command.split(' ').collect();
        if let ["expire", node, timer] = words[..]
            && self.due(node, timer).is_none()
        {
            return Ok(());
        }
        let outcome = match catch_unwind(AssertUnwindSafe(|| self.script.command(&words, &mut Vec::new()))) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(ScriptError::Unknown(_) | ScriptError::NoMessage)) => return Ok(()),
            Ok(Err(ScriptError::Broken(violation))) => Err(Fault::Violated(violation)),
            Err(payload) => Err(Fault::Panicked(message_of(&*payload))),
        };
        self.script.mute();
        self.history.extend([command, "\n"]);
        self.depth += 1;
        outcome
    }

    fn due(&self, node: &str, timer: &str) -> Option<u64> {
        self.script.net()?.group.due(words::node(node).ok()?, words::timer(timer).ok()?)
    }

    pub(super) fn net(&self) -> &Net {
        self.script.net().expect("the first command starts a group")
    }

    pub(super) fn commands(&self) -> Vec<String> {
        self.history.lines().map(String::from).collect()
    }

    /// Number of commands.
    pub(super) fn depth(&self) -> usize {
        self.depth
    }
}

/// Returns the message of a panic on one line.
fn message_of(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or_default().replace('\n', " ")
}
