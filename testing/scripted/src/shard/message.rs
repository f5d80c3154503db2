//! Messages between the shardmaster and the groups, and their words in traces.

use std::fmt;

use kvstore::handoff::{Chunk, Duty, HandoffCommand};
use kvstore::txn::{TxnAnswer, TxnCommand, TxnDuty};
use paxos::ids::ClientId;
use shardmaster::ids::{Epoch, GroupRef, ShardId};
use shardmaster::orders::{Order, Report};

use crate::shard::{language, text};

/// A sender or receiver of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// The shardmaster.
    Master,
    /// A shard group.
    Group(GroupRef),
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// An entry for the log of a group: an order, or a command from the destination of a move to its source.
    Command(HandoffCommand),
    /// A query to the source of a move, which answers with a chunk.
    Pull(Duty),
    /// An entry for the log of the shardmaster.
    Report(Report),
    /// An entry about a transaction for the log of the group that serves a shard.
    Txn(TxnDuty),
    /// The answer to a [`Body::Txn`]. Its consequence is an entry for the log of the group that asked.
    Answered(TxnDuty, TxnAnswer),
}

/// A message in transit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: Party,
    /// The receiver.
    pub to: Party,
    /// The content.
    pub body: Body,
}

impl Message {
    /// `m->g2`.
    pub(crate) fn link(&self) -> String {
        format!("{}->{}", self.from, self.to)
    }

    /// Its first word.
    pub fn kind(&self) -> String {
        match &self.body {
            Body::Command(HandoffCommand::Order(order)) => text::variant(order),
            Body::Command(command) => text::variant(command),
            Body::Pull(_) => "Pull".to_string(),
            Body::Report(report) => text::variant(report),
            Body::Txn(duty) => language::command_word(&duty.command),
            Body::Answered(_, answer) => text::variant(answer),
        }
    }

    /// The command about a transaction that it carries or answers.
    pub(crate) fn txn(&self) -> Option<&TxnCommand> {
        match &self.body {
            Body::Txn(duty) | Body::Answered(duty, _) => Some(&duty.command),
            Body::Command(_) | Body::Pull(_) | Body::Report(_) => None,
        }
    }

    /// The shard that it is about. For a transaction, this is the participant.
    pub fn shard(&self) -> Option<ShardId> {
        self.txn().and_then(language::participant).or_else(|| self.about().map(|(shard, _)| shard))
    }

    /// The client whose transaction it is about.
    pub(crate) fn client(&self) -> Option<ClientId> {
        self.txn().map(|command| command.attempt().age.client)
    }

    /// Whether it is sent as soon as it is due.
    pub(crate) fn is_urgent(&self) -> bool {
        !matches!(&self.body, Body::Txn(duty) if !duty.urgent)
    }

    /// The move that it is about.
    fn about(&self) -> Option<(ShardId, Epoch)> {
        match &self.body {
            Body::Command(HandoffCommand::Order(Order::Greet | Order::Retire))
            | Body::Report(Report::Active | Report::Retired)
            | Body::Txn(_)
            | Body::Answered(..) => None,
            Body::Command(
                HandoffCommand::Order(
                    Order::Stage { shard, epoch, .. }
                    | Order::Release { shard, epoch }
                    | Order::Cancel { shard, epoch }
                    | Order::Abandon { shard, epoch }
                    | Order::Thaw { shard, epoch },
                )
                | HandoffCommand::Start { shard, epoch, .. }
                | HandoffCommand::Freeze { shard, epoch, .. },
            )
            | Body::Report(
                Report::Moved { shard, epoch }
                | Report::Released { shard, epoch }
                | Report::Cancelled { shard, epoch }
                | Report::Frozen { shard, epoch }
                | Report::Abandoned { shard, epoch },
            ) => Some((*shard, *epoch)),
            Body::Command(HandoffCommand::Chunk(chunk)) => Some((chunk.shard, chunk.epoch)),
            Body::Pull(duty) => Some((duty.shard, duty.epoch)),
        }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Party::Master => f.write_str("m"),
            Party::Group(group) => f.write_str(&text::group(*group)),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let details = match &self.body {
            Body::Txn(duty) => return f.write_str(&language::command(&duty.command)),
            Body::Answered(duty, answer) => return f.write_str(&language::answer(duty, answer)),
            Body::Command(HandoffCommand::Order(Order::Stage { from, .. })) => {
                format!(" from {}", text::group(*from))
            }
            Body::Command(HandoffCommand::Start { to, .. }) => format!(" to {}", text::group(*to)),
            Body::Command(HandoffCommand::Freeze { staged, .. }) => format!(" staged={staged}"),
            Body::Command(HandoffCommand::Chunk(chunk)) => chunk_text(chunk),
            Body::Pull(duty) => format!(" after {}", text::position(&duty.at)),
            Body::Command(HandoffCommand::Order(_)) | Body::Report(_) => String::new(),
        };
        let about = self.about().map_or(String::new(), |(shard, epoch)| format!(" {shard} {epoch}"));
        write!(f, "{}{about}{details}", self.kind())
    }
}

fn chunk_text(chunk: &Chunk) -> String {
    let items: Vec<String> = chunk.items.iter().map(text::item).collect();
    let from = text::position(&chunk.from);
    let to = text::position(&chunk.to);
    let seal = match &chunk.seal {
        Some(seal) => format!(" sealed at change {} {}", seal.changes_end, seal.log_time),
        None => String::new(),
    };
    format!(" {from}..{to} [{}] left={}{seal}", items.join(", "), chunk.left)
}
