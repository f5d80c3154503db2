//! Leadership transfer, on request or because the leader's own disk stalls.
//!
//! The leader releases its lease permanently before it names a successor. The successor's Prepare contains
//! the released ballot. An acceptor that still follows a leader allows this Prepare only if it names exactly
//! that leader's ballot.

use super::{Replica, Role};
use crate::ids::{Ballot, MonotonicTime, NodeId};
use crate::io::{Delay, Output, Reply, Timer};
use crate::message::{Command, Message};

/// A transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transferring {
    pub(super) to: NodeId,
    sent: bool,
}

impl<C: Command> Replica<C> {
    pub(super) fn on_transfer_wanted(&mut self, now: MonotonicTime, to: Option<NodeId>, out: &mut Output<C>) {
        let hint = self.leader_hint();
        let Role::Leader(leader) = &mut self.role else {
            out.replies.push(Reply::TransferRefused { leader: hint });
            return;
        };
        let to = to.or_else(|| leader.most_advanced(self.config.me, &self.membership));
        match to {
            Some(to) if to != self.config.me && self.membership.voters().contains(to) => {
                // New proposals pause from here on, so that the target can catch up. The timer limits the
                // pause.
                leader.transferring = Some(Transferring { to, sent: false });
                out.arm(Timer::Transfer, Delay::Exactly(self.config.limits.transfer_us));
                // The acknowledgement shows whether the target knows all chosen slots.
                self.send_heartbeats(now, out);
            }
            Some(_) | None => out.replies.push(Reply::TransferRefused { leader: hint }),
        }
    }

    /// Releases the lease and notifies the target, once all proposals are chosen and the target knows them.
    pub(super) fn continue_transfer(&mut self, out: &mut Output<C>) {
        let chosen_end = self.chosen_end;
        let Role::Leader(leader) = &mut self.role else { return };
        let quiet = leader.is_quiet();
        let Some(transferring) = &mut leader.transferring else { return };
        if transferring.sent || !quiet {
            return;
        }
        let to = transferring.to;
        if leader.acks.get(&to).is_none_or(|ack| ack.chosen_end < chosen_end) {
            // The next heartbeat contains `chosen_end`, and the target's acknowledgement shows its progress.
            return;
        }
        // The lease must end before the message leaves, because the target may be elected at once (P7).
        transferring.sent = true;
        leader.released = true;
        let ballot = leader.ballot;
        out.send(self.node(), to, Message::Transfer { ballot });
    }

    pub(super) fn on_transfer(&mut self, released: Ballot, out: &mut Output<C>) {
        // A delayed message: there already is another leader.
        let stale = self.promised > released;
        let is_voter = self.voters().contains(self.node());
        // A candidate makes a promise to itself, so the rule for all promises applies.
        let is_free = !self.is_sticky_against(self.node(), Some(released));
        let able = is_voter && is_free && self.disk_wait.is_none() && !self.state_lost();
        if !stale && able && self.role == Role::Follower {
            let ballot = self.promised.max(self.highest_rejection).next(self.node());
            self.prepare(ballot, Some(released), out);
        }
    }

    /// The transfer failed. The leader continues, at a new ballot if it has released its lease.
    pub(super) fn on_transfer_expired(&mut self, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.transferring = None;
        if leader.released {
            self.prepare_again(out);
        }
    }

    /// Gives up leadership because its own votes don't become durable. The followers commit without this
    /// disk, and its write queue grows. The replica doesn't run for leader until the disk responds.
    pub(super) fn on_disk_stall(&mut self, out: &mut Output<C>) {
        let Role::Leader(leader) = &self.role else { return };
        let Some(slot) = leader.oldest_unsynced() else { return };
        self.disk_wait = Some((leader.ballot, slot));
        self.resign(out);
    }

    /// Gives up leadership, and with it the lease, and asks the most advanced voter to take over.
    pub(super) fn resign(&mut self, out: &mut Output<C>) {
        let Role::Leader(leader) = &self.role else { return };
        if let Some(to) = leader.most_advanced(self.node(), &self.membership) {
            out.send(self.node(), to, Message::Transfer { ballot: leader.ballot });
        }
        self.follow(out);
    }
}
