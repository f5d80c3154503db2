//! The entries that a leader may still propose: the field `allowed` of the specification.

use std::collections::BTreeMap;

use paxos::Replica;
use paxos::ids::{Ballot, Slot};
use paxos::message::{Command, Entry, Known};
use paxos::replica::Promised;

/// A slot with a required entry allows only this entry. Any other slot from `start` on is free.
pub(super) struct Plan<'a, C> {
    required: BTreeMap<Slot, &'a Entry<C>>,
    start: Slot,
}

impl<'a, C: Command> Plan<'a, C> {
    /// The plan that a leader has. `None` if the replica doesn't lead.
    pub(super) fn of_leader(leader: &'a Replica<C>) -> Option<Plan<'a, C>> {
        Some(Plan { start: leader.next_slot()?, required: leader.adopted_entries().collect() })
    }

    /// The plan that the action `elect` derives from complete promises. `chosen_end` is the candidate's.
    pub(super) fn of_promises(promises: &[&'a Promised<C>], chosen_end: Slot) -> Plan<'a, C> {
        let start = promises.iter().map(|promise| promise.chosen_end).fold(chosen_end, Slot::max);
        let mut reports: Vec<(bool, Ballot, Slot, &Entry<C>)> = Vec::new();
        for (slot, known) in promises.iter().flat_map(|promise| promise.known.range(start..)) {
            reports.push(match known {
                Known::Accepted(ballot, entry) => (false, *ballot, *slot, entry),
                Known::Chosen(entry) => (true, Ballot::ZERO, *slot, entry),
            });
        }
        // The last report of a slot replaces the others.
        reports.sort_by_key(|(is_chosen, ballot, _, _)| (*is_chosen, *ballot));
        let mut required = BTreeMap::new();
        for (_, _, slot, entry) in reports {
            required.insert(slot, entry);
        }
        Plan { required, start }
    }

    pub(super) fn allows(&self, slot: Slot, entry: &Entry<C>) -> bool {
        self.required.get(&slot).map_or(slot >= self.start, |required| *required == entry)
    }

    /// Whether no entry is allowed in a slot.
    pub(super) fn excludes(&self, slot: Slot) -> bool {
        slot < self.start && !self.required.contains_key(&slot)
    }

    /// Whether this plan allows everything that a leader's plan does.
    pub(super) fn includes(&self, other: &Plan<C>) -> bool {
        other.start >= self.start
            && self.required.keys().all(|slot| *slot < other.start)
            && other.required.iter().all(|(slot, entry)| self.allows(*slot, entry))
    }
}
