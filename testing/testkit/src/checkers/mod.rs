//! A checker for each property, except P13 and P20, which clients check. Each one is a small state machine over events,
//! independent of the others.
//!
//! [`Checkers`] passes every event to all of them. It also derives events: P4 determines the chosen entries,
//! and `reference` their effect on the state of the group.

mod canary;
mod log_time;
mod p0;
mod p1;
mod p10;
mod p11;
mod p12;
mod p14;
mod p16;
mod p18;
mod p19;
mod p2;
mod p22;
mod p3;
mod p4;
mod p5;
mod p6;
mod p7;
mod p8;
mod p9;
mod pair;
mod reference;

#[cfg(test)]
mod fixture;

use std::collections::BTreeSet;
use std::sync::Arc;

use kvstore::command::ShardId;
use kvstore::genesis::Genesis;
use kvstore::handoff::CopyPhase;
use kvstore::mirror::{MirrorAnswer, MirrorQuery, Role};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use paxos::message::Entry;
use paxos::replica::FIRST_SLOT;
use paxos::rsm::batch::BatchView;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};

pub use canary::Canary;
pub use log_time::LogTimeRules;
pub use p0::P0;
pub use p1::P1;
pub use p2::P2;
pub use p3::P3;
pub use p4::P4;
pub use p5::P5;
pub use p6::P6;
pub use p7::P7;
pub use p8::P8;
pub use p9::P9;
pub use p10::P10;
pub use p11::P11;
pub use p12::P12;
pub use p14::P14;
pub use p16::P16;
pub use p18::P18;
pub use p19::P19;
pub use reference::Reference;

use crate::figures::Figures;
use crate::layout::{GroupLayout, Layout};
use crate::observation::Observation;
use pair::PairCheckers;

/// Checks a property.
pub trait Checker: Send {
    /// Handles an event.
    ///
    /// # Errors
    /// A violation of the property.
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation>;
}

fn violation(property: &'static str, detail: String) -> Result<(), Violation> {
    Err(Violation { property, detail })
}

/// The shards that a group owns, unless a mirror has stopped them.
fn serving(store: &Store) -> impl Iterator<Item = ShardId> {
    let Answer::Mirror(MirrorAnswer::Reports(reports, _)) =
        store.query(&Query::Mirror(MirrorQuery::Reports.into()))
    else {
        unreachable!("every group reports its shards")
    };
    reports
        .into_iter()
        .filter(|it| matches!(it.state.role, Role::Unpaired | Role::Primary))
        .map(|it| it.shard)
}

/// All checkers of a cluster.
pub struct Checkers {
    p4: P4,
    p6: P6,
    pair: Arc<Mutex<PairCheckers>>,
    others: Vec<Box<dyn Checker>>,
    reference: Reference,
    /// Only in plans with calls.
    pub(crate) log_time: Option<LogTimeRules>,
    /// The shards that each group has received or given away.
    moved: BTreeSet<(GroupRef, ShardId)>,
    /// Number of chosen slots.
    pub chosen: u64,
    /// Number of those that only count time.
    pub ticks: u64,
    /// Number of shards that were served by a new group.
    moves: u64,
    /// Number of chosen entries that change the members of a group.
    member_changes: u64,
}

impl Checkers {
    /// Creates all checkers, for a cluster with this initial state.
    pub fn new(genesis: Genesis) -> Checkers {
        let others: Vec<Box<dyn Checker>> = vec![
            Box::<P0>::default(),
            Box::<P1>::default(),
            Box::<P2>::default(),
            Box::<P3>::default(),
            Box::<P5>::default(),
            Box::<P8>::default(),
            // The slowest checkers, whose violations often follow from those of the others, come last.
            Box::<P7>::default(),
            Box::<P14>::default(),
            Box::<P10>::default(),
        ];
        Checkers {
            p4: P4::default(),
            p6: P6::default(),
            pair: Arc::default(),
            others,
            reference: Reference::new(genesis),
            log_time: None,
            moved: BTreeSet::new(),
            chosen: 0,
            ticks: 0,
            moves: 0,
            member_changes: 0,
        }
    }

    /// Makes the checkers of two clusters follow one history.
    pub fn pair_with(&mut self, other: &Checkers) {
        self.pair = other.pair.clone();
    }

    /// Stops the checkers that a failover would trip.
    pub fn begin_failover(&self) {
        self.pair.lock().has_lost_writes = true;
    }

    /// Adds a checker.
    pub fn push(&mut self, checker: Box<dyn Checker>) {
        self.others.push(checker);
    }

