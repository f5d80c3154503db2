//! Strictly serializable transactions over any keys.
//!
//! If one group serves all shards of a transaction and no key is locked, the transaction is a single entry of
//! the group's log. If a key is locked, it may just wait. With other groups, it uses two-phase commit between
//! replicated state machines. The coordinator is a record in the transaction's home shard, the participants are locks
//! in the other shards, and each step is a log entry. So a new leader continues where the last one stopped, and a
//! transaction is blocked only as long as a group has no majority.
//!
//! - An *entry* is one request here. The runtime packs many of them into the batch of one slot.
//! - The *home shard* is that of the transaction's first key. It stores the reply.
//! - An *attempt* is one run of two-phase commit, not a client's retry.
//! - A *parked* request waits in its shard, without a lock, until its key is free or its time is up.
//! - P0, P1 and so on are the properties in ARCHITECTURE.md.
//!
//! A transaction passes through these modules:
//!
//! 1. `types::txn` defines the compares, expiries and operations that a client sends.
//! 2. `admit` runs the transaction at once, or adds it to the `queue` of its group.
//! 3. `bundle` turns the queued transactions into one attempt of two-phase commit.
//! 4. `commit` is the protocol between the coordinator and the participants. Its state is in `record` and `locks`.
//! 5. `run` runs the transactions when the votes have arrived. `types::txn::evaluate` computes the reply and the writes of each.
//!
//! A transaction can also lock a range: to compare its number of keys, or to pin it for a scan (`pinning`).
//!
//! Begin with the example in `commit`, which follows one transaction, and then the one in `bundle`, which follows three.
//! You can skip `seeded`, the bugs that tests switch on.

mod admission;
mod admit;
mod bundle;
mod bundled;
mod commit;
mod ephemeral;
mod foresee;
mod hashed;
mod locks;
mod overlay;
mod pinning;
mod plan;
mod queue;
mod record;
mod run;
mod seeded;
mod step;
mod table;

pub use types::txn::{
    Access, AsClause, Branch, Clause, Compare, Condition, Expiry, ExpiryChange, FirstCondition, InvalidTxn,
    LockedRange, Predicate, Relation, Rotation, Txn, TxnError, TxnOp, TxnReply, TxnResult,
};
pub use types::txn::{
    Age, Attempt, Changes, Conflict, Decision, PreparedVote, TxnAnswer, TxnCommand, TxnDuty, TxnState,
    TxnStatus,
};

pub(crate) use admission::{Admission, Plan};
pub(crate) use admit::{apply_txn, park};
pub(crate) use bundle::{begin_bundle, expire_queued, wakes_in_ms};
pub(crate) use bundled::Bundled;
pub(crate) use commit::{apply_between, count_responses, grant_locks, is_well_formed, refuse_waiters};
pub(crate) use ephemeral::{Due, LastBatch};
pub(crate) use foresee::foresee;
pub(crate) use hashed::Hashed;
pub(crate) use locks::Lock;
pub(crate) use pinning::{lapse_locks, next_lapse_in_ms};
pub(crate) use queue::Queue;
pub(crate) use record::{Record, RecordState, has_series};
pub(crate) use run::{committed_bytes, foresee_growth};
pub(crate) use step::Step;
pub(crate) use table::{Parked, Txns, is_record_that_moves};
pub(crate) use types::txn::ChangesView;
