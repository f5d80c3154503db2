//! P6: a chosen entry survives crashes. After a restart, a replica has everything that was known to be
//! durable, and at the end the replicas of all members have applied all chosen entries. A former member drops its
//! replica only after a majority of the next voters has a checkpoint with their membership.

use std::collections::{BTreeMap, BTreeSet};

use paxos::durable::Durable;
use paxos::ids::{NodeId, Slot};
use paxos::invariants::Violation;
use paxos::io::Write;
use paxos::message::{Entry, Payload};
use paxos::quorum::Membership;
use paxos::replica::Replica;
use shardmaster::ids::GroupRef;

use super::{Checker, violation};
use crate::observation::{At, Observation};

/// The checker of P6.
#[derive(Default)]
pub struct P6 {
    disks: BTreeMap<At, Durable<Payload>>,
    chosen_end: BTreeMap<GroupRef, Slot>,
    /// All memberships of each group, the newest one last.
    members: BTreeMap<GroupRef, Vec<Membership>>,
    applied_end: BTreeMap<At, Slot>,
    /// The end of the newest checkpoint that each replica has ever had.
    checkpoint_end: BTreeMap<At, Slot>,
}

/// Returns the first write on `disk` that `replica` lacks. Compacted entries are in a checkpoint.
fn lost(disk: &Durable<Payload>, replica: &Replica<Payload>) -> Option<String> {
    let log = replica.log();
    for (slot, (ballot, entry)) in disk.votes.range(log.compacted_end()..) {
        match log.vote(*slot) {
            None => return Some(format!("its vote at {ballot}, {slot} is gone")),
            Some((held, _)) if held < ballot => {
                return Some(format!("its vote at {slot} is of {held}, its disk had one of {ballot}"));
            }
            Some((held, other)) if held == ballot && other != entry => {
                return Some(format!("its vote at {ballot}, {slot} is for something else"));
            }
            Some(_) => {}
        }
    }
    for (slot, entry) in disk.chosen.range(log.compacted_end()..) {
        if log.chosen(*slot) != Some(entry) {
            return Some(format!("it knew what is chosen at {slot}"));
        }
    }
    None
}

/// A crash may spare writes that were never reported as durable. If they have replaced a vote, a later `ChosenEnd` confirms
/// them, and not that vote.
fn take_survivors(disk: &mut Durable<Payload>, replica: &Replica<Payload>) {
    for slot in disk.pending.clone() {
        if let Some((ballot, entry)) = replica.log().vote(slot).cloned() {
            disk.replay(Write::Accepted { slot, ballot, entry });
        }
        if let Some(entry) = replica.log().chosen(slot).cloned() {
            disk.replay(Write::Chosen { slot, entry });
        }
    }
}

impl P6 {
    /// Returns the first replica of these groups that hasn't applied all chosen entries.
    pub fn lacks(&self, groups: &BTreeSet<GroupRef>) -> Option<String> {
        // After a group or a member has left, its replicas needn't learn the last slots.
        let present = |at: &At| self.members.get(&at.group).and_then(|all| all.last());
        let is_member = |at: &At| present(at).is_none_or(|members| members.contains(at.node));
        let needed = |at: &At| groups.contains(&at.group) && is_member(at);
        self.applied_end.iter().filter(|(at, _)| needed(at)).find_map(|(at, applied)| {
            let chosen = self.chosen_end.get(&at.group).copied().unwrap_or_default();
            (*applied < chosen).then(|| format!("{at} has applied up to {applied}, and {chosen} is chosen"))
        })
    }

    /// The present membership of each group.
    pub(super) fn memberships(&self) -> impl Iterator<Item = (GroupRef, &Membership)> {
        self.members.iter().filter_map(|(group, all)| Some((*group, all.last()?)))
    }

    /// The membership before the present one, or the first one.
    pub(super) fn former_membership(&self, group: GroupRef) -> Option<&Membership> {
        let all = self.members.get(&group)?;
        all.get(all.len().saturating_sub(2))
    }

    fn note_checkpoint(&mut self, at: At, end: Slot) {
        let newest = self.checkpoint_end.entry(at).or_default();
        *newest = end.max(*newest);
    }

    /// Whether a majority of the voters of slot `since` has a checkpoint that contains this slot.
    fn is_saved(&self, group: GroupRef, since: Slot) -> bool {
        let has_saved = |node: &NodeId| {
            self.checkpoint_end.get(&At { node: *node, group }).is_some_and(|end| *end > since)
        };
        let mut all = self.members.get(&group).into_iter().flatten();
        all.find(|members| members.since == since)
            .is_some_and(|members| members.is_quorum(&members.voters().iter().filter(has_saved).collect()))
    }
}

