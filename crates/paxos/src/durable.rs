//! The durable state of a replica: the result of replaying its writes in order (P0).
//!
//! A [`Write::ChosenEnd`] confirms only votes that precede it in the log, and that no snapshot has skipped in between.
//! So the records after a vote decide whether it counts as chosen. This keeps P4 when the driver deletes the beginning
//! of the log, or copies votes to its end.

mod seeded;

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Ballot, Slot};
use crate::io::Write;
use crate::message::{Command, Entry};
use crate::mutants::Mutant;

/// The durable state of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Durable<C> {
    /// The highest ballot promised or accepted.
    pub promised: Ballot,
    /// For each slot, the vote at the highest ballot.
    pub votes: BTreeMap<Slot, (Ballot, Entry<C>)>,
    /// The entries that are known to be chosen: confirmed votes, and entries from other replicas.
    pub chosen: BTreeMap<Slot, Entry<C>>,
    /// The slots of the votes that a later [`Write::ChosenEnd`] may confirm.
    pub pending: BTreeSet<Slot>,
}

impl<C> Default for Durable<C> {
    fn default() -> Self {
        Durable {
            promised: Ballot::ZERO,
            votes: BTreeMap::new(),
            chosen: BTreeMap::new(),
            pending: BTreeSet::new(),
        }
    }
}

impl<C: Command> Durable<C> {
    /// Replays one write. If a slot has several votes, the highest ballot wins and not the last record, since
    /// the log may contain a copy of an old vote after a newer one.
    pub fn replay(&mut self, write: Write<C>) {
        match write {
            Write::Promised(ballot) => self.promised = self.promised.max(ballot),
            Write::Accepted { slot, ballot, entry } => {
                self.promised = self.promised.max(ballot);
                let higher = self.votes.get(&slot).is_none_or(|(held, _)| *held <= ballot);
                if higher {
                    self.votes.insert(slot, (ballot, entry));
                }
                // A vote may still lose. Only a later record can say that it is chosen.
                if !self.chosen.contains_key(&slot) {
                    self.pending.insert(slot);
                }
                seeded::bug!(Mutant::CopiedVoteConfirmed => seeded::confirm_by_earlier_records(self));
            }
            Write::Chosen { slot, entry } => {
                // The own vote for this slot may be for another entry, so it must never be confirmed.
                self.pending.remove(&slot);
                self.chosen.insert(slot, entry);
            }
            // The record names no entries. The replica wrote it when each slot below `end` had a vote for the chosen
            // entry, or a `Chosen` record, or was skipped by a snapshot. Only the first kind is still pending.
            Write::ChosenEnd(end) => self.confirm_votes(end),
            // A snapshot doesn't say which entries won below `end`. The votes stay, because a crash may have lost
            // the snapshot, and promises must then report them. But no later `ChosenEnd` may confirm them.
            Write::Installed(end) => self.pending = self.pending.split_off(&end),
        }
    }

    /// Marks the pending votes below `end` as chosen.
    fn confirm_votes(&mut self, end: Slot) {
        for slot in self.pending.extract_if(..end, |_| true) {
            if let Some((_, entry)) = self.votes.get(&slot) {
                self.chosen.insert(slot, entry.clone());
            }
        }
    }

    /// Removes the slots below `end`, which a checkpoint contains.
    pub fn trim(&mut self, end: Slot) {
        self.votes = self.votes.split_off(&end);
        self.chosen = self.chosen.split_off(&end);
        self.pending = self.pending.split_off(&end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    #[test]
    fn an_older_vote_behind_a_newer_one_changes_nothing() {
        let ballot = |round| Ballot { round, node: NodeId(1) };
        let mut durable = Durable::<u8>::default();
        for (round, value) in [(1, 10), (3, 30), (2, 20)] {
            durable.replay(Write::Accepted {
                slot: Slot(4),
                ballot: ballot(round),
                entry: Entry::Batch(value),
            });
        }
        assert_eq!(durable.votes[&Slot(4)], (ballot(3), Entry::Batch(30)));
        durable.replay(Write::Promised(ballot(2)));
        assert_eq!(durable.promised, ballot(3));
    }

    fn vote(slot: u64) -> Write<u8> {
        Write::Accepted { slot: Slot(slot), ballot: Ballot::ZERO, entry: Entry::Batch(7) }
    }

    #[test]
    fn a_copy_of_a_lost_vote_does_not_replace_the_chosen_entry() {
        let mut durable = Durable::default();
        durable.replay(Write::Chosen { slot: Slot(1), entry: Entry::Noop });
        durable.replay(vote(1));
        durable.replay(Write::ChosenEnd(Slot(2)));
        assert_eq!(durable.chosen[&Slot(1)], Entry::Noop);
    }

    #[test]
    fn trimmed_slots_leave_nothing_behind() {
        let mut durable = Durable::default();
        for write in [vote(1), vote(2), Write::ChosenEnd(Slot(2))] {
            durable.replay(write);
        }
        durable.trim(Slot(3));
        assert_eq!(durable, Durable::default());
    }
}
