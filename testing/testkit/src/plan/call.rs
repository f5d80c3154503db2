//! The calls of programs that use gRPC without the Rust client. They know neither groups nor leaders.

use super::Step;

/// An operation of a program that makes only this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The time of the first try, in ms since the cluster was ready.
    pub at_ms: u64,
    /// The node of the first try.
    pub node: u32,
    /// The kind of program.
    pub caller: Caller,
    /// If set, the caller misses the first answer, and tries again after this time, in ms.
    pub again_ms: Option<u64>,
    /// The operation.
    pub op: CallOp,
}

/// A kind of program. All but the first retry at one node after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Tries once, without a session, like `grpcurl`.
    Plain,
    /// Has a session, and takes its timestamp from the refusal of its first try.
    Session,
    /// Takes its timestamp from the last answer to any caller, however old that is.
    Stamped,
    /// Mistakes the timestamp for Unix time.
    UnixTime,
}

impl Caller {
    pub(super) const ALL: [Caller; 4] = [Caller::Plain, Caller::Session, Caller::Stamped, Caller::UnixTime];

    pub(super) fn name(self) -> &'static str {
        match self {
            Caller::Plain => "plain",
            Caller::Session => "session",
            Caller::Stamped => "stamped",
            Caller::UnixTime => "unix-time",
        }
    }
}

/// The operation of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOp {
    /// One of the steps that [`Step::Together`] takes.
    Step(Step),
    /// Reads all keys with a prefix, in pages of this size. The third page asks for all the rest.
    Scan(String, u32),
}

impl CallOp {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, CallOp::Scan(..) | CallOp::Step(Step::Get(_)))
    }
}