    /// Handles an event.
    ///
    /// # Errors
    /// The first violation.
    pub fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.p4.observe(seen)?;
        self.notify_all(seen)?;
        if let Observation::Lost { group } = seen {
            self.reference.lost.insert(*group);
        }
        for (group, slot, entry) in self.p4.take_chosen() {
            self.chosen += 1;
            let is_empty = |batch: &[u8]| BatchView::new(batch).is_ok_and(|mut view| view.next().is_none());
            self.ticks += u64::from(matches!(&entry, Entry::Batch(batch) if is_empty(&batch.0)));
            self.member_changes += u64::from(matches!(entry, Entry::Membership(_)));
            self.notify_all(&Observation::Chosen { group, slot, entry: &entry })?;
            let first = self.p4.membership(group, FIRST_SLOT);
            for derived in self.reference.apply(group, slot, &entry, &first) {
                let seen = derived.seen();
                // A copy of the first epoch comes from a backup.
                let staged = |before| matches!(before, Some((Epoch(2..), CopyPhase::Staging)));
                if let Observation::Turned { before, after: Some((_, CopyPhase::Serving)), .. } = seen
                    && staged(before)
                {
                    self.moves += 1;
                }
                if let Observation::Turned { shard, before: Some(_), .. } = seen {
                    self.moved.insert((group, shard));
                }
                self.notify_all(&seen)?;
            }
            if let Some(store) = self.reference.store(group).cloned() {
                self.notify_all(&Observation::Stored { group, store: &store })?;
            }
        }
        Ok(())
    }

    /// Describes something that is still in progress according to the logs: a transaction, a move, or a
    /// replica that lacks entries.
    pub fn pending_work(&self) -> Option<String> {
        self.reference.pending_work().or_else(|| self.p6.lacks(&self.groups()))
    }

    /// The members and the copies of the groups, according to the logs.
    pub(crate) fn layout(&self) -> Layout {
        let mut layout = Layout { shards: self.reference.shard_count(), ..Layout::default() };
        for (group, members) in self.p6.memberships() {
            let Some(copies) = self.reference.phases(group) else { continue };
            let former = self.p6.former_membership(group).unwrap_or(members);
            let of_group = GroupLayout {
                voters: members.voters().iter().map(|node| node.0).collect(),
                former_voters: former.voters().iter().map(|node| node.0).collect(),
                since: members.since,
                members: members.nodes().map(|node| node.0).collect(),
                copies,
                moved: self.moved.iter().filter(|(at, _)| *at == group).map(|(_, shard)| *shard).collect(),
                ..GroupLayout::default()
            };
            layout.groups.insert(group, of_group);
        }
        layout
    }

    /// Describes state of a group that isn't data, according to the logs.
    pub fn leftovers(&self) -> Option<String> {
        let leftovers_of =
            |group| Some(format!("{group} has {}", p22::leftovers(self.reference.store(group)?)?));
        self.groups().into_iter().find_map(leftovers_of)
    }

    /// Whether an open watch hasn't reported all changes yet.
    pub fn watchers_lag(&self) -> bool {
        self.pair.lock().p11.lacks().is_some()
    }

    /// Sets the figures that follow from the logs.
    pub fn count(&self, figures: &mut Figures) {
        figures.chosen += self.chosen;
        figures.bundles.add(&self.reference.bundles);
        figures.moves += self.moves;
        figures.member_changes += self.member_changes;
        figures.expired += std::mem::take(&mut self.pair.lock().p12.expired);
    }

    /// The groups that serve shards, and the shardmaster's group.
    pub fn groups(&self) -> BTreeSet<GroupRef> {
        self.reference.serving()
    }

    fn notify_all(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.p6.observe(seen)?;
        self.pair.lock().observe(seen)?;
        if let Some(rules) = &mut self.log_time {
            rules.observe(seen)?;
        }
        self.others.iter_mut().try_for_each(|checker| checker.observe(seen))
    }
}

#[cfg(test)]
mod tests {
    use kvstore::limits::Limits;
    use paxos::ids::GroupId;

    use super::fixture::{Three, ending, property};
    use super::*;
    use crate::observation::Ending;

    fn checkers() -> Checkers {
        Checkers::new(Genesis::spread(Limits::default(), 4, &[GroupId(1)]).unwrap())
    }

    #[test]
    fn the_canary_fails_in_a_run_in_which_nothing_is_wrong() {
        // The run stops in the middle, so not all replicas have applied all entries.
        let ending = Ending { groups: BTreeSet::new(), ..ending() };
        let mut right = checkers();
        Three::run(20, &mut |seen| right.observe(seen)).unwrap();
        assert_eq!(property(&right.observe(&Observation::Ended(&ending))), None);
        let mut canary = checkers();
        canary.push(Box::new(Canary));
        Three::run(20, &mut |seen| canary.observe(seen)).unwrap();
        assert_eq!(property(&canary.observe(&Observation::Ended(&ending))), Some("canary"));
    }
}
