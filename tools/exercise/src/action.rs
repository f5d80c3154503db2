//! The commands of a script. `docs/reference/exercises.md` describes them.

use std::fmt;
use std::rc::Rc;

use crate::operation::Operation;
use crate::setting::{Exercise, KEYS, Name};

/// The commands, for a learner who mistyped one.
pub const HELP: &str = "call CLIENT NODE REQUEST, retry CLIENT NODE, deliver|drop|duplicate FROM->TO TYPE [N], \
    deliver all [but NODE], drop all, timer|timeout NODE NAME, crash|restart|suspect NODE, move KEY GROUP, \
    keep only GROUP, settle";

/// One event.
#[derive(Clone, Debug)]
pub enum Action {
    /// A client sends a new request to a node.
    Call(Name, Name, Operation),
    /// A client sends its request again, to this node.
    Retry(Name, Name),
    /// A message arrives.
    Deliver(Selector),
    /// A message is lost.
    Drop(Selector),
    /// The network copies a message.
    Duplicate(Selector),
    /// All messages are lost.
    DropAll,
    /// A timer of a node fires.
    Timer(Name, Rc<str>),
    /// A timer fires again and again, until its node sends something. Some programs count ticks before they act.
    Timeout(Name, Rc<str>),
    /// A node loses its state and its timers.
    Crash(Name),
    /// A crashed node starts with its disk.
    Restart(Name),
    /// The view service takes a server for dead.
    Suspect(Name),
    /// The shardmaster assigns a key to a group.
    Move(usize, Name),
}

/// One line of a script.
#[derive(Clone, Debug)]
pub enum Command {
    /// One event.
    Single(Action),
    /// Delivers messages until none is left, except those from and to a node or client.
    DeliverAll(Option<Name>),
    /// Ends the faults, and runs until all requests are answered.
    Settle,
    /// Lets the nodes finish their work, and then switches off all but one.
    KeepOnly(Name),
}

/// Selects a message without naming its contents, so that a script still fits an edited solution.
#[derive(Clone, Debug)]
pub struct Selector {
    pub(crate) from: Name,
    pub(crate) to: Name,
    pub(crate) kind: Rc<str>,
    /// Number of older messages with the same link and type.
    pub(crate) older: usize,
}

impl Command {
    /// Reads the form that `Display` writes.
    pub fn parse(exercise: Exercise, words: &[&str]) -> Option<Command> {
        let node = |word: &str| exercise.possible_nodes().iter().copied().find(|name| *name == word);
        let client = |word: &str| exercise.clients().iter().copied().find(|name| *name == word);
        Some(Command::Single(match words {
            ["settle"] => return Some(Command::Settle),
            ["deliver", "all"] => return Some(Command::DeliverAll(None)),
            ["deliver", "all", "but", name] => {
                return Some(Command::DeliverAll(Some(node(name).or(client(name))?)));
            }
            ["keep", "only", name] => return Some(Command::KeepOnly(node(name)?)),
            ["call", from, to, request @ ..] => {
                Action::Call(client(from)?, node(to)?, Operation::parse(exercise, request)?)
            }
            ["retry", from, to] => Action::Retry(client(from)?, node(to)?),
            ["drop", "all"] => Action::DropAll,
            ["deliver", message @ ..] => Action::Deliver(Selector::parse(exercise, message)?),
            ["drop", message @ ..] => Action::Drop(Selector::parse(exercise, message)?),
            ["duplicate", message @ ..] => Action::Duplicate(Selector::parse(exercise, message)?),
            ["timer", name, timer] => Action::Timer(node(name)?, (*timer).into()),
            ["timeout", name, timer] => Action::Timeout(node(name)?, (*timer).into()),
            ["crash", name] => Action::Crash(node(name)?),
            ["restart", name] => Action::Restart(node(name)?),
            ["suspect", name] => Action::Suspect(node(name)?),
            ["move", key, name] => Action::Move(KEYS.iter().position(|other| other == key)?, node(name)?),
            _ => return None,
        }))
    }
}

impl Selector {
    fn parse(exercise: Exercise, words: &[&str]) -> Option<Selector> {
        let party = |word: &str| exercise.parties(exercise.possible_nodes()).find(|name| *name == word);
        let older = match words {
            [_, _] => 0,
            [_, _, number] => number.parse::<usize>().ok()?.checked_sub(1)?,
            _ => return None,
        };
        let (from, to) = words[0].split_once("->")?;
        Some(Selector { from: party(from)?, to: party(to)?, kind: words[1].into(), older })
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Single(action) => action.fmt(f),
            Command::DeliverAll(None) => write!(f, "deliver all"),
            Command::DeliverAll(Some(node)) => write!(f, "deliver all but {node}"),
            Command::Settle => write!(f, "settle"),
            Command::KeepOnly(node) => write!(f, "keep only {node}"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Call(client, node, operation) => write!(f, "call {client} {node} {operation}"),
            Action::Retry(client, node) => write!(f, "retry {client} {node}"),
            Action::Deliver(message) => write!(f, "deliver {message}"),
            Action::Drop(message) => write!(f, "drop {message}"),
            Action::Duplicate(message) => write!(f, "duplicate {message}"),
            Action::DropAll => write!(f, "drop all"),
            Action::Timer(node, name) => write!(f, "timer {node} {name}"),
            Action::Timeout(node, name) => write!(f, "timeout {node} {name}"),
            Action::Crash(node) => write!(f, "crash {node}"),
            Action::Restart(node) => write!(f, "restart {node}"),
            Action::Suspect(node) => write!(f, "suspect {node}"),
            Action::Move(key, group) => write!(f, "move {} {group}", KEYS[*key]),
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}->{} {}", self.from, self.to, self.kind)?;
        if self.older > 0 { write!(f, " {}", self.older + 1) } else { Ok(()) }
    }
}
