//! Checks the guards of `model/proof/recovery/actions.py` on the steps of a replica and on their records.

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Ballot, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Command, Entry};
use paxos::replica::FIRST_SLOT;

use crate::specification::Deviation;

/// An action, and one of its guards.
type Name = (&'static str, &'static str);
type Guard<S> = (Name, fn(&S) -> bool);

/// The actions that have no guards, and so are always allowed.
const UNGUARDED: [&str; 7] =
    ["forget", "skip", "write_installed", "write_state", "delete_segments", "cut_log", "join"];
/// The guards that the proof of agreement supplies. Every search checks P4 anyway.
const SUPPLIED: [Name; 2] = [("learn_vote", "the entry is chosen"), ("write_chosen", "the entry is chosen")];
/// The guards that only `runtime` could break. Models and walks have their own disks, so they don't check them.
const OF_THE_DRIVER: [Name; 3] = [
    ("copy_slot", "it has this vote"),
    ("copy_slot", "it knows the entry"),
    ("begin_segment", "it is the newest"),
];
const WHOLE_LOG: Name = ("recover", "it replays the whole log");
const NO_HOLE: Name = ("pass_known", "there is no hole");

/// Checks a step, given the replica before and after it.
///
/// # Errors
/// The first guard that doesn't hold.
pub fn check_step<C: Command>(
    before: &Replica<C>,
    input: &Input<C>,
    after: &Replica<C>,
    out: &Output<C>,
) -> Result<(), Deviation> {
    let snapshot_end = if let Input::Installed(end, _) = input { *end } else { FIRST_SLOT };
    let step = Step { before, snapshot_end, after, out };
    Step::GUARDS.into_iter().try_for_each(|(name, holds)| require(holds(&step), after, name))
}

/// Checks a replica that was just recovered from the replay of its whole log.
///
/// # Errors
/// The actions `recover` and `pass_known` have another result.
pub fn check_recovery<C: Command>(replica: &Replica<C>, replay: &Durable<C>) -> Result<(), Deviation> {
    require(is_copy_of(replica, replay), replica, WHOLE_LOG)?;
    let log = replica.log();
    let mut passed = (log.compacted_end().0..replica.chosen_end().0).map(Slot);
    require(passed.all(|slot| log.chosen(slot).is_some()), replica, NO_HOLE)
}

/// Whether a replica holds exactly the votes and chosen entries of a replay, from its `compacted_end` on.
pub(in crate::specification) fn is_copy_of<C: Command>(replica: &Replica<C>, replay: &Durable<C>) -> bool {
    let start = replica.log().compacted_end();
    let slots = || replica.log().from(start);
    let votes = slots().filter_map(|(slot, held)| Some((slot, held.vote.as_ref()?)));
    let known = slots().filter_map(|(slot, held)| Some((slot, held.chosen.as_ref()?)));
    votes.eq(replay.votes.range(start..).map(|(slot, vote)| (*slot, vote)))
        && known.eq(replay.chosen.range(start..).map(|(slot, entry)| (*slot, entry)))
}

/// The entries that a replica has learnt in a step. It may have applied and forgotten them at once.
pub fn newly_known<'a, C: Command>(
    before: &'a Replica<C>,
    after: &'a Replica<C>,
    out: &'a Output<C>,
) -> impl Iterator<Item = (Slot, &'a Entry<C>)> {
    let held = after.log().from(FIRST_SLOT).filter_map(|(slot, held)| Some((slot, held.chosen.as_ref()?)));
    let applied = out.chosen.iter().map(|(slot, entry)| (*slot, entry));
    held.chain(applied).filter(|(slot, entry)| before.log().chosen(*slot) != Some(*entry))
}

/// The names of the actions.
pub fn action_names() -> Vec<&'static str> {
    let mut names: Vec<&str> = guard_names().into_iter().map(|(action, _)| action).chain(UNGUARDED).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// The names of the guards, each after that of its action.
pub fn guard_names() -> Vec<(&'static str, &'static str)> {
    let of_steps = Step::<u8>::GUARDS.into_iter().map(|(name, _)| name);
    of_steps.chain([WHOLE_LOG]).chain(SUPPLIED).chain(OF_THE_DRIVER).collect()
}

