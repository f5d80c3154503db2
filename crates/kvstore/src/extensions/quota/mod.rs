//! The quotas of tenants. A tenant exceeds a storage limit by at most one request per group, however fast it writes (P16).
//!
//! No group knows what the others store. So each gets an *allowance*, charges the growth of every write to it, and refuses
//! growth once it is spent. A coordinator measures the usage of all groups, and grants only the room that is free. This is
//! the escrow method (P. O'Neil, "The Escrow Transactional Method", TODS 1986).
//!
//! The rounds of a mirror bring data that spends no allowance. So a grant names the last round that it has counted, and a
//! shard with a later one waits for the next grant.
//!
//! `types::quota` has the replicated state and its commands, `charge` checks writes, and `read` measures a group.
//! `coordinator` and `shares` aren't replicated: they run on the shardmaster's leader.

mod charge;
mod coordinator;
mod read;
mod shares;

pub(crate) use charge::{Charge, charge_writes, check_request, spend};
pub use coordinator::{Coordinator, Message, Outcome, total_usage};
pub(crate) use read::{counters, rounds, usage};
pub use types::quota::{
    Account, Accounts, Allowance, Grant, GrantNumber, MILLI, PerResource, QuotaCommand, StorageGrant,
};
pub use types::quota::{Counters, Demand, GroupUsage, PendingWrite, QuotaRefusal, RefusalReason, Rounds};
