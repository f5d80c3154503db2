//! Changes of the group's members.
//!
//! A change is a log entry. It governs the slots above its own, so nothing is proposed there before the change
//! is chosen. A ballot belongs to one membership, together with its votes, its lease and its rounds of reads:
//! the leader then prepares again, and asks the voters of the next membership.
//!
//! Why this keeps P4 and P7, for a change in slot s at ballot b:
//!
//! - No later leader of the old voters decides on a slot above s. One of them accepted the change, so each such
//!   leader finds it and stops there.
//! - An earlier leader may have had entries chosen above s, but has told nobody, because s was open. The quorums
//!   of successive memberships share a voter ([`Membership::next`]), so each leader of the next voters finds
//!   these entries.
//! - While a lease is valid, a quorum of its voters promises no higher ballot to another node. So only the holder can
//!   get the next change chosen, and it gives up its ballot when it does.
//! - Former members may elect a leader during that lease, if they have missed two changes. This leader stops at the
//!   first of them, and serves nothing. To go further it needs promises of the lease's voters, which keep their grants
//!   even while they follow it.

use std::cmp::Reverse;
use std::sync::Arc;

use super::{Replica, Role, seeded};
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{MembersProgress, Output, Reply};
use crate::message::{Command, Entry, Envelope, Message};
use crate::mutants::Mutant;
use crate::quorum::{DesiredMembers, Membership, MembershipChange, NodeSet, Plan};

impl<C: Command> Replica<C> {
    /// Whether a message counts although its sender isn't a member here. The sender may know a later
    /// membership, or may have to learn that it was removed.
    pub(super) fn accepts_from_outsider(&self, message: &Message<C>) -> bool {
        match message {
            Message::PreVote { chosen_end, .. }
            | Message::Prepare { chosen_end, .. }
            | Message::Accept { chosen_end, .. }
            | Message::Heartbeat { chosen_end, .. } => {
                let knows_these_members = self.knows_members(*chosen_end) && *chosen_end <= self.chosen_end;
                !knows_these_members || self.state_lost()
            }
            // These are about chosen entries, or about the sender's own ballot.
            Message::AlreadyChosen { .. }
            | Message::CatchUp { .. }
            | Message::CatchUpResponse { .. }
            | Message::Transfer { .. } => true,
            // A node that is to leave the group may have promised a higher ballot, see `leave`.
            Message::Preempted { .. } => true,
            Message::ReadIndex { .. } | Message::ReadIndexResponse { .. } => false,
            // Only the votes and promises of voters count.
            Message::PreVoteResponse { .. }
            | Message::Promise { .. }
            | Message::Accepted { .. }
            | Message::HeartbeatAck { .. } => false,
        }
    }

    /// Handles a change that is chosen. All slots below are chosen, too.
    pub(super) fn on_change_chosen(&mut self, slot: Slot, change: &MembershipChange) {
        // A replica that lost its state may not know all earlier changes. If this one was proposed for a later
        // membership than the known one, it is the best guess. No promise depends on it, see `knows_members`.
        let is_newer =
            self.state_lost() && change.after > self.membership.since && change.members.are_valid();
        let next = if is_newer {
            Some(Membership { since: slot, members: change.members.clone() })
        } else {
            self.membership.next(slot, change)
        };
        if let Some(next) = next {
            self.membership = Arc::new(next);
        }
    }

    /// Ends the ballot of this replica if its members were replaced in this step. `since` names the membership
    /// before. A leader also prepares again if the change had no effect, because it hasn't adopted anything
    /// above the change.
    pub(super) fn end_replaced_ballot(&mut self, since: Slot, out: &mut Output<C>) {
        let is_replaced = self.membership.since != since;
        match &mut self.role {
            Role::Follower => {}
            Role::PreCandidate(_) | Role::Candidate(_) if is_replaced => self.follow(out),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => {
                if !is_replaced && leader.change.is_none_or(|slot| slot >= self.chosen_end) {
                    return;
                }
                seeded::bug!(Mutant::BallotOutlivesMembership => { leader.change = None; return });
                if self.membership.voters().contains(self.config.me) {
                    let reads = std::mem::take(&mut leader.reads);
                    self.prepare_again(out);
                    self.keep_reads(reads);
                } else {
                    self.resign(out);
                }
            }
        }
    }

