//! The code of seeded bugs that need more than a condition. The protocol calls each of them in one line. You can skip
//! this file and those lines: while a bug is off, its line has no effect.

use std::sync::Arc;

use super::Replica;
use crate::ids::NodeId;
use crate::message::{Command, Entry, Known};
use crate::mutants::{self, Mutant};
use crate::quorum::{Membership, NodeSet};

/// Each promise counts once. With the bug, a candidate that has its own promise counts a repeated one again.
pub(super) fn counts_promise_again(from: NodeId, me: NodeId, has_promised: impl Fn(NodeId) -> bool) -> bool {
    mutants::is_on(Mutant::DuplicatePromises) && from != me && has_promised(me) && has_promised(from)
}

/// A vote counts only for its slot. With the bug, the vote of another voter brings in all that have `responded`.
pub(super) fn add_other_slots(votes: &mut NodeSet, from: NodeId, responded: &NodeSet, members: &Membership) {
    if mutants::is_on(Mutant::VotesOfOtherSlots)
        && responded.contains(from)
        && members.voters().contains(from)
    {
        *votes = votes.iter().chain(responded.iter()).collect();
    }
}

/// Ballots of one round are ordered by their nodes. With the bug they are equal, and the later report wins.
pub(super) fn wins_tie<C>(later: &Known<C>, earlier: &Known<C>) -> bool {
    mutants::is_on(Mutant::RoundsCompared)
        && matches!((later, earlier), (Known::Accepted(a, _), Known::Accepted(b, _)) if a.round == b.round)
}

/// Only the log says which entry won a slot. With these bugs, a leader assumes that its own proposal did.
pub(super) fn assume_own_entry<'a, C>(
    chosen: Option<&'a Entry<C>>,
    own: &'a Entry<C>,
) -> Option<&'a Entry<C>> {
    let bug = if chosen.is_some() { Mutant::LostProposalAnnounced } else { Mutant::SkippedProposalAnnounced };
    if mutants::is_on(bug) { Some(own) } else { chosen }
}

/// A lease grant outlasts a change of leader. With the bug, only the grant to the followed leader counts.
pub(super) fn forget_grant<C: Command>(replica: &mut Replica<C>) {
    if mutants::is_on(Mutant::GrantForgotten) {
        replica.grant_wait = false;
    }
}

/// A chosen change of the members may have had no effect. With the bug, recovery uses the last one anyway.
pub(super) fn take_last_change<C: Command>(replica: &mut Replica<C>) {
    if !mutants::is_on(Mutant::LastChangeRecovered) {
        return;
    }
    for (since, held) in replica.log.range(replica.log.compacted_end()..replica.chosen_end) {
        if let Some(Entry::Membership(change)) = &held.chosen {
            replica.membership = Arc::new(Membership { since, members: change.members.clone() });
        }
    }
}
