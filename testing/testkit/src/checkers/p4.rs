//! P4: at most one entry is chosen per slot. An entry is chosen as soon as a quorum's votes for it at one
//! ballot are durable, even if no node knows. The other checkers get the chosen entries from here.

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::{NodeId, Slot};
use paxos::invariants::Violation;
use paxos::io::Write;
use paxos::message::{Entry, Payload};
use paxos::quorum::Membership;
use paxos::replica::FIRST_SLOT;
use scripted::checker::GroupChecker;
use shardmaster::ids::GroupRef;

use super::Checker;
use crate::observation::{At, Observation};

/// The checker of P4.
#[derive(Default)]
pub struct P4 {
    groups: BTreeMap<GroupRef, Group>,
    /// The nodes that were started from a copy of their disk.
    copied: BTreeSet<NodeId>,
}

struct Group {
    checker: GroupChecker<Payload>,
    /// End of the slots that the other checkers have got.
    reported_end: Slot,
}

impl P4 {
    /// Returns the entries that were chosen since the last call, without gaps.
    pub fn take_chosen(&mut self) -> Vec<(GroupRef, Slot, Entry<Payload>)> {
        let mut taken = Vec::new();
        for (at, group) in &mut self.groups {
            while let Some(entry) = group.checker.chosen().get(&group.reported_end) {
                taken.push((*at, group.reported_end, entry.clone()));
                group.reported_end = group.reported_end.next();
            }
        }
        taken
    }

    /// Returns the membership that the chosen entries of a group below `end` have made.
    pub fn membership(&self, group: GroupRef, end: Slot) -> Membership {
        self.groups.get(&group).map(|group| group.checker.membership(end)).unwrap_or_default()
    }

    fn wrote(&mut self, at: At, write: &Write<Payload>) -> Result<(), Violation> {
        let Some(group) = self.groups.get_mut(&at.group) else { return Ok(()) };
        match write {
            Write::Accepted { slot, ballot, entry } => {
                Ok(group.checker.voted(at.node, *slot, *ballot, entry)?)
            }
            Write::Chosen { slot, entry } => Ok(group.checker.applied(at.node, *slot, entry)?),
            Write::Promised(_) | Write::ChosenEnd(_) | Write::Installed(_) => Ok(()),
        }
    }
}

impl Checker for P4 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Recovered { at, replica } => {
                let first = replica.first_membership().members.voters;
                let group = || Group { checker: GroupChecker::new(first), reported_end: FIRST_SLOT };
                let group = self.groups.entry(at.group).or_insert_with(group);
                // More writes may have become durable than were reported before the crash.
                for (slot, held) in replica.log().from(FIRST_SLOT) {
                    // A copy may have an unsynced vote that the node lost in a crash, and so never sent.
                    let is_too_late =
                        self.copied.contains(&at.node) && group.checker.chosen().contains_key(&slot);
                    if !is_too_late && let Some((ballot, entry)) = &held.vote {
                        group.checker.voted(at.node, slot, *ballot, entry)?;
                    }
                    if let Some(entry) = &held.chosen {
                        group.checker.applied(at.node, slot, entry)?;
                    }
                }
                Ok(())
            }
            Observation::Stepped { at, replica, out, .. } => {
                let own = |write: &Write<Payload>| matches!(write, Write::Promised(it) if it.node == at.node);
                if let Some(group) = self.groups.get_mut(&at.group).filter(|_| out.writes.iter().any(own)) {
                    group.checker.prepares(replica.promised(), replica.chosen_end());
                }
                Ok(())
            }
            Observation::Replaced { node } => {
                self.copied.insert(node);
                Ok(())
            }
            Observation::Durable { at, writes } => writes.iter().try_for_each(|write| self.wrote(at, write)),
            Observation::Applied { at, entries, .. } => {
                let Some(group) = self.groups.get_mut(&at.group) else { return Ok(()) };
                Ok(entries
                    .iter()
                    .try_for_each(|(slot, entry)| group.checker.applied(at.node, *slot, entry))?)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::{Three, at, ballot, entry, fresh, property};

    fn recovered() -> P4 {
        let mut p4 = P4::default();
        p4.observe(&Observation::Recovered { at: at(1), replica: &fresh(1) }).unwrap();
        p4
    }

    fn vote(p4: &mut P4, node: u32, slot: u64, round: u64, name: &str) -> Option<&'static str> {
        let writes = [Write::Accepted { slot: Slot(slot), ballot: ballot(round), entry: entry(name) }];
        property(&p4.observe(&Observation::Durable { at: at(node), writes: &writes }))
    }

    #[test]
    fn a_correct_run_passes_and_yields_its_chosen_slots() {
        let mut p4 = P4::default();
        let mut chosen = Vec::new();
        Three::run(200, &mut |seen| {
            p4.observe(seen)?;
            chosen.extend(p4.take_chosen().into_iter().map(|(_, slot, _)| slot));
            Ok(())
        })
        .unwrap();
        assert!(chosen.len() > 50);
        assert_eq!(chosen, (1..=chosen.len() as u64).map(Slot).collect::<Vec<_>>());
    }

    #[test]
    fn two_chosen_entries_are_noticed() {
        let mut p4 = recovered();
        assert_eq!([1, 2].map(|node| vote(&mut p4, node, 1, 1, "x")), [None; 2]);
        assert_eq!(vote(&mut p4, 2, 1, 2, "y"), None, "one vote chooses nothing");
        assert_eq!(vote(&mut p4, 3, 1, 2, "y"), Some("P4"));
    }

    #[test]
    fn applying_or_storing_an_unchosen_entry_is_detected() {
        let mut p4 = recovered();
        assert_eq!(vote(&mut p4, 1, 1, 1, "x"), None);
        let entries = [(Slot(1), entry("x"))];
        let applied = p4.observe(&Observation::Applied { at: at(1), entries: &entries, hash: 0 });
        assert_eq!(property(&applied), Some("P4"));
        let writes = [Write::Chosen { slot: Slot(1), entry: entry("x") }];
        assert_eq!(property(&p4.observe(&Observation::Durable { at: at(1), writes: &writes })), Some("P4"));
    }

    #[test]
    fn a_hole_delays_later_chosen_slots() {
        let mut p4 = recovered();
        for node in [1, 2] {
            assert_eq!(vote(&mut p4, node, 2, 1, "y"), None);
        }
        assert!(p4.take_chosen().is_empty());
        for node in [2, 3] {
            assert_eq!(vote(&mut p4, node, 1, 1, "x"), None);
        }
        let slots: Vec<Slot> = p4.take_chosen().into_iter().map(|(_, slot, _)| slot).collect();
        assert_eq!(slots, [Slot(1), Slot(2)]);
    }
}
