//! The bounds of the models of handoff.

use kvstore::command::{Reply, Request, ShardId};
use kvstore::limits::Limits;
use kvstore::store::Store;
use paxos::ids::LogTime;
use shardmaster::master::Master;

use crate::bugs::Bug;
use crate::groups::{GROUPS, ask, group};

/// The only shard.
pub const SHARD: ShardId = ShardId(0);
/// Maximum number of operations of clients.
pub const OPS_MAX: usize = 3;

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The writes before the search begins.
    pub before: Vec<Request>,
    /// The writes of clients. A request may arrive at either group, at any time and any number of times, once
    /// the client has the answers that it acknowledges.
    pub ops: Vec<Request>,
    /// The operator's orders: the index of the group to which the shard moves.
    pub moves: Vec<usize>,
    /// Maximum number of changes that may be left when the source freezes.
    pub freeze_lag: u64,
    /// Whether time may pass at each group, once. Then all requests are too old.
    pub ages: bool,
    /// A seeded bug.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// The shardmaster at its beginning.
    pub fn master(&self) -> Master {
        let groups: Vec<_> = (0..GROUPS).map(|at| group(at).group).collect();
        Master::new(1, &groups, &[], vec![groups[0]])
    }

    /// A group at its beginning. The first one serves the shard. A chunk holds one item, and the freeze is
    /// requested after one pass over what changed.
    pub fn store(&self, at: usize) -> Store {
        let limits = Limits {
            handoff_chunk_bytes: 1,
            handoff_freeze_lag: self.freeze_lag,
            handoff_rounds: 1,
            ..Limits::default()
        };
        let mut store = Store::new(limits, 1, if at == 0 { &[SHARD] } else { &[] });
        for request in self.before.iter().filter(|_| at == 0) {
            ask(&mut store, request);
        }
        store
    }

    /// Whether the client has the answers that it acknowledges with a request.
    pub fn is_issued(&self, request: &Request, received: &[Option<Reply>]) -> bool {
        let acknowledged =
            |other: &Request| other.client == request.client && other.sequence <= request.ack_through;
        self.ops.iter().zip(received).all(|(other, received)| received.is_some() || !acknowledged(other))
    }
}

/// The log time at which nothing is remembered that was sent at the beginning.
pub fn late() -> LogTime {
    LogTime(Limits::default().session_ttl_ms + 1)
}
