//! Decides when the batches of a leader follow the newest rules of its state machine.
//!
//! These rules need new formats, which close the way back to the previous release. So a cluster begins to use them only
//! when a state [has a backlog](StateMachine::has_backlog), such as expired sessions. From then on, every batch has them.

use paxos::ids::MonotonicTime;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::node::Node;

/// Time without a batch after which a leader proposes an empty one for a backlog, in ms. The pause leaves the disk and
/// the processor to other groups, and bounds the waste if a backlog can't be finished yet.
const PAUSE_MS: u64 = 100;

impl<S: StateMachine> Node<S> {
    /// Whether an idle leader must propose an empty batch for its backlog. No timer is needed, because the node checks
    /// this in each turn, and a leader's heartbeats cause turns.
    pub(super) fn must_clear_backlog(&self, index: usize, now: MonotonicTime) -> bool {
        let hosted = &self.hosted[index];
        hosted.replica.can_propose()
            && hosted.replica.in_flight() == 0
            && hosted.clock.idle_ms(now) >= PAUSE_MS
            && self.may_clear_backlog(index)
    }

    /// Whether the state has a backlog, and all nodes can read the formats that would clear it.
    fn may_clear_backlog(&self, index: usize) -> bool {
        let machine = &self.hosted[index].machine;
        self.links.peer_below(machine.rules(), None).is_none() && machine.has_backlog()
    }

    /// The formats that select the rules for the next batch of a replica. Marks the data directory for them.
    pub(super) fn rules_for_batch(&mut self, index: usize) -> Formats {
        let rules = self.hosted[index].machine.rules();
        let is_in_use = self.identity.formats() >= rules && self.links.peer_below(rules, None).is_none();
        if is_in_use || (self.may_clear_backlog(index) && self.mark(rules).is_ok()) {
            rules
        } else {
            Formats::BASE
        }
    }
}
