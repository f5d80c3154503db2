//! Decides when the batches of a leader follow the newest rules of its state machine.
//!
//! These rules need new formats, which close the way back to the previous release. So a cluster begins to use them only
//! when a state [has a backlog](StateMachine::has_backlog), such as expired sessions, or has large values, whose work these
//! rules bound. From then on, every batch has them.

use paxos::ids::MonotonicTime;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::node::Node;
use crate::node::group_replica::Backlog;

/// Time without a batch after which a leader proposes an empty one for a backlog, in ms. The pause leaves the disk and
/// the processor to other groups, and bounds the waste if a backlog can't be finished yet.
const PAUSE_MS: u64 = 100;

impl<S: StateMachine> Node<S> {
    /// Asks the state of a leader about its backlog, at most once per pause. No timer is needed, because the node calls
    /// this in each turn, and a leader's heartbeats cause turns.
    pub(super) fn check_backlog(&mut self, index: usize, now: MonotonicTime) {
        let hosted = &mut self.hosted[index];
        if now < hosted.backlog.next_check_at || !hosted.replica.can_propose() {
            return;
        }
        let is_allowed = self.links.peer_below(hosted.machine.rules(), None).is_none();
        hosted.backlog = Backlog {
            may_be_cleared: is_allowed && hosted.machine.has_backlog(),
            next_check_at: now.plus(PAUSE_MS * 1000),
        };
    }

    /// Whether an idle leader must propose an empty batch for its backlog.
    pub(super) fn must_clear_backlog(&self, index: usize, now: MonotonicTime) -> bool {
        let hosted = &self.hosted[index];
        hosted.backlog.may_be_cleared
            && hosted.replica.in_flight() == 0
            && hosted.clock.idle_ms(now) >= PAUSE_MS
    }

    /// The formats that select the rules for the next batch of a replica. Marks the data directory for them.
    pub(super) fn rules_for_batch(&mut self, index: usize) -> Formats {
        let hosted = &self.hosted[index];
        let rules = hosted.machine.rules();
        let is_wanted = hosted.backlog.may_be_cleared
            || hosted.machine.has_large_values()
            || self.identity.formats() >= rules;
        // A hold may have arrived since the last check (P21).
        let is_allowed = is_wanted && self.links.peer_below(rules, None).is_none();
        if is_allowed && self.mark(rules).is_ok() { rules } else { Formats::BASE }
    }
}