fn require<C: Command>(holds: bool, replica: &Replica<C>, (name, guard): Name) -> Result<(), Deviation> {
    if holds { Ok(()) } else { Err(Deviation::Action { node: replica.node(), name, guard }) }
}

struct Step<'a, C: Command> {
    before: &'a Replica<C>,
    /// The end of the snapshot that the step installs, or else [`FIRST_SLOT`].
    snapshot_end: Slot,
    after: &'a Replica<C>,
    out: &'a Output<C>,
}

impl<C: Command> Step<'_, C> {
    const GUARDS: [Guard<Self>; 7] = [
        (("write_vote", "the slot is in memory"), Self::votes_in_memory),
        (("write_vote", "it has no higher vote"), Self::has_no_higher_vote),
        (("write_vote", "it knows no other entry"), Self::knows_no_other_entry),
        (("learn_vote", "it has this vote"), Self::learns_its_votes),
        (NO_HOLE, Self::has_no_hole),
        (("write_chosen_end", "the slots are passed"), Self::confirms_passed_slots),
        (("write_chosen_end", "the skipped slots are logged"), Self::logs_skipped_slots),
    ];

    fn votes_in_memory(&self) -> bool {
        let start = self.before.log().compacted_end().max(self.snapshot_end);
        self.votes().all(|(slot, _, _)| slot >= start)
    }

    fn has_no_higher_vote(&self) -> bool {
        self.votes()
            .all(|(slot, ballot, _)| self.before.log().vote(slot).is_none_or(|(held, _)| *held <= ballot))
    }

    fn knows_no_other_entry(&self) -> bool {
        self.votes().all(|(slot, _, entry)| self.known(slot).is_none_or(|known| known == entry))
    }

    /// An entry that the step learns without a `Chosen` record must be that of the latest vote.
    fn learns_its_votes(&self) -> bool {
        newly_known(self.before, self.after, self.out).all(|(slot, entry)| {
            let written = self.votes().filter(|(other, _, _)| *other == slot).last();
            let held = self.before.log().vote(slot).map(|(_, entry)| entry);
            written.map(|(_, _, entry)| entry).or(held) == Some(entry)
                || self.out.writes.contains(&Write::Chosen { slot, entry: entry.clone() })
        })
    }

    fn has_no_hole(&self) -> bool {
        let start = self.before.chosen_end().max(self.snapshot_end);
        (start.0..self.after.chosen_end().0).all(|slot| self.known(Slot(slot)).is_some())
    }

    fn confirms_passed_slots(&self) -> bool {
        !self
            .out
            .writes
            .iter()
            .any(|write| matches!(write, Write::ChosenEnd(end) if *end > self.after.chosen_end()))
    }

    /// This check sees only one step. So the step with the snapshot must write `Installed`, before any `ChosenEnd`.
    fn logs_skipped_slots(&self) -> bool {
        let mut first_writes =
            self.out.writes.iter().take_while(|write| !matches!(write, Write::ChosenEnd(_)));
        self.snapshot_end <= self.before.chosen_end()
            || first_writes.any(|write| matches!(write, Write::Installed(end) if *end >= self.snapshot_end))
    }

    /// The chosen entry of a slot, if the replica could read it in this step.
    fn known(&self, slot: Slot) -> Option<&Entry<C>> {
        let applied = || self.out.chosen.iter().find(|(other, _)| *other == slot).map(|(_, entry)| entry);
        self.before.log().chosen(slot).or(self.after.log().chosen(slot)).or_else(applied)
    }

    /// The votes that this step writes.
    fn votes(&self) -> impl Iterator<Item = (Slot, Ballot, &Entry<C>)> {
        self.out.writes.iter().filter_map(|write| match write {
            Write::Accepted { slot, ballot, entry } => Some((*slot, *ballot, entry)),
            Write::Promised(_) | Write::Chosen { .. } | Write::ChosenEnd(_) | Write::Installed(_) => None,
        })
    }
}
