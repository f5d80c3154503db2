//! Records all actions of the nodes as text. Two runs with the same seed must produce exactly the same text.

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::replica::Replica;
use runtime::observe::{GroupInstance, Observer};
use tokio::time::Instant;

/// An observer that records everything it gets. Clones write to the same text.
#[derive(Clone, Default)]
pub struct Trace {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    began: OnceLock<Instant>,
    text: Mutex<String>,
}

impl Trace {
    /// The text recorded so far. Times are relative to the first entry.
    pub fn text(&self) -> String {
        self.shared.text.lock().clone()
    }

    fn record(&self, node: NodeId, life: GroupInstance, what: std::fmt::Arguments<'_>) {
        let at = self.shared.began.get_or_init(Instant::now).elapsed().as_micros();
        // Writing to a string can't fail.
        let _infallible = writeln!(self.shared.text.lock(), "{at} {node} {}.{} {what}", life.0, life.1.0);
    }
}

impl Observer for Trace {
    fn recovered(&self, node: NodeId, life: GroupInstance, replica: &Replica<Payload>, restarted: bool) {
        self.record(node, life, format_args!("recovered, restarted: {restarted}, {replica:?}"));
    }

    fn stepped(
        &self,
        node: NodeId,
        life: GroupInstance,
        now: MonotonicTime,
        input: &Input<Payload>,
        _replica: &Replica<Payload>,
        output: &Output<Payload>,
    ) {
        self.record(node, life, format_args!("at {} {input:?} gives {output:?}", now.0));
    }

    fn durable(&self, node: NodeId, life: GroupInstance, writes: &[Write<Payload>]) {
        self.record(node, life, format_args!("durable {writes:?}"));
    }

    fn released(&self, node: NodeId, life: GroupInstance, envelopes: &[Envelope<Payload>]) {
        self.record(node, life, format_args!("released {envelopes:?}"));
    }

    fn applied(
        &self,
        node: NodeId,
        life: GroupInstance,
        first: Slot,
        entries: &[(Slot, Entry<Payload>)],
        state_hash: u128,
    ) {
        self.record(
            node,
            life,
            format_args!("applied {} from {first}, state {state_hash:032x}", entries.len()),
        );
    }
}
