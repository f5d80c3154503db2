//! Keeps a slow batch from causing elections.
//!
//! A node applies batches on the thread that also sends its heartbeats. A transaction with 100,000 keys keeps it silent for
//! longer than an election timeout: first the leader, and then its followers. So the leader marks such a batch. Each node
//! that accepts it waits longer for its peers, in all its groups, until the transaction should be over.
//!
//! Late timers are always safe. The price is a slower failover if a leader fails just then.

use paxos::ids::MonotonicTime;
use paxos::io::Input;
use paxos::message::{Entry, Message, Payload};
use paxos::rsm::batch;

/// Maximum pause that causes no election, in µs. A busy machine applies the largest transaction in less time.
const PAUSE_US: u64 = 3_000_000;
/// Time after a slow batch in which peers may pause, in µs. The later steps of two-phase commit are slow too, although
/// their entries are small.
const AFTERMATH_US: u64 = 10_000_000;

/// The time in which a node expects its peers to pause.
#[derive(Default)]
pub(crate) struct Pauses {
    until: MonotonicTime,
}

impl Pauses {
    /// Notes the slow batches that a replica proposes or accepts.
    pub(crate) fn on_input(&mut self, input: &Input<Payload>, now: MonotonicTime) {
        let batch = match input {
            Input::Propose(batch) => batch,
            Input::Receive(envelope) => match &envelope.message {
                Message::Accept { entry: Entry::Batch(batch), .. } => batch,
                _ => return,
            },
            _ => return,
        };
        if batch::is_slow(&batch.0) {
            self.until = now.plus(AFTERMATH_US);
        }
    }

    /// The time by which the timers that detect silent peers are late, in µs.
    pub(crate) fn patience_us(&self, now: MonotonicTime) -> u64 {
        if now < self.until { PAUSE_US } else { 0 }
    }
}
