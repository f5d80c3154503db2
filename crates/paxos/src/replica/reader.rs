//! Linearizable reads. They wait until the new leader has applied everything up to its barrier, and are
//! confirmed by a round of heartbeats or by a lease (C. Gray and D. Cheriton, "Leases", 1989). Keeps P7.

use super::candidate::Candidate;
use super::{Replica, Role};
use crate::ids::{MonotonicTime, NodeId, Slot};
use crate::io::{Output, ReadId, Reply};
use crate::message::Command;
use crate::quorum::NodeSet;

/// A read that waits for a heartbeat round.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct WaitingRead {
    id: ReadId,
    /// A round that began after the read arrived. Earlier rounds don't confirm the read.
    round: u64,
    /// The minimum `applied_end` of the state for this read.
    needs: Slot,
}

impl<C: Command> Replica<C> {
    pub(super) fn on_read(&mut self, now: MonotonicTime, id: ReadId, out: &mut Output<C>) {
        let leader_hint = self.leader_hint();
        let chosen_end = self.chosen_end;
        // A leader that only prepares again for new members is likely to go on leading, so the read waits.
        if let Role::Candidate(Candidate { reads: Some(reads), .. }) = &mut self.role {
            reads.push(id);
            return;
        }
        let Role::Leader(leader) = &mut self.role else {
            out.replies.push(Reply::ReadRefused { id, leader: leader_hint });
            return;
        };
        // Another leader may have been elected unnoticed. Only a round that begins now can rule that out.
        leader.round += 1;
        // The read must see each write that was acknowledged so far, by this leader or by an earlier one.
        let needs = chosen_end.max(leader.barrier_end);
        leader.reads.push(WaitingRead { id, round: leader.round, needs });
        let alone: NodeSet = [self.config.me].into_iter().collect();
        if self.membership.is_quorum(&alone) {
            self.confirm_reads(out);
        } else {
            self.send_heartbeats(now, out);
        }
    }

    /// Answers the reads whose round a quorum has acknowledged at this ballot.
    pub(super) fn confirm_reads(&mut self, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.is_empty() || leader.blocks_reads() {
            return;
        }
        let round_of = |node: NodeId| {
            if node == self.config.me {
                leader.round
            } else {
                leader.acks.get(&node).map_or(0, |ack| ack.round)
            }
        };
        // A quorum had promised no higher ballot when it acknowledged this round. So no later leader had been elected
        // when the round began, and this leader knows every write that was acknowledged before these reads (P7).
        let confirmed = self.membership.voters().reached_by_quorum(round_of).unwrap_or(0);
        leader.reads.retain(|read| {
            let waits = read.round > confirmed;
            if !waits {
                out.replies.push(Reply::ReadAt { id: read.id, needs: read.needs });
            }
            waits
        });
    }

    /// Refuses the waiting reads of a leader that gives up its role.
    pub(super) fn refuse_reads(&mut self, out: &mut Output<C>) {
        let leader = self.followed.map(|b| b.node);
        let mut reads = self.kept_reads();
        if let Role::Leader(deposed) = &mut self.role {
            reads.extend(std::mem::take(&mut deposed.reads).into_iter().map(|read| read.id));
        }
        out.replies.extend(reads.into_iter().map(|id| Reply::ReadRefused { id, leader }));
    }

    /// Keeps the reads of a leader that prepares again because the members changed. They begin anew at the next
    /// ballot, like all that arrive until then.
    pub(super) fn keep_reads(&mut self, reads: Vec<WaitingRead>) {
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.reads = Some(reads.into_iter().map(|read| read.id).collect());
        }
    }

    /// Takes the reads that wait for the ballot of this candidate.
    pub(super) fn kept_reads(&mut self) -> Vec<ReadId> {
        match &mut self.role {
            Role::Candidate(candidate) => candidate.reads.take().unwrap_or_default(),
            Role::Follower | Role::PreCandidate(_) | Role::Leader(_) => Vec::new(),
        }
    }

    /// The time until which this replica may answer reads from its state without asking other replicas, if it
    /// holds a lease. The driver must read the state first and the clock afterwards. The answer is valid only
    /// if the clock is still below this time.
    pub fn lease_until(&self) -> Option<MonotonicTime> {
        let held_us = self.limits().lease_held_us();
        self.lease_until_as(|_, _| held_us)
    }

    /// Like [`Replica::lease_until`], for voters whose leases differ in length. `held_us` returns
    /// [`Limits::lease_held_us`](crate::limits::Limits::lease_held_us) of a voter in µs, for a heartbeat
    /// that was sent at the given time, or 0 if it grants none.
    pub fn lease_until_as(&self, held_us: impl Fn(NodeId, MonotonicTime) -> u64) -> Option<MonotonicTime> {
        let leader = self.leader()?;
        // After a release, a successor may lead already. Below the barrier, the state may lack acknowledged
        // writes.
        if !self.limits().leases || leader.released || self.applied_end < leader.barrier_end {
            return None;
        }
        // The lease is valid as long as the grants of a quorum are. Each voter's grant lasts for `held_us`
        // from the sending of the last heartbeat that it acknowledged. The leader's own grant doesn't expire.
        let granted_until = |node: NodeId| {
            if node == self.config.me {
                Some(MonotonicTime(u64::MAX))
            } else {
                let sent_at = leader.acks.get(&node)?.sent_at?;
                Some(sent_at.plus(held_us(node, sent_at)))
            }
        };
        self.membership.voters().reached_by_quorum(granted_until).flatten()
    }
}
