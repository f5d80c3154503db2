//! The answers of a group about tenants: to the coordinator, and to clients that it refuses.

use bincode::{Decode, Encode};

use super::accounts::Accounts;
use crate::ids::{Epoch, ShardId};
use crate::tenants::TenantTable;
use crate::usage::Usage;

/// The first read of a round: the growth that a group may still cause. Amounts are in the order of the table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Counters {
    /// The accounts.
    pub accounts: Accounts,
    /// The writes that this group has committed, and that other groups may not have installed yet.
    pub pending: Vec<PendingWrite>,
    /// Those that didn't fit into that list. Each counts as a new key.
    pub unlisted: Vec<Usage>,
    /// The shards that the group owns.
    pub shards: Vec<(ShardId, Epoch)>,
    /// The recent reads and writes. They aren't replicated, so the answering node adds them.
    pub demand: Vec<[Demand; 2]>,
}

/// The rounds of a mirror, as one group sees them. A cluster that was never a secondary is in round 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Rounds {
    /// The last round that all shards of the group have installed. `None` if it has no shard.
    pub installed: Option<u64>,
    /// The round that the last grant has named, if it has named one.
    pub granted: Option<u64>,
}

/// A key, and the length of its new value. Only the key's group can tell how much it grows.
pub type PendingWrite = (Vec<u8>, usize);

/// A tenant's recent use of a rate in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Demand {
    /// In thousandths of a unit per second.
    pub rate: u64,
    /// Whether calls were refused.
    pub is_throttled: bool,
}

/// The second read of a round: the data of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct GroupUsage {
    /// The tenants that the group knows.
    pub table: TenantTable,
    /// The usage of each, and finally that of all other keys.
    pub tenants: Vec<Usage>,
    /// The growth of each if the pending writes of the query were installed now.
    pub uninstalled: Vec<Usage>,
    /// The shards that the group owns.
    pub shards: Vec<(ShardId, Epoch, Usage)>,
}

/// The refusal of a call because of a tenant's limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
#[error("tenant {tenant:?} {reason}")]
pub struct QuotaRefusal {
    /// The name of the tenant.
    pub tenant: String,
    /// The limit.
    pub reason: RefusalReason,
}

/// The limit that a tenant has met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum RefusalReason {
    /// It has this maximum number of keys.
    #[error("has reached its limit of {0} key{s}", s = if *.0 == 1 { "" } else { "s" })]
    Keys(u64),
    /// It has this maximum number of bytes.
    #[error("has reached its limit of {0} bytes")]
    Bytes(u64),
    /// It may have room, but this group has spent its allowance.
    #[error("is waiting for more of its storage quota, which needs a leader in every group")]
    AllowanceSpent,
    /// It calls too often.
    #[error("has exceeded its {} rate of {rate} per second", if *.writes { "write" } else { "read" })]
    Throttled {
        /// Whether this is the rate of writes.
        writes: bool,
        /// The tenant's limit.
        rate: u64,
        /// The pause before the next attempt.
        retry_after_ms: u32,
    },
}

impl RefusalReason {
    /// Whether the tenant is full, so that a retry doesn't help.
    pub fn is_full(self) -> bool {
        matches!(self, RefusalReason::Keys(_) | RefusalReason::Bytes(_))
    }
}
