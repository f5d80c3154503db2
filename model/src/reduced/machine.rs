//! The steps of single nodes, each taken once, and the graph of their states.

use std::sync::{Arc, Mutex};

use nohash_hasher::IntMap;

use super::Sent;
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::{Memo, lock};
use crate::replicas::bounds::{Bounds, bound_of};
use crate::replicas::node::{Event, Node};
use crate::steps::{Checked, Steps};

/// The result of a step that changes its node or sends something.
pub(super) struct Effect {
    pub(super) node: Shared<Node>,
    pub(super) sent: Vec<Sent>,
    /// Whether the step is a delivery that neither the other nodes nor the properties can notice.
    pub(super) is_invisible: bool,
}

pub(super) struct Machine {
    pub(super) bounds: Bounds,
    steps: Steps<Option<Arc<Effect>>>,
    nodes: Memo<Shared<Node>>,
    /// For the hash of each state of a node, the states to which a step has led.
    successors: Mutex<IntMap<u64, Vec<Shared<Node>>>>,
}

impl Machine {
    pub(super) fn new(bounds: Bounds) -> Machine {
        Machine { bounds, steps: Steps::default(), nodes: Memo::default(), successors: Mutex::default() }
    }

    /// The events that can happen at a node. The caller counts the crashes.
    pub(super) fn events(&self, node: &Node, inbox: &[Sent]) -> Vec<Event> {
        let mut events = Vec::new();
        node.events(&self.bounds, &mut events);
        if self.bounds.crashes > 0 && bound_of(self.bounds.crashing, node.index()) {
            events.push(Event::Crash);
        }
        if node.takes_inputs(&self.bounds) {
            events.extend(inbox.iter().cloned().map(Event::Deliver));
        }
        events
    }

    /// Takes a step. Returns `None` if it has no effect, or leaves the bounds.
    pub(super) fn step(&self, before: &Shared<Node>, event: &Event) -> Checked<Option<Arc<Effect>>> {
        self.steps.take(&(before, event), || {
            let Some((node, sent)) = before.after(&self.bounds, event)? else { return Ok(None) };
            let is_invisible =
                matches!(event, Event::Deliver(_)) && sent.is_empty() && node.looks_like(before);
            let node = self.nodes.share(hash_of(&node), || node);
            lock(&self.successors).entry(before.hash).or_default().push(node.clone());
            let sent = sent.into_iter().map(Hashed::new).collect();
            Ok(Some(Arc::new(Effect { node, sent, is_invisible })))
        })
    }

    /// The states to which the steps so far have led from this one.
    pub(super) fn successors(&self, node: &Shared<Node>) -> Vec<Shared<Node>> {
        lock(&self.successors).get(&node.hash).cloned().unwrap_or_default()
    }

    pub(super) fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}
