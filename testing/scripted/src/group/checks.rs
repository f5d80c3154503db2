//! Checks the running replicas after every step: P2 to P5, and that no leader has a lease while a newer
//! leader can serve.

use std::ops::Range;

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Input, Output};
use paxos::log::Log;
use paxos::message::{Envelope, Message};
use paxos::{Replica, invariants};

use super::Group;
use crate::checker::wrong_members;
use crate::command::Text;
use crate::violation::Violation;

/// A copy of everything that the checks of whole logs read from a replica. Most steps change none of it, and a
/// comparison is much cheaper than these checks.
#[derive(Clone, Debug)]
pub(super) struct CheckedLog {
    log: Log<Text>,
    promised: Ballot,
    unapplied: Range<Slot>,
}

impl CheckedLog {
    fn of(replica: &Replica<Text>) -> CheckedLog {
        CheckedLog {
            log: replica.log().clone(),
            promised: replica.promised(),
            unapplied: replica.applied_end()..replica.chosen_end(),
        }
    }

    pub(super) fn matches(&self, replica: &Replica<Text>) -> bool {
        self.promised == replica.promised()
            && self.unapplied == (replica.applied_end()..replica.chosen_end())
            && self.log == *replica.log()
    }
}

impl Group {
    /// Compares the logs of all replicas, after a change of one of them (P2 to P5).
    pub(super) fn check_logs(&mut self, changed: NodeId) -> Result<(), Violation> {
        let lives = self.nodes.values().filter_map(|node| node.life.as_ref());
        if let Some(violation) = invariants::violated(lives.map(|life| &life.replica)) {
            return Err(violation.into());
        }
        if let Some(life) = &mut self.node_mut(changed).life {
            life.checked = Some(CheckedLog::of(&life.replica));
        }
        Ok(())
    }

    /// Checks that each replica agrees with its state machine (P4, P5).
    pub(super) fn check_states(&self) -> Result<(), Violation> {
        let lives = self.nodes.values().filter_map(|node| node.life.as_ref());
        for life in lives.filter(|life| !life.replica.state_lost()) {
            if life.state.end != life.replica.applied_end() {
                let detail = format!(
                    "{} is wrong about the number of entries that it has executed",
                    life.replica.node()
                );
                return Err(invariants::Violation { property: "P5", detail }.into());
            }
            if life.state.membership != *life.replica.membership() {
                let node = life.replica.node();
                let known = &life.replica.membership().members;
                return Err(wrong_members(node, known, &life.state.membership.members));
            }
        }
        Ok(())
    }

    /// Checks that the promise of a replica without state hides no change of the members from its candidate (P4). Such a
    /// replica only guesses the members, so no other check covers them.
    pub(super) fn check_promise(
        &self,
        id: NodeId,
        input: &Input<Text>,
        out: &Output<Text>,
    ) -> Result<(), Violation> {
        let Input::Receive(Envelope { from, message: Message::Prepare { chosen_end, .. }, .. }) = input
        else {
            return Ok(());
        };
        let Some(replica) = self.replica(id).filter(|replica| replica.state_lost()) else { return Ok(()) };
        let promises = out.after_sync.iter().any(|sent| matches!(sent.message, Message::Promise { .. }));
        let change = self.checker.membership(replica.chosen_end()).since;
        if promises && change >= *chosen_end {
            let detail = format!(
                "{id} helps to elect {from}, which lacks the change of the members in slot {}",
                change.0
            );
            return Err(invariants::Violation { property: "P4", detail }.into());
        }
        Ok(())
    }

    /// Checks that each entry that recovery would call chosen is the chosen one (P4).
    pub(super) fn check_disk(&mut self, id: NodeId) -> Result<(), Violation> {
        let on_disk = &self.nodes[&id].disk.durable().chosen;
        let Some(first) = on_disk.keys().next() else { return Ok(()) };
        // Both maps are sorted, so one pass replaces a lookup for each slot.
        let mut chosen = self.checker.chosen().range(first..);
        for (slot, entry) in on_disk {
            if chosen.find(|(other, _)| *other >= slot) != Some((slot, entry)) {
                // This fails, and explains the violation.
                return self.checker.applied(id, *slot, entry);
            }
        }
        Ok(())
    }

    /// Checks that no leader with a higher ballot can serve while a lease is valid (P7).
    pub(super) fn check_leases(&self) -> Result<(), Violation> {
        let replicas = || self.nodes.keys().filter_map(|id| self.replica(*id));
        for holder in replicas() {
            let id = holder.node();
            if holder.lease_until().is_none_or(|until| self.clock(id) >= until) {
                continue;
            }
            if let Some(rival) = replicas().find(|other| is_rival(other, holder)) {
                let text = format!(
                    "{id} still trusts its lease, although {} has become the leader. A read at {id} could miss a \
                     write that a client was told is stored.",
                    rival.node()
                );
                return Err(Violation::new("P7", text));
            }
        }
        Ok(())
    }
}

/// Whether `other` leads at a higher ballot than `holder`, and could serve. Former members may elect a leader during
/// a lease. It is harmless while it can only repeat slots that the holder has applied.
fn is_rival(other: &Replica<Text>, holder: &Replica<Text>) -> bool {
    let only_repeats = other.membership().since < holder.membership().since
        && other.next_slot() <= Some(holder.applied_end())
        && !other.can_propose()
        && other.lease_until().is_none();
    other.leading() > holder.leading() && !only_repeats
}
