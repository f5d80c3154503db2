//! The limits that the shardmaster's `apply` uses. They are part of the replicated state and of snapshots.
//! Replicas with different limits would diverge, so a snapshot with other limits is rejected.

use bincode::{Decode, Encode};

/// Maximum number of moves in progress from one group to another, if the shards are [small](crate::small_moves). A move
/// takes about 15 round trips, so this many move about 100 shards per second between regions. It is a rule of `apply`, so
/// another value needs new formats.
pub const SMALL_MOVES_PER_PAIR: u64 = 64;

/// Limits in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Limits {
    /// Maximum number of groups, including those that are joining or leaving.
    pub groups_max: u64,
    /// Maximum number of replicas of a group.
    pub members_max: u64,
    /// Maximum number of registered nodes.
    pub nodes_max: u64,
    /// Maximum length of a node's address, in bytes.
    pub address_bytes_max: u64,
    /// Maximum number of moves in progress from one group to another, whatever their size. There is no limit
    /// for all moves together or per group: moves that wait for groups without a leader could use it up and
    /// block the others (the [rule](crate#rules) "one move").
    pub moves_per_pair: u64,
    /// Maximum number of changes that are stored with their replies, so that a retry is answered and not
    /// executed again.
    pub requests_remembered: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            groups_max: 64,
            members_max: 7,
            nodes_max: 1_024,
            address_bytes_max: 256,
            moves_per_pair: 2,
            requests_remembered: 1_024,
        }
    }
}