impl Checker for P6 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Recovered { at, replica } => {
                let found = self.disks.get(&at).and_then(|disk| lost(disk, replica));
                self.members.entry(at.group).or_insert_with(|| vec![replica.first_membership()]);
                // A crash may come between a checkpoint and its report.
                self.note_checkpoint(at, replica.applied_end());
                // From now on this is the content of the disk.
                self.applied_end.insert(at, replica.applied_end());
                let disk = self.disks.entry(at).or_default();
                disk.trim(replica.log().compacted_end());
                take_survivors(disk, replica);
                found.map_or(Ok(()), |what| violation("P6", format!("{at} comes back and {what}")))
            }
            Observation::Durable { at, writes } => {
                let disk = self.disks.entry(at).or_default();
                for write in writes.iter() {
                    disk.replay(write.clone());
                }
                Ok(())
            }
            Observation::Stepped { at, replica, .. } => {
                self.applied_end.insert(at, replica.applied_end());
                Ok(())
            }
            Observation::Crashed { node } => {
                self.applied_end.retain(|at, _| at.node != node);
                Ok(())
            }
            Observation::Checkpointed { at, end } => {
                self.note_checkpoint(at, end);
                Ok(())
            }
            Observation::Left { at, since } => {
                // A crash may undo the removal, and then the earlier slots still count. A replica that joins again
                // begins above them.
                let disk = self.disks.entry(at).or_default();
                disk.votes.retain(|slot, _| *slot <= since);
                disk.chosen.retain(|slot, _| *slot <= since);
                self.applied_end.remove(&at);
                if self.is_saved(at.group, since) {
                    Ok(())
                } else {
                    violation("P6", format!("{at} leaves before a majority has saved {since}"))
                }
            }
            Observation::Replaced { node } => {
                self.disks.retain(|at, _| at.node != node);
                Ok(())
            }
            Observation::Chosen { group, slot, entry } => {
                self.chosen_end.insert(group, slot.next());
                if let (Entry::Membership(change), Some(all)) = (entry, self.members.get_mut(&group)) {
                    all.extend(all.last().and_then(|members| members.next(slot, change)));
                }
                Ok(())
            }
            Observation::Ended(ending) => self
                .lacks(&ending.groups)
                .map_or(Ok(()), |what| violation("P6", format!("at the end {what}"))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use paxos::quorum::Voters;
    use paxos::replica::{Config, FIRST_SLOT, Recovered};

    use super::*;
    use crate::checkers::fixture::{Three, at, ballot, ending, entry, fresh, property};

    #[test]
    fn a_right_run_passes() {
        let mut p6 = P6::default();
        Three::run(200, &mut |seen| p6.observe(seen)).unwrap();
        assert!(p6.disks.values().all(|disk| disk.votes.len() > 50));
    }

    #[test]
    fn a_vote_that_a_crash_loses_is_noticed() {
        for writes in [
            vec![Write::Accepted { slot: Slot(1), ballot: ballot(1), entry: entry("x") }],
            vec![Write::Chosen { slot: Slot(1), entry: entry("x") }],
        ] {
            let mut p6 = P6::default();
            p6.observe(&Observation::Durable { at: at(1), writes: &writes }).unwrap();
            let back = p6.observe(&Observation::Recovered { at: at(1), replica: &fresh(1) });
            assert_eq!(property(&back), Some("P6"));
        }
    }

    #[test]
    fn a_chosen_entry_that_a_crash_has_spared_replaces_the_vote_that_lost() {
        let vote = Write::Accepted { slot: Slot(1), ballot: ballot(1), entry: entry("lost") };
        let mut durable = Durable::default();
        durable.replay(vote.clone());
        durable.replay(Write::Chosen { slot: Slot(1), entry: entry("won") });
        let config = Config { me: NodeId(1), voters: Voters::new([NodeId(1)]), limits: Default::default() };
        let recovered = Recovered {
            durable,
            state_end: FIRST_SLOT,
            trimmed_end: FIRST_SLOT,
            restarted: true,
            membership: None,
        };
        let replica = Replica::recover(Arc::new(config), recovered);
        let mut p6 = P6::default();
        for write in [vote, Write::ChosenEnd(Slot(2))] {
            p6.observe(&Observation::Durable { at: at(1), writes: &[write] }).unwrap();
            p6.observe(&Observation::Recovered { at: at(1), replica: &replica }).unwrap();
        }
    }

    #[test]
    fn a_replica_that_is_dropped_before_a_majority_has_a_checkpoint_is_noticed() {
        let mut p6 = P6::default();
        p6.observe(&Observation::Recovered { at: at(1), replica: &fresh(1) }).unwrap();
        let left = Observation::Left { at: at(3), since: Slot(0) };
        assert_eq!(property(&p6.observe(&left)), Some("P6"));
        p6.observe(&Observation::Checkpointed { at: at(2), end: Slot(1) }).unwrap();
        assert_eq!(property(&p6.observe(&left)), None);
    }

    #[test]
    fn a_replica_that_lacks_a_chosen_entry_at_rest_is_noticed() {
        let mut p6 = P6::default();
        p6.observe(&Observation::Recovered { at: at(1), replica: &fresh(1) }).unwrap();
        assert_eq!(property(&p6.observe(&Observation::Ended(&ending()))), None);
        p6.observe(&Observation::Chosen { group: at(1).group, slot: Slot(1), entry: &entry("x") }).unwrap();
        assert_eq!(property(&p6.observe(&Observation::Ended(&ending()))), Some("P6"));
        p6.observe(&Observation::Crashed { node: at(1).node }).unwrap();
        assert_eq!(property(&p6.observe(&Observation::Ended(&ending()))), None, "it is down");
    }
}
