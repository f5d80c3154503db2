//! The code of the seeded bugs of the replica that need more than a line. You can skip this file.

use std::sync::Arc;

use super::Replica;
use crate::ids::{NodeId, Slot};
use crate::io::Output;
use crate::message::{Command, Entry};
use crate::quorum::{Membership, NodeSet, Voters};
pub(super) use crate::seeded::bug;

/// Adds all members that have `responded`, for whichever slot, when the vote of another voter arrives.
pub(super) fn add_other_slots(votes: &mut NodeSet, from: NodeId, responded: &NodeSet, members: &Membership) {
    if responded.contains(from) && members.voters().contains(from) {
        *votes = votes.iter().chain(responded.iter()).collect();
    }
}

/// Moves `chosen_end` over a hole, to the next slot that is known to be chosen.
pub(super) fn skip_hole<C: Command>(replica: &mut Replica<C>) {
    let next_chosen = replica.log.from(replica.chosen_end).find(|(_, held)| held.chosen.is_some());
    if let Some((slot, _)) = next_chosen {
        replica.chosen_end = slot;
        replica.skip_chosen();
    }
}

/// Stores an entry from another replica as a vote at the promised ballot, at which nobody may have proposed it.
pub(super) fn store_as_vote<C: Command>(
    replica: &mut Replica<C>,
    slot: Slot,
    entry: Entry<C>,
    out: &mut Output<C>,
) {
    replica.vote(slot, replica.promised, entry.clone(), out);
    replica.log.set_chosen(slot, entry);
}

/// The `chosen_end` and the membership of a replica that ignores the members in a snapshot.
pub(super) fn keep_members<C: Command>(replica: &Replica<C>, end: Slot) -> (Slot, Option<Arc<Membership>>) {
    (replica.chosen_end.max(end), Some(replica.membership.clone()))
}

/// The first membership of a new group with the same nodes.
pub(super) fn as_new_group(membership: &Membership) -> Arc<Membership> {
    Arc::new(Membership::first(Voters::new(membership.nodes())))
}

/// Takes the members from the last chosen change, although it may have had no effect.
pub(super) fn take_last_change<C: Command>(replica: &mut Replica<C>) {
    for (since, held) in replica.log.range(replica.log.compacted_end()..replica.chosen_end) {
        if let Some(Entry::Membership(change)) = &held.chosen {
            replica.membership = Arc::new(Membership { since, members: change.members.clone() });
        }
    }
}
