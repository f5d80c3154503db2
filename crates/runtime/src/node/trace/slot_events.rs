//! The latest events of the slots on a node, for `kvctl explain`.

use std::collections::VecDeque;

use paxos::ids::{Ballot, GroupId, NodeId, Slot};

/// Maximum number of recorded events. They cover the last 8,000 slots or so, in less than a MiB.
const EVENTS_MAX: usize = 16_384;

/// The latest events, oldest first.
#[derive(Default)]
pub(crate) struct SlotEvents(VecDeque<SlotEvent>);

struct SlotEvent {
    group: GroupId,
    slot: Slot,
    kind: SlotEventKind,
    unix_ms: u64,
}

pub(crate) enum SlotEventKind {
    Accepted(Ballot),
    Learnt,
    Applied,
}

impl SlotEvents {
    /// Records an event. If the limit is reached, the oldest one is dropped.
    pub(crate) fn record(&mut self, group: GroupId, slot: Slot, kind: SlotEventKind, unix_ms: u64) {
        if self.0.len() >= EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(SlotEvent { group, slot, kind, unix_ms });
    }

    /// Returns a line for each event of a slot. `node` is this node.
    pub(crate) fn describe(&self, node: NodeId, group: GroupId, slot: Slot) -> Vec<String> {
        let events = self.0.iter().filter(|event| event.group == group && event.slot == slot);
        let lines = events.map(|event| {
            let text = match &event.kind {
                SlotEventKind::Accepted(ballot) => format!("accepted at {ballot}"),
                SlotEventKind::Learnt => "learnt as chosen".to_string(),
                SlotEventKind::Applied => "applied".to_string(),
            };
            format!("{}.{:03} {node} {text}", event.unix_ms / 1000, event.unix_ms % 1000)
        });
        lines.collect()
    }

    /// Drops the events of a group.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        self.0.retain(|event| event.group != group);
    }
}
