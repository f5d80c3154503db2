//! Checks the assumption of commit notices: each proposal of a leader below its `chosen_end` is the chosen entry (P4).

use super::{Violation, violation};
use crate::ids::{Ballot, Slot};
use crate::io::Output;
use crate::message::{Command, Entry};
use crate::replica::Replica;

/// The proposals of a leader that aren't known to have won.
#[derive(Clone, Debug)]
pub(super) struct OpenProposals<C> {
    ballot: Option<Ballot>,
    entries: Vec<(Slot, Entry<C>)>,
}

impl<C: Command> OpenProposals<C> {
    pub(super) fn of(replica: &Replica<C>) -> OpenProposals<C> {
        let ballot = replica.leading();
        let mut entries = Vec::new();
        if let Some(ballot) = ballot {
            for (slot, held) in replica.log().from(replica.chosen_end()) {
                if let Some((voted_at, entry)) = &held.vote
                    && *voted_at == ballot
                    && held.chosen.as_ref() != Some(entry)
                {
                    entries.push((slot, entry.clone()));
                }
            }
        }
        OpenProposals { ballot, entries }
    }

    /// Checks the proposals whose slots a step has decided, and records the remaining ones.
    pub(super) fn check_step(&mut self, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        let before = std::mem::replace(self, OpenProposals::of(replica));
        let ballot = before.ballot.filter(|_| before.ballot == self.ballot)?;
        let mut decided = before.entries.iter().filter(|(slot, _)| *slot < replica.chosen_end());
        let (slot, entry) = decided.find(|proposal| !out.chosen.contains(proposal))?;
        violation(
            "P4",
            format!(
                "{} still leads at ballot {ballot}, although its proposal `{}` may have lost slot {}. Its next \
                 message would tell the followers that this proposal is chosen",
                replica.node(),
                entry.summary(),
                slot.0
            ),
        )
    }
}
