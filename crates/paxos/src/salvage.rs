//! Recovers the rest of a group's log if a majority of its replicas is lost for good: the entries that a new
//! leader would adopt if the remaining replicas were all there are.
//!
//! Entries that only the lost replicas had are missing, and entries that were never acknowledged may be
//! adopted. So the result may be copied to a new cluster, but the group itself must never continue from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::ids::Slot;
use crate::message::{Command, Entry, Known};
use crate::replica::{Replica, adopted};

/// The entries above a state that can still be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remaining<C> {
    /// One entry for every slot, in order. Holes are filled with no-ops.
    pub entries: Vec<(Slot, Entry<C>)>,
    /// The slots that no replica holds, although a replica holds or has applied a later one.
    pub holes: Vec<Range<Slot>>,
    /// Whether some slot is known to be chosen, but its entry is lost. A vote that fills the slot may have lost.
    pub lacks_chosen: bool,
}

/// Returns the entries from `state_end` on, where the newest state of the group ends.
///
/// A new leader fills a hole with a no-op, unless it knows that the slot was chosen. Such a hole is left if
/// the state that contained the slot is lost. Then the entries end before the hole.
pub fn remaining<C: Command>(replicas: &[Replica<C>], state_end: Slot) -> Remaining<C> {
    let mut known: Vec<(Slot, Known<C>)> =
        replicas.iter().flat_map(|replica| replica.log().known_from(state_end)).collect();
    let held: BTreeSet<Slot> = known.iter().map(|(slot, _)| *slot).collect();
    let chosen_end = replicas.iter().map(Replica::chosen_end).fold(state_end, Slot::max);
    // A snapshot that no checkpoint has saved leaves a gap below later chosen entries.
    let chosen = known.iter().filter(|(_, known)| matches!(known, Known::Chosen(_)));
    let chosen: BTreeSet<Slot> = chosen.map(|(slot, _)| *slot).collect();
    let lacks_chosen = (state_end.0..chosen_end.0).any(|slot| !chosen.contains(&Slot(slot)));
    let chosen_end = chosen.into_iter().fold(chosen_end, Slot::max);
    let mut holes = Vec::new();
    if let Some(lost) = (state_end.0..chosen_end.0).map(Slot).find(|slot| !held.contains(slot)) {
        holes.push(lost..held.range(lost..).next().map_or(chosen_end, |slot| *slot.min(&chosen_end)));
        known.retain(|(slot, _)| *slot < lost);
    }
    let entries = adopt_all(state_end, &known);
    for slot in entries.keys().filter(|slot| !held.contains(slot)) {
        match holes.last_mut() {
            Some(hole) if hole.end == *slot => hole.end = slot.next(),
            _ => holes.push(*slot..slot.next()),
        }
    }
    Remaining { entries: entries.into_iter().collect(), holes, lacks_chosen }
}

