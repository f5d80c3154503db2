//! Counters since the start of the node, for metrics and for rebalancing.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore::command::{BusyReason, Refusal, Reply, ShardId};
use kvstore::routing::SHARDS_MAX;
use kvstore::txn::Conflict;

/// Adds to a counter.
pub(crate) fn count(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

/// Counters of streams and calls.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) streams_opened: AtomicU64,
    pub(crate) streams_closed: AtomicU64,
    pub(crate) streams_too_slow: AtomicU64,
    pub(crate) frames_received: AtomicU64,
    pub(crate) frames_sent: AtomicU64,
    pub(crate) calls: AtomicU64,
    pub(crate) calls_rejected: AtomicU64,
    pub(crate) unary_calls: AtomicU64,
    pub(crate) batch_calls: AtomicU64,
    pub(crate) batch_operations: AtomicU64,
    pub(crate) forwarded_calls: AtomicU64,
    pub(crate) forward_messages: AtomicU64,
    pub(crate) group_calls: AtomicU64,
    pub(crate) group_entries: AtomicU64,
}

impl Traffic {
    /// Number of calls of clients, in streams, unary and in batches.
    pub(crate) fn client_calls(&self) -> u64 {
        [&self.calls, &self.unary_calls, &self.batch_operations]
            .iter()
            .map(|it| it.load(Ordering::Acquire))
            .sum()
    }
}

/// Number of calls that this node submitted to its replicas, by shard.
#[derive(Debug)]
pub(crate) struct Loads(Vec<ShardCalls>);

#[derive(Debug, Default)]
pub(crate) struct ShardCalls {
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
}

impl Default for Loads {
    fn default() -> Loads {
        Loads((0..SHARDS_MAX).map(|_| ShardCalls::default()).collect())
    }
}

impl Loads {
    pub(crate) fn count(&self, shard: ShardId, writes: bool) {
        let Some(calls) = self.of(shard) else { return };
        count(if writes { &calls.writes } else { &calls.reads }, 1);
    }

    pub(crate) fn of(&self, shard: ShardId) -> Option<&ShardCalls> {
        self.0.get(usize::from(shard.0))
    }
}

/// Outcomes of the transactions that clients sent to this node. A transaction that is retried is counted each
/// time.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    ran: AtomicU64,
    failed: AtomicU64,
    older: AtomicU64,
    moving: AtomicU64,
    timed_out: AtomicU64,
    full: AtomicU64,
    given_up: AtomicU64,
    /// Counted where the transactions are refused.
    pub(crate) unreachable: AtomicU64,
}

impl Outcomes {
    /// Counts the reply, if it is that of a transaction.
    pub(crate) fn count(&self, reply: &Reply) {
        let counter = match reply {
            Reply::Txn(_) => &self.ran,
            Reply::TxnFailed { .. } => &self.failed,
            Reply::Refused(Refusal::Conflict(conflict)) => match conflict {
                Conflict::Older => &self.older,
                Conflict::Moving => &self.moving,
                Conflict::TimedOut => &self.timed_out,
                Conflict::Full => &self.full,
                Conflict::GivenUp => &self.given_up,
                Conflict::TooLarge => &self.failed,
            },
            Reply::Refused(Refusal::Busy(BusyReason::Transactions)) => &self.full,
            _ => return,
        };
        count(counter, 1);
    }

    /// Returns the name, the description and the counter of each outcome.
    pub(crate) fn all(&self) -> [(&'static str, &'static str, &AtomicU64); 8] {
        [
            ("txns_ran", "Transactions executed", &self.ran),
            ("txns_failed", "Transactions without effect because an operation failed", &self.failed),
            ("txns_older", "Transactions aborted in favor of an older one", &self.older),
            ("txns_moving", "Transactions aborted because a shard was about to move", &self.moving),
            (
                "txns_timed_out",
                "Transactions aborted because a vote took longer than timing.prepare",
                &self.timed_out,
            ),
            ("txns_full", "Transactions aborted because a shard had too many in progress", &self.full),
            ("txns_given_up", "Transactions abandoned by their client", &self.given_up),
            (
                "txns_unreachable",
                "Transactions refused because a group with one of their keys didn't answer",
                &self.unreachable,
            ),
        ]
    }
}
