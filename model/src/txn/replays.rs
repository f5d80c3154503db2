//! Computes all valid results of the operations, by executing them one after the other on plain maps.

use std::sync::Arc;

use kvstore::command::{Reply, Request};

use crate::reference::{Reference, Values};
use crate::txn::bounds::{Bounds, SHARDS, only_reads};

/// The result of executing some of the operations once each, in one order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    reference: Reference,
    /// The operations in the order of their execution.
    order: Vec<usize>,
    /// The reply of each operation that was executed.
    pub replies: Vec<Option<Reply>>,
}

/// Every order of every part of the operations that write.
#[derive(Clone, Debug, Default)]
pub struct Replays(Vec<Replay>);

impl Replay {
    /// The reply that an operation would get next.
    pub fn next(&self, request: &Request) -> Reply {
        self.reference.clone().execute(&request.op)
    }

    /// Whether every operation has the reply that its client received. Replies of operations that only read
    /// aren't kept.
    pub fn explains(&self, bounds: &Bounds, received: &[Option<Arc<Reply>>]) -> bool {
        let mut all = bounds.ops.iter().zip(&self.replies).zip(received);
        all.all(|((op, reply), received)| {
            only_reads(op) || received.is_none() || received.as_deref() == reply.as_ref()
        })
    }
}

impl Replays {
    /// Executes all orders.
    pub fn new(bounds: &Bounds) -> Replays {
        let mut replays = Replays::default();
        let replies = vec![None; bounds.ops.len()];
        replays.add(bounds, Replay { reference: Reference::new(SHARDS), order: Vec::new(), replies });
        replays
    }

    fn add(&mut self, bounds: &Bounds, replay: Replay) {
        for (n, op) in bounds.ops.iter().enumerate() {
            if replay.replies[n].is_none() && !only_reads(op) {
                let mut next = replay.clone();
                next.order.push(n);
                next.replies[n] = Some(next.reference.execute(&op.op));
                self.add(bounds, next);
            }
        }
        self.0.push(replay);
    }

    /// Those that end with these values.
    pub fn of<'a>(&'a self, values: &'a Values) -> impl Iterator<Item = &'a Replay> + 'a {
        self.0.iter().filter(move |replay| replay.reference.values == *values)
    }

    /// Those on the way from one that ends with the first values to one that ends with the last ones.
    pub fn between<'a>(
        &'a self,
        first: &'a Values,
        last: &'a Values,
    ) -> impl Iterator<Item = &'a Replay> + 'a {
        let after = |replay: &Replay| self.of(first).any(|first| replay.order.starts_with(&first.order));
        let before = |replay: &Replay| self.of(last).any(|last| last.order.starts_with(&replay.order));
        self.0.iter().filter(move |replay| after(replay) && before(replay))
    }
}