/// A leader adopts nothing above a change of the members, and then prepares again. This repeats both steps until the log
/// ends (P6).
fn adopt_all<C: Command>(mut start: Slot, known: &[(Slot, Known<C>)]) -> BTreeMap<Slot, Entry<C>> {
    let mut entries = BTreeMap::new();
    loop {
        let rest = known.iter().filter(|(slot, _)| *slot >= start);
        let part = adopted(start, rest.map(|(slot, known)| (*slot, known)));
        let Some((last, _)) = part.last_key_value() else { return entries };
        start = last.next();
        entries.extend(part);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::durable::Durable;
    use crate::ids::{Ballot, NodeId};
    use crate::io::Write;
    use crate::limits::Limits;
    use crate::quorum::{Members, MembershipChange, Voters};
    use crate::replica::{Config, Recovered};

    /// The value of a vote that adds a standby.
    const CHANGE: u8 = u8::MAX;

    fn entry(value: u8) -> Entry<u8> {
        if value != CHANGE {
            return Entry::Batch(value);
        }
        let mut members = Members { voters: Voters::new([1, 2, 3].map(NodeId)), ..Members::default() };
        members.standbys.insert(NodeId(4));
        Entry::Membership(Arc::new(MembershipChange { after: Slot(0), members }))
    }

    /// A replica of three with these votes (slot, round, value), which knows that the slots below
    /// `chosen_end` are chosen. Its state and its log begin at `state_end` and `trimmed_end`.
    fn replica(votes: &[(u64, u64, u8)], chosen_end: u64, state_end: u64, trimmed_end: u64) -> Replica<u8> {
        let mut durable = Durable::default();
        for (slot, round, value) in votes {
            let ballot = Ballot { round: *round, node: NodeId(1) };
            durable.replay(Write::Accepted { slot: Slot(*slot), ballot, entry: entry(*value) });
        }
        durable.replay(Write::ChosenEnd(Slot(chosen_end)));
        let voters = Voters::new([1, 2, 3].map(NodeId));
        let config = Arc::new(Config { me: NodeId(1), voters, limits: Limits::default() });
        let state_end = Slot(state_end);
        let trimmed_end = Slot(trimmed_end);
        let recovered = Recovered { durable, state_end, trimmed_end, restarted: true, membership: None };
        Replica::recover(config, recovered)
    }

    /// The values of the entries, with 0 for those without one.
    fn values(remaining: &Remaining<u8>) -> Vec<(u64, u8)> {
        let value = |entry: &Entry<u8>| match entry {
            Entry::Batch(value) => *value,
            Entry::Noop | Entry::Membership(_) => 0,
        };
        remaining.entries.iter().map(|(slot, entry)| (slot.0, value(entry))).collect()
    }

    #[test]
    fn the_highest_ballot_is_adopted_and_a_chosen_entry_comes_first() {
        let behind = replica(&[(1, 1, 10), (2, 3, 20), (3, 1, 30)], 1, 1, 1);
        let ahead = replica(&[(1, 1, 10), (2, 2, 21), (3, 2, 31)], 3, 1, 1);
        let remaining = remaining(&[behind, ahead], Slot(1));
        assert_eq!(values(&remaining), [(1, 10), (2, 21), (3, 31)]);
        assert_eq!(remaining.holes, []);
    }

    #[test]
    fn entries_above_changes_of_the_members_are_adopted() {
        let votes = [(1, 1, 10), (2, 1, CHANGE), (3, 2, 30), (4, 2, CHANGE), (5, 3, 50)];
        for chosen_end in 1..=6 {
            let found = remaining(&[replica(&votes, chosen_end, 1, 1)], Slot(1));
            assert_eq!(values(&found), [(1, 10), (2, 0), (3, 30), (4, 0), (5, 50)]);
            assert_eq!(found.holes, []);
        }
    }

    #[test]
    fn a_vote_is_no_proof_of_an_entry_in_a_lost_checkpoint() {
        let trimmed = || replica(&[(2, 2, 20)], 3, 1, 2);
        assert!(remaining(&[trimmed(), replica(&[(1, 1, 10)], 1, 1, 1)], Slot(1)).lacks_chosen);
        assert!(!remaining(&[trimmed(), replica(&[(1, 1, 10)], 2, 1, 1)], Slot(1)).lacks_chosen);
    }

    #[test]
    fn holes_above_the_chosen_entries_are_filled_and_named() {
        let one = replica(&[(1, 1, 10), (4, 1, 40)], 2, 1, 1);
        let other = replica(&[(6, 1, 60)], 1, 1, 1);
        let remaining = remaining(&[one, other], Slot(1));
        assert_eq!(values(&remaining), [(1, 10), (2, 0), (3, 0), (4, 40), (5, 0), (6, 60)]);
        assert_eq!(remaining.holes, [Slot(2)..Slot(4), Slot(5)..Slot(6)]);
    }

    #[test]
    fn nothing_is_applied_above_a_snapshot_that_is_lost() {
        let found = remaining(&[replica(&[(1, 1, 10), (900, 1, 9)], 901, 1, 1)], Slot(1));
        assert_eq!(values(&found), [(1, 10)]);
        assert_eq!(found.holes, [Slot(2)..Slot(900)]);
    }

    #[test]
    fn nothing_is_applied_above_a_state_that_is_lost() {
        let trimmed = replica(&[(900, 1, 9), (901, 1, 8)], 901, 1, 900);
        let with_state = replica(&[(5, 1, 50), (6, 1, 60)], 6, 5, 5);
        let found = remaining(&[trimmed.clone(), with_state], Slot(5));
        assert_eq!(values(&found), [(5, 50), (6, 60)]);
        assert_eq!(found.holes, [Slot(7)..Slot(900)]);
        let found = remaining(&[trimmed], Slot(1));
        assert_eq!((values(&found), found.holes), (vec![], vec![Slot(1)..Slot(900)]));
    }
}
