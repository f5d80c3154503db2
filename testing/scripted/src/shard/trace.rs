//! The lines of a trace, with their meaning for programs that draw them.

use kvstore::cluster_snapshot::ClusterSnapshotCommand;
use kvstore::command::Reply;
use kvstore::handoff::CopyPhase;
use kvstore::txn::{TxnAnswer, TxnCommand, TxnState};

use crate::shard::message::{Body, Message};

/// A line of a trace or of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub(crate) text: String,
    pub(crate) facts: Vec<Fact>,
}

impl From<String> for Line {
    fn from(text: String) -> Line {
        Line { text, facts: Vec::new() }
    }
}

/// An event, or a new state, that a line reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A message has arrived.
    Received(Box<Body>),
    /// A client has sent a request.
    Requested,
    /// The request or message with this text hasn't arrived, because its receiver is down or gone.
    Undelivered(String),
    /// A message from or to a crashed leader is lost.
    Lost(Box<Message>),
    /// A leader crashes, pauses or wakes up. No line reports this, so a program that draws the step adds the fact.
    LeaderFault,
    /// A command with this text comes from a sender that is no party, such as an administrator.
    Ordered(String),
    /// The command is about a cluster snapshot.
    Snapshot(ClusterSnapshotCommand),
    /// A client reads a key.
    Read,
    /// A group logs this command because a duty takes too long.
    TimedOut(Box<TxnCommand>),
    /// A group answers a command about a transaction.
    Answered(TxnAnswer),
    /// A group sends a reply to a client.
    Replied {
        /// The name of the client.
        to: String,
        /// The text of the message.
        text: String,
        /// The reply.
        reply: Reply,
        /// Whether the reply never arrives.
        is_lost: bool,
    },
    /// The request of a client has no reply yet.
    Waits,
    /// A command has changed nothing.
    NoEffect,
    /// Keys have expired.
    KeysExpired,
    /// A transaction or a request has waited for as long as it may.
    WaitIsOver,
    /// A transaction waits for the next bundle.
    Queued,
    /// The shardmaster names the owner of a shard.
    Owner,
    /// The copy of a shard is in this phase.
    Phase(CopyPhase),
    /// A staged copy has had a wrong checksum.
    WrongChecksum,
    /// A copy waits for its transactions to end.
    Draining,
    /// A group has no copy of a shard any more.
    NoCopy,
    /// A transaction is in this state.
    Txn(TxnState),
    /// An item of the state is gone, such as a lock.
    Removed,
}

impl Fact {
    /// Returns a line that reports the fact in these words.
    pub(crate) fn line(self, text: impl Into<String>) -> Line {
        Line { text: text.into(), facts: vec![self] }
    }
}
