//! Linearizable reads at a follower. It asks its leader which slots the read must see. Keeps P7.
//!
//! The question also acknowledges the leader's ballot, as the answer to a heartbeat would. If follower and leader are a
//! quorum, the leader needs neither a round of heartbeats nor a clock. In larger groups, only the leader answers reads.
//!
//! Neither message changes a replica. The driver remembers the reads.

use super::{Replica, Role};
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{Output, ReadId, Reply};
use crate::message::{Command, Message};

impl<C: Command> Replica<C> {
    /// Whether [`Input::FollowerRead`](crate::io::Input::FollowerRead) would ask a leader now.
    pub fn can_ask_leader(&self) -> bool {
        self.ballot_to_ask().is_some()
    }

    /// The ballot of the followed leader, if this replica has promised no higher one, and the two are a quorum.
    fn ballot_to_ask(&self) -> Option<Ballot> {
        let ballot = self.followed.filter(|ballot| *ballot == self.promised)?;
        let follows = matches!(self.role, Role::Follower) && !self.state_lost();
        (follows && self.is_quorum_with(ballot.node)).then_some(ballot)
    }

    fn is_quorum_with(&self, other: NodeId) -> bool {
        self.membership.is_quorum(&[self.node(), other].into_iter().collect())
    }

    pub(super) fn on_follower_read(&self, id: ReadId, out: &mut Output<C>) {
        let Some(ballot) = self.ballot_to_ask() else {
            out.replies.push(Reply::ReadRefused { id, leader: self.leader_hint() });
            return;
        };
        out.send(self.node(), ballot.node, Message::ReadIndex { ballot, id, chosen_end: self.chosen_end });
    }

    /// Tells a follower which slots its read must see. The follower knows those below `known_end` to be chosen.
    pub(super) fn on_read_index(
        &self,
        now: MonotonicTime,
        from: NodeId,
        ballot: Ballot,
        id: ReadId,
        known_end: Slot,
        out: &mut Output<C>,
    ) {
        // After the read had arrived, neither replica had promised a higher ballot. If the two are a quorum, no later
        // leader had been elected by then. So this leader knows every write that was acknowledged before the read (P7).
        let leader = self.leader().filter(|leader| leader.ballot == ballot && self.is_quorum_with(from));
        // Below its barrier, an earlier leader may have acknowledged slots that this one doesn't know to be chosen.
        let needs = leader.filter(|leader| self.chosen_end >= leader.barrier_end).map(|_| self.chosen_end);
        if needs > Some(known_end) {
            // Otherwise the follower would wait for the next heartbeat.
            self.send_heartbeat(now, from, out);
        }
        out.send(self.node(), from, Message::ReadIndexResponse { id, needs });
    }

    pub(super) fn on_read_index_response(from: NodeId, id: ReadId, needs: Option<Slot>, out: &mut Output<C>) {
        out.replies.push(match needs {
            Some(needs) => Reply::ReadAt { id, needs },
            None => Reply::ReadRefused { id, leader: Some(from) },
        });
    }
}
