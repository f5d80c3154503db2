//! The rule of a replay, as `model/proof/recovery/replay.py` states it.

use paxos::durable::Durable;
use paxos::ids::{NodeId, Slot};
use paxos::io::Write;
use paxos::message::Command;

use crate::specification::Deviation;

/// A record in the log of a replica.
#[derive(Clone, Debug)]
pub enum Record<C> {
    /// A write of the replica, or a copy of one.
    Write(Write<C>),
    /// A State record with this `trimmed_end`.
    State(Slot),
}

/// Continues a replay with the shipped code, and compares the effect of each write with the rule.
///
/// # Errors
/// The action of the first write that has another effect. The other writes are replayed all the same.
pub fn append<C: Command>(
    node: NodeId,
    replay: &mut Durable<C>,
    writes: &[Write<C>],
) -> Result<(), Deviation> {
    let mut result = Ok(());
    for write in writes {
        let before = replay.clone();
        replay.replay(write.clone());
        result = result.and(check_replay(node, before, &Record::Write(write.clone()), replay));
    }
    result
}

/// Checks the effect of one record on a replay. The promise isn't compared, because the specification has none.
///
/// # Errors
/// The action that writes the record has another effect.
pub fn check_replay<C: Command>(
    node: NodeId,
    before: Durable<C>,
    record: &Record<C>,
    after: &Durable<C>,
) -> Result<(), Deviation> {
    let mut expected = Durable { promised: after.promised, ..before };
    let name = follow_rule(&mut expected, record);
    if expected == *after {
        return Ok(());
    }
    Err(Deviation::Action { node, name, guard: "the replay of its record follows the rule" })
}

/// Applies a record, and returns the name of the action that writes it.
fn follow_rule<C: Command>(replay: &mut Durable<C>, record: &Record<C>) -> &'static str {
    let Durable { promised: _, votes, chosen: confirmed, pending } = replay;
    match record {
        // This record belongs to the proof of agreement, and must change nothing else.
        Record::Write(Write::Promised(_)) => "sync_promise",
        Record::Write(Write::Accepted { slot, ballot, entry }) => {
            if votes.get(slot).is_none_or(|(held, _)| held <= ballot) {
                votes.insert(*slot, (*ballot, entry.clone()));
            }
            if !confirmed.contains_key(slot) {
                pending.insert(*slot);
            }
            "write_vote"
        }
        Record::Write(Write::Chosen { slot, entry }) => {
            confirmed.insert(*slot, entry.clone());
            pending.remove(slot);
            "write_chosen"
        }
        Record::Write(Write::ChosenEnd(end)) => {
            let won = votes.iter().filter(|(slot, _)| *slot < end && pending.contains(slot));
            confirmed.extend(won.map(|(slot, (_, entry))| (*slot, entry.clone())));
            pending.retain(|slot| slot >= end);
            "write_chosen_end"
        }
        Record::Write(Write::Installed(end)) => {
            pending.retain(|slot| slot >= end);
            "write_installed"
        }
        Record::State(end) => {
            votes.retain(|slot, _| slot >= end);
            confirmed.retain(|slot, _| slot >= end);
            pending.retain(|slot| slot >= end);
            "write_state"
        }
    }
}
