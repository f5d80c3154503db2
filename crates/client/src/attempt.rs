//! Reports when a client sends writes, for programs that show what happens in a cluster.

use std::time::SystemTime;

use base::ids::{ClientId, NodeId, Sequence};
use tokio::sync::mpsc;

/// Maximum number of attempts that wait for a receiver.
const WAITING_MAX: usize = 4096;

/// A client sent a write to a node. See [`crate::Client::attempts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The client's id, as in [`crate::Client::session`].
    pub client: ClientId,
    /// The number of the write in the client's session. All attempts of a write have the same.
    pub sequence: Sequence,
    /// The node. `None` if the client knows only its address.
    pub node: Option<NodeId>,
    /// 1 for the first attempt of the write, 2 for the second one, and so on.
    pub number: u32,
    /// The time at which the client sent it, by the clock of its machine.
    pub at: SystemTime,
}

/// The receivers of attempts, and the attempts that they haven't received yet.
#[derive(Debug, Default)]
pub(crate) struct AttemptReports {
    receivers: Vec<mpsc::Sender<Attempt>>,
    new: Vec<Attempt>,
}

impl AttemptReports {
    /// Adds a receiver.
    pub(crate) fn subscribe(&mut self) -> mpsc::Receiver<Attempt> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.receivers.retain(|receiver| !receiver.is_closed());
        self.receivers.push(sender);
        receiver
    }

    /// Records an attempt that is being made now, if there is a receiver.
    pub(crate) fn record(&mut self, client: ClientId, sequence: Sequence, node: Option<NodeId>, number: u32) {
        if !self.receivers.is_empty() {
            self.new.push(Attempt { client, sequence, node, number, at: SystemTime::now() });
        }
    }

    /// Takes the new attempts. The caller sends them after it has released the engine's lock, since sending
    /// wakes the receivers. Returns `None` if there are none.
    pub(crate) fn take(&mut self) -> Option<NewAttempts> {
        if self.new.is_empty() {
            return None;
        }
        self.receivers.retain(|receiver| !receiver.is_closed());
        Some(NewAttempts { receivers: self.receivers.clone(), attempts: std::mem::take(&mut self.new) })
    }
}

/// New attempts, with their receivers.
pub(crate) struct NewAttempts {
    receivers: Vec<mpsc::Sender<Attempt>>,
    attempts: Vec<Attempt>,
}

impl NewAttempts {
    /// Sends the attempts. A receiver that is too slow loses some.
    pub(crate) fn send(self) {
        for attempt in self.attempts {
            for receiver in &self.receivers {
                let _full_or_closed = receiver.try_send(attempt.clone());
            }
        }
    }
}
