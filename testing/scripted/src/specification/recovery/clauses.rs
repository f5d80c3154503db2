//! The clauses of `model/proof/recovery/invariant.py`, evaluated on a shipped replica and on shipped replays.
//!
//! Between two steps no slot counts as skipped: a step logs its snapshot, and a start its checkpoint.

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::Slot;
use paxos::message::{Command, Entry};
use paxos::replica::FIRST_SLOT;

use crate::specification::Deviation;

/// The clause that the proof of agreement supplies. Every search checks P4 anyway.
const SUPPLIED: &str = "only_chosen_is_learnt";

/// The parts of a node that the clauses read.
pub struct NodeLog<'a, C: Command> {
    /// Its replica, unless it is down.
    pub replica: Option<&'a Replica<C>>,
    /// The replays from some of its segments on, the oldest first. They include the writes that aren't durable yet.
    pub replays: &'a [Durable<C>],
    /// Whether the node has ever learnt an entry in a step.
    pub has_learnt: &'a dyn Fn(Slot, &Entry<C>) -> bool,
}

/// Evaluates all clauses.
///
/// # Errors
/// The first clause that is false.
pub fn check_log<C: Command>(log: &NodeLog<C>) -> Result<(), Deviation> {
    let broken = NodeLog::CLAUSES.into_iter().find(|(_, holds)| !holds(log));
    broken.map_or(Ok(()), |(name, _)| Err(Deviation::Clause(name)))
}

/// The names of the clauses.
pub fn clause_names() -> Vec<&'static str> {
    NodeLog::<u8>::CLAUSES.into_iter().map(|(name, _)| name).chain([SUPPLIED]).collect()
}

type Clause<S> = (&'static str, fn(&S) -> bool);

impl<C: Command> NodeLog<'_, C> {
    const CLAUSES: [Clause<Self>; 6] = [
        ("confirmed_is_learnt", Self::confirmed_is_learnt),
        ("passed_is_known", Self::passed_is_known),
        ("replays_are_tidy", Self::replays_are_tidy),
        ("deletion_adds_nothing", Self::deletion_adds_nothing),
        ("memory_has_the_log", Self::memory_has_the_log),
        ("pending_votes_have_won", Self::pending_votes_have_won),
    ];

    fn confirmed_is_learnt(&self) -> bool {
        let mut confirmed = self.replays.iter().flat_map(|replay| &replay.chosen);
        confirmed.all(|(slot, entry)| (self.has_learnt)(*slot, entry))
    }

    fn passed_is_known(&self) -> bool {
        let Some(replica) = self.replica else { return true };
        let log = replica.log();
        let mut known = log.from(FIRST_SLOT).filter_map(|(slot, held)| Some((slot, held.chosen.as_ref()?)));
        (log.compacted_end().0..replica.chosen_end().0).all(|slot| log.chosen(Slot(slot)).is_some())
            && known.all(|(slot, entry)| (self.has_learnt)(slot, entry))
    }

    /// The type already allows only one vote for a slot.
    fn replays_are_tidy(&self) -> bool {
        self.replays.iter().all(|replay| replay.pending.iter().all(|slot| !replay.chosen.contains_key(slot)))
    }

    fn deletion_adds_nothing(&self) -> bool {
        self.replays.iter().zip(self.replays.iter().skip(1)).all(|(earlier, later)| {
            let is_confirmed = |slot, entry| earlier.chosen.get(&slot) == Some(entry);
            later.votes.iter().all(|(slot, vote)| earlier.votes.get(slot) == Some(vote))
                && later.chosen.iter().all(|(slot, entry)| is_confirmed(*slot, entry))
                && pending_votes(later)
                    .all(|(slot, entry)| earlier.pending.contains(&slot) || is_confirmed(slot, entry))
        })
    }

    fn memory_has_the_log(&self) -> bool {
        let Some(log) = self.replica.map(Replica::log) else { return true };
        let start = log.compacted_end();
        self.replays.iter().all(|replay| {
            replay.votes.range(start..).all(|(slot, vote)| log.vote(*slot) == Some(vote))
                && replay.chosen.range(start..).all(|(slot, entry)| log.chosen(*slot) == Some(entry))
        })
    }

    fn pending_votes_have_won(&self) -> bool {
        let Some(replica) = self.replica else { return true };
        self.replays.iter().flat_map(pending_votes).all(|(slot, entry)| {
            replica.log().chosen(slot).is_none_or(|known| known == entry)
                && (slot >= replica.chosen_end() || (self.has_learnt)(slot, entry))
        })
    }
}

fn pending_votes<C>(replay: &Durable<C>) -> impl Iterator<Item = (Slot, &Entry<C>)> {
    replay.pending.iter().filter_map(|slot| Some((*slot, &replay.votes.get(slot)?.1)))
}
