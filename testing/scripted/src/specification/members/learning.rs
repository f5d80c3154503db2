//! The actions of `model/proof/learning`. They have the rules of agreement, so the same checks apply to any members.

use paxos::ids::Slot;
use paxos::message::{Command, Message};

use super::state::State;
use super::{Guards, Step};
use crate::specification::{Deviation, actions, recovery};

/// The names of the actions of the specification of learning, each with the action of agreement that checks it.
pub const LEARNING_ACTIONS: [(&str, &str); 14] = [
    ("step_down", "step_down"),
    ("send_accept", "propose"),
    ("send_notice", "send_notice"),
    ("learn_from_notice", "learn_from_notice"),
    ("announce", "announce"),
    ("learn_from_catch_up", "catch_up"),
    // "it knows the entry", because there is no hole.
    ("advance", "advance"),
    ("pass_slot", "advance"),
    // "the snapshot exists" as far as steps show: its slots are passed, or `pass_slot` of members fails.
    ("install", "install"),
    ("save", "announce"),
    ("trim", "compact"),
    ("restart", "restart"),
    ("report", "report"),
    ("report_chosen", "announce"),
];

/// Checks a step that the state of members has already followed.
pub(super) fn check_step<C: Command>(state: &State<C>, step: &Step<C>) -> Result<(), Deviation> {
    let Step { before, input, after, out } = step;
    actions::check_step_of_any_members(before, input, after, out)?;
    for sent in &out.sends {
        if let Message::CatchUpResponse { from, entries, .. } = &sent.message {
            let is_passed = entries.is_empty() || Slot(from.0 + entries.len() as u64) <= after.chosen_end();
            Guards(after.node(), "announce").require(is_passed, "it has passed the slot")?;
        }
    }
    // The other clauses follow from the guards. Reads evaluate `leaders_learn_first`.
    let is_true = recovery::newly_known(before, after, out).all(|(slot, entry)| {
        state.proposals_for(slot).any(|(_, proposal)| proposal.decided.is_some() && proposal.entry == *entry)
    });
    if is_true { Ok(()) } else { Err(Deviation::Clause("learnt_is_chosen")) }
}
