//! The next steps that a transaction without locks can take. `plan` and `admit` choose among them.

use shardmaster::ids::ShardId;

use crate::command::BusyReason;

/// The next step of a transaction that holds no lock.
pub(crate) enum Plan {
    /// All keys are served here and unlocked, so the transaction needs no locks.
    RunHere,
    /// Lock the keys with two-phase commit.
    Begin,
    /// Wait until something is unlocked in this shard.
    Wait(ShardId),
    Refuse(BusyReason),
}

/// The next action for a new transaction.
pub(crate) enum Admission {
    RunHere,
    /// Wait for the next bundle.
    Enqueue,
    /// Wait until something is unlocked in this shard.
    Park(ShardId),
    Refuse(BusyReason),
    /// Begin an attempt of its own. Only a group without bundles does that.
    BeginAlone,
}
