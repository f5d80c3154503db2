//! The bounds of the model of expiry, and the requests of clients.

use kvstore::command::{Request, ShardId};
use kvstore::limits::Limits;
use kvstore::store::Store;

/// The only shard.
pub const SHARD: ShardId = ShardId(0);
/// The only key.
pub const KEY: &str = "a";
/// The time to live in all requests, in ms.
pub const TTL: u64 = 2;

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The requests of clients. Each request may arrive any number of times.
    pub requests: Vec<Request>,
    /// When time ends, in ms.
    pub last_time: u64,
    /// Maximum number of new leaders.
    pub elections: u64,
    /// Whether a transaction locks the key for a while.
    pub locks: bool,
    /// Whether that is a bundle of two members that append to the key, if it exists. Otherwise it is aborted.
    pub commits: bool,
    /// Whether the shard moves to the other group.
    pub moves: bool,
    /// The initial led time of the other group, in ms.
    pub ahead: u64,
}

impl Bounds {
    /// A group at its beginning.
    pub fn store(&self, at: usize) -> Store {
        Store::new(Limits::default(), 1, if at == 0 { &[SHARD] } else { &[] })
    }
}
