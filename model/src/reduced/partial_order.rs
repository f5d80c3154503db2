//! Partial-order reduction: a node takes an invisible step only just before a visible step that depends on it.
//!
//! A step is *invisible* if it delivers a message, sends nothing, and changes nothing that a property reads. An example
//! is a vote that doesn't complete a quorum. A leader of five replicas may have counted 16 such sets of votes for a
//! slot, and 256 for two slots. The search stores none of them.
//!
//! # Why no violation is lost
//!
//! 1. Other nodes can't notice an invisible step, and its message stays in the network. So in any run, the step can
//!    move past the steps of other nodes, up to the next visible step of its own node. If there is none, it can be left
//!    out. The properties see the same states as before. So it is enough to search *sequences*: any number of invisible
//!    steps at one node, and then a visible one.
//! 2. Assume that two sequences send the same messages and have the same crashes, and that invisible steps lead from
//!    the result of the first to that of the second. Then the second is redundant: the results look the same, and the
//!    node can take these steps at the beginning of its next sequence.
//!
//! Both conditions are tested by running the shipped code, so they assume nothing about the protocol. A step that fails
//! an assertion is visible.

use std::sync::Arc;

use nohash_hasher::IntSet;

use super::Sent;
use super::machine::{Effect, Machine};
use crate::hashed::{Shared, hash_of};
use crate::replicas::node::{Event, Node};
use crate::steps::Checked;

/// Steps of one node. Only the last one may be visible.
pub(super) struct Sequence {
    pub(super) events: Vec<Event>,
    pub(super) last: Checked<Arc<Effect>>,
}

/// The sequences that begin in this state of a node, shortest first, without the redundant ones.
pub(super) fn sequences(machine: &Machine, node: &Shared<Node>, inbox: &[Sent]) -> Vec<Sequence> {
    let mut kept = Vec::new();
    let mut covered = IntSet::default();
    for (before, invisible) in invisible_closure(machine, node, inbox) {
        for Sequence { events, last } in single_steps(machine, &before, inbox) {
            if let Ok(effect) = &last {
                let is_crash = events.contains(&Event::Crash);
                let result = |node: &Shared<Node>| hash_of(&(node, &effect.sent, is_crash));
                if effect.is_invisible || covered.contains(&result(&effect.node)) {
                    continue;
                }
                covered.extend(
                    invisible_closure(machine, &effect.node, inbox).iter().map(|(node, _)| result(node)),
                );
            }
            kept.push(Sequence { events: [invisible.clone(), events].concat(), last });
        }
    }
    kept
}

/// Each step that has an effect, as a sequence of its own.
pub(super) fn single_steps(
    machine: &Machine,
    node: &Shared<Node>,
    inbox: &[Sent],
) -> impl Iterator<Item = Sequence> {
    machine.events(node, inbox).into_iter().filter_map(|event| {
        let last = machine.step(node, &event).transpose()?;
        Some(Sequence { events: vec![event], last })
    })
}

/// A node, and all states that it reaches by invisible steps, each with a shortest way there.
fn invisible_closure(
    machine: &Machine,
    node: &Shared<Node>,
    inbox: &[Sent],
) -> Vec<(Shared<Node>, Vec<Event>)> {
    let mut seen = IntSet::from_iter([node.hash]);
    let mut reached = vec![(node.clone(), Vec::new())];
    let mut next = 0;
    while let Some((before, way)) = reached.get(next).cloned() {
        for Sequence { events, last } in single_steps(machine, &before, inbox) {
            if let Ok(effect) = last
                && effect.is_invisible
                && seen.insert(effect.node.hash)
            {
                reached.push((effect.node.clone(), [way.clone(), events].concat()));
            }
        }
        next += 1;
    }
    reached
}
