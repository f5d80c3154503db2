//! The bounds of the model of locks.

use kvstore::command::ShardId;
use kvstore::limits::Limits;
use kvstore::store::Store;

use crate::bugs::Bug;

/// The only shard.
pub const SHARD: ShardId = ShardId(0);
/// The key of the lock.
pub const LOCK: &str = "lock";
/// The key that holders write.
pub const REPORT: &str = "report";
/// Number of clients.
pub const HOLDERS: usize = 2;
/// Lifetime of a claim without a renewal, in ms.
pub const TTL: u64 = 3;
/// The age of the last renewal at which a holder stops, in ms. The rest covers a clock that jumps by 1 ms.
pub const LOST: u64 = 2;

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Maximum number of requests of each client.
    pub requests: [usize; HOLDERS],
    /// When time ends, in ms.
    pub last_time: u64,
    /// Whether a client that was paused goes on with a claim that is over.
    pub pauses: bool,
    /// Maximum size of the only jump of a leader's clock, in ms.
    pub jump: u64,
    /// A seeded bug.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// The group at its beginning.
    pub fn store(&self) -> Store {
        Store::new(Limits::default(), 1, &[SHARD])
    }
}
