//! The bounds of the model of exactly once, and the requests of clients.

use kvstore::command::{Request, ShardId};
use kvstore::limits::Limits;
use kvstore::store::Store;

use crate::bugs::Bug;

/// The only shard.
pub const SHARD: ShardId = ShardId(0);
/// The only key.
pub const KEY: &str = "a";
/// Maximum number of requests.
pub const OPS_MAX: usize = 4;
/// Time for which a request is remembered after its stamp, in ms.
pub const TTL: u64 = 2;
/// Maximum time by which a stamp may be ahead of the log time, in ms.
pub const AHEAD: u64 = 1;

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The requests of clients. Each client sends its requests in this order, without waiting for answers.
    pub ops: Vec<Request>,
    /// The last log time.
    pub last_time: u64,
    /// Maximum number of clients that the shard remembers.
    pub clients: u64,
    /// Maximum number of outcomes that the shard remembers per client.
    pub window: u64,
    /// Whether clients may give requests up.
    pub gives_up: bool,
    /// A seeded bug.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// The group at its beginning.
    pub fn store(&self) -> Store {
        let limits = Limits {
            session_ttl_ms: TTL,
            ahead_max_ms: AHEAD,
            sessions_per_shard: self.clients,
            session_window: self.window,
            ..Limits::default()
        };
        Store::new(limits, 1, &[SHARD])
    }
}
