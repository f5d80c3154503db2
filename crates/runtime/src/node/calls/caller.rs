//! The sender of a call, who waits for its answer.

use std::sync::Arc;

use paxos::ids::LogTime;
use paxos::rsm::concerns::NodeMachine;

use crate::node::api::{CallResult, Refused, Sink};

/// The sink of a client and the number of its call.
pub(crate) struct Caller<S: NodeMachine> {
    pub(crate) sink: Arc<dyn Sink<S>>,
    pub(crate) number: u64,
}

impl<S: NodeMachine> Caller<S> {
    /// Sends the answer, together with the group's log time.
    pub(crate) fn answer(&self, result: CallResult<S>, time: LogTime) {
        self.sink.answer(self.number, result, time.0);
    }

    pub(crate) fn refuse(&self, refused: Refused, time: LogTime) {
        self.answer(CallResult::Refused(refused), time);
    }

    /// Whether the caller has stopped waiting.
    pub(crate) fn has_expired(&self) -> bool {
        self.sink.has_expired(self.number)
    }
}
