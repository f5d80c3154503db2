//! Drops the messages that can have no effect any more. States that differ only in these become one.
//!
//! An example is a promise for an election that is over. A follower may have sent it or not, and may have sent it again
//! after each of its votes.
//!
//! # Why no violation is lost
//!
//! If a message has no effect on its receiver, neither now nor in any later state, every run is the same without it.
//! `is_obsolete` predicts that from the rules of Paxos. A changed protocol may break these rules, so the prediction is
//! checked twice:
//!
//! 1. Before a message is dropped, it is delivered. If it has an effect, it stays.
//! 2. After the search, an audit delivers it in every state that the node has reached from there. Take a run in which a
//!    dropped message has an effect. Up to the first such delivery, the search has covered this run. So the audit tries
//!    that delivery and fails, and the search starts again with all messages.

use std::sync::Mutex;

use nohash_hasher::IntMap;
use paxos::message::Message;
use paxos::trace;

use super::Sent;
use super::machine::Machine;
use crate::hashed::{Shared, hash_of};
use crate::memo::lock;
use crate::replicas::bounds::Bounds;
use crate::replicas::node::{Event, Node};

/// The dropped messages, each with a state of its receiver, by the hash of both.
#[derive(Default)]
pub(super) struct Dropped(Mutex<IntMap<u64, (Shared<Node>, Sent)>>);

impl Dropped {
    /// Records a message as dropped, if it is obsolete. Returns whether it is.
    pub(super) fn try_drop(&self, machine: &Machine, node: &Shared<Node>, sent: &Sent) -> bool {
        if !is_obsolete(&machine.bounds, node, &sent.message) || has_effect(machine, node, sent) {
            return false;
        }
        self.insert(node, sent);
        true
    }

    /// Checks that no dropped message has an effect in a later state of its receiver. The error names one that has.
    pub(super) fn audit(&self, machine: &Machine) -> Result<(), String> {
        let mut pending: Vec<_> = lock(&self.0).values().cloned().collect();
        while let Some((node, sent)) = pending.pop() {
            if has_effect(machine, &node, &sent) {
                let message = trace::message(&sent.message);
                return Err(format!(
                    "{} reacts to `{message}` after that message has seemed obsolete",
                    sent.to
                ));
            }
            for next in machine.successors(&node) {
                if self.insert(&next, &sent) {
                    pending.push((next, sent.clone()));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the pair is new.
    fn insert(&self, node: &Shared<Node>, sent: &Sent) -> bool {
        lock(&self.0).insert(hash_of(&(node, sent)), (node.clone(), sent.clone())).is_none()
    }
}

fn has_effect(machine: &Machine, node: &Shared<Node>, sent: &Sent) -> bool {
    !matches!(machine.step(node, &Event::Deliver(sent.clone())), Ok(None))
}

/// Predicts that a node will always ignore a message. Its durable promise never falls (P1), and it uses each ballot for
/// one election and one term as leader (P3).
fn is_obsolete(bounds: &Bounds, node: &Node, message: &Message<u8>) -> bool {
    let replica = &node.replica;
    let is_refused = |ballot| ballot < node.durable.promised && bounds.lost.contains(&"Preempted");
    match *message {
        Message::Promise { ballot, .. } => !replica.is_candidate() || replica.promised() != ballot,
        Message::Accepted { ballot, .. } => replica.leading() != Some(ballot),
        Message::Accept { ballot, .. } | Message::Heartbeat { ballot, .. } => is_refused(ballot),
        // Even a refused candidate is informed of new members.
        Message::Prepare { ballot, .. } => {
            is_refused(ballot) && (!bounds.changes.happen() || bounds.lost.contains(&"AlreadyChosen"))
        }
        // Keeping a message is always safe, so a new kind needs no rule.
        _ => false,
    }
}
