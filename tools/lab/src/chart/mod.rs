//! The chart of a learner's program: one line for each event, with its message and the fields that it changed.
//!
//! The chart knows no protocol. It shows whatever JSON the program has, and only guesses what deserves emphasis.

mod fields;
mod lines;
mod terms;

use std::collections::BTreeMap;

use serde::Serialize;

pub use fields::{Change, Field, Item};
pub(crate) use lines::{Entry, chart};

/// A run of an exercise.
#[derive(Debug, Serialize)]
pub struct Chart {
    /// The field of messages that looks like a term or ballot.
    pub term: Option<String>,
    /// The newest events.
    pub lines: Vec<Line>,
    /// Number of older lines that are left out.
    pub omitted: usize,
    /// The present fields of each node. The changes of the last step are marked.
    pub states: BTreeMap<String, Vec<Field>>,
}

/// An event, or several alike.
#[derive(Debug, Default, Serialize)]
pub struct Line {
    /// The indexes of its steps, in order.
    pub steps: Vec<usize>,
    /// Number of further events that it stands for.
    pub repeats: usize,
    /// Its kind.
    pub kind: LineKind,
    /// The node, client or service at which it happened.
    pub at: String,
    /// The sender of its message.
    pub from: Option<String>,
    /// The index of the step that sent the message.
    pub sent_in: Option<usize>,
    /// The type of the message, or a few words.
    pub title: String,
    /// The value of [`Chart::term`] in the message.
    pub term: Option<String>,
    /// The other fields of the message.
    pub fields: Vec<Field>,
    /// The fields that changed. A restart is compared with the moment before the crash.
    pub changes: Vec<Field>,
    /// The clients to which the node replied.
    pub replies: Vec<String>,
    /// The reasons why the event may have done harm. Correct programs have such events, too.
    pub warnings: Vec<String>,
    /// The nodes that are down afterwards.
    pub down: Vec<String>,
    /// The nodes that call themselves leader afterwards.
    pub leaders: Vec<String>,
}

/// The kind of a [`Line`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LineKind {
    /// A message arrives.
    Message,
    /// A client sends a request, which arrives later or never.
    Call,
    /// A timer fires.
    Timer,
    /// A node stops.
    Crash,
    /// A node starts.
    Start,
    /// A service makes a decision.
    #[default]
    Other,
}