    /// The ballot at which this leader can dismiss the nodes that aren't members, see [`Replica::leave`]. It has
    /// applied everything that may have been chosen at earlier ballots.
    pub fn dismisses_at(&self) -> Option<Ballot> {
        self.leader().filter(|leader| self.applied_end >= leader.barrier_end).map(|leader| leader.ballot)
    }

    /// The members that have answered this leader recently. None if this replica doesn't lead.
    pub fn reachable_members(&self) -> NodeSet {
        let leader = self.leader().into_iter();
        leader.flat_map(|leader| leader.responded.iter().chain(leader.responded_before.iter())).collect()
    }

    /// The members that answer this leader and have caught up. Only these can become voters.
    pub fn able_members(&self) -> NodeSet {
        let Some(leader) = self.leader() else { return NodeSet::default() };
        leader.able(&self.config, &self.membership, self.chosen_end)
    }

    /// Whether the node may drop this replica, because a leader has dismissed it at `ballot`. The statement
    /// may be old, and the node may have become a member again since. In this case the next leaders rely on
    /// its votes and the leases that it granted, but they have higher ballots, which it has promised.
    ///
    /// Returns the promise, which the node has to keep, for [`Recovered::joining`](super::Recovered::joining).
    ///
    /// # Errors
    /// The replica has promised a higher ballot. The message asks the leader to prepare again above it, and to
    /// dismiss the node then.
    pub fn leave(&self, ballot: Ballot) -> Result<Ballot, Envelope<C>> {
        seeded::bug!(Mutant::DismissedLate => return Ok(self.promised));
        if self.promised <= ballot {
            return Ok(self.promised);
        }
        let message = Message::Preempted { ballot, promised: self.promised, leader: self.followed };
        Err(Envelope { from: self.node(), to: ballot.node, message })
    }

    pub(super) fn on_change_members(
        &mut self,
        now: MonotonicTime,
        desired: &DesiredMembers,
        out: &mut Output<C>,
    ) {
        let progress = self.change_members(now, desired, out);
        out.replies.push(Reply::Members { membership: self.membership.clone(), progress });
    }

    /// Makes the next step towards the desired members. The leader remembers no request: the next one may come
    /// to another leader.
    fn change_members(
        &mut self,
        now: MonotonicTime,
        desired: &DesiredMembers,
        out: &mut Output<C>,
    ) -> MembersProgress {
        let Role::Leader(leader) = &self.role else {
            return MembersProgress::NotLeader(self.leader_hint());
        };
        if let Some(transferring) = &leader.transferring {
            return MembersProgress::HandingOver(transferring.to);
        }
        let able = leader.able(&self.config, &self.membership, self.chosen_end);
        let applied = |node: NodeId| leader.acks.get(&node).map_or(Slot::default(), |ack| ack.chosen_end);
        match self.membership.plan(desired, &able, self.node()) {
            Plan::Done => MembersProgress::Done,
            Plan::Outdated => MembersProgress::Outdated,
            Plan::Wait(nodes) => {
                MembersProgress::Waiting(nodes.iter().map(|node| (node, applied(node))).collect())
            }
            Plan::Propose(change) => {
                if self.can_propose() && self.applied_end >= leader.barrier_end {
                    self.propose_next(Entry::Membership(Arc::new(change)), out);
                }
                MembersProgress::Changing
            }
            Plan::HandOver => {
                let others = self.voters().iter().filter(|node| *node != self.node() && able.contains(*node));
                let stays = |node| desired.nodes().contains(node);
                let to = others.max_by_key(|node| (stays(*node), applied(*node), Reverse(*node)));
                let to = to.expect("the leader leaves only if a quorum of the others is able");
                self.on_transfer_wanted(now, Some(to), out);
                MembersProgress::HandingOver(to)
            }
        }
    }
}
