//! Makes an idle leader propose empty batches while its state [has a backlog](paxos::rsm::concerns::Duties::has_backlog), such as expired
//! sessions.

use paxos::ids::MonotonicTime;
use paxos::rsm::concerns::NodeMachine;

use crate::node::group_replica::{Backlog, GroupReplica};

/// Time without a batch after which a leader proposes an empty one for a backlog, in ms. The pause leaves the disk and
/// the processor to other groups, and bounds the waste if a backlog can't be finished yet.
const PAUSE_MS: u64 = 100;

/// Asks the state of a leader about its backlog, at most once per pause. No timer is needed, because the node calls
/// this in each turn, and a leader's heartbeats cause turns.
pub(super) fn check<S: NodeMachine>(hosted: &mut GroupReplica<S>, now: MonotonicTime) {
    if now < hosted.backlog.next_check_at || !hosted.replica.can_propose() {
        return;
    }
    hosted.backlog =
        Backlog { exists: hosted.state().has_backlog(), next_check_at: now.plus(PAUSE_MS * 1000) };
}

/// Whether an idle leader must propose an empty batch for its backlog.
pub(super) fn needs_batch<S: NodeMachine>(hosted: &GroupReplica<S>, now: MonotonicTime) -> bool {
    hosted.backlog.exists && hosted.replica.in_flight() == 0 && hosted.clock.idle_ms(now) >= PAUSE_MS
}
