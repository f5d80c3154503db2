//! Strictly serializable transactions over any keys.
//!
//! If one group serves all shards of a transaction and no key is locked, the transaction is a single entry of
//! the group's log. Otherwise it uses two-phase commit between replicated state machines. The coordinator is
//! a record in the transaction's home shard, the participants are locks in the other shards, and each step is
//! a log entry. So a new leader continues where the last one stopped, and a transaction is blocked only as
//! long as a group has no majority.
//!
//! Begin with `admit`, `commit` and `locks`. Under load, `bundle` makes one attempt of many transactions, and `run` runs
//! them one after the other when the votes have arrived. `legacy` has the rules of a group that has no bundles yet.

mod admit;
mod bundle;
mod commit;
mod ephemeral;
mod evaluate;
mod foresee;
mod hashed;
mod language;
pub(crate) mod legacy;
mod locks;
mod member;
mod messages;
mod overlay;
mod plan;
mod queue;
mod record;
mod run;
mod seeded;
mod step;
mod table;

pub use language::{
    Access, AnyCondition, Compare, Condition, FirstCondition, InvalidTxn, Relation, Txn, TxnError, TxnOp,
    TxnReply, TxnResult,
};
pub use messages::{
    Age, Attempt, Changes, Conflict, Decision, Expiry, PreparedVote, TxnAnswer, TxnCommand, TxnDuty,
    TxnState, TxnStatus,
};

pub(crate) use admit::{apply_txn, park};
pub(crate) use bundle::{begin_bundle, expire_queued, wakes_in_ms};
pub(crate) use commit::{apply_between, count_responses, grant_locks, is_well_formed, refuse_waiters};
pub(crate) use ephemeral::{Due, LastBatch};
pub(crate) use foresee::foresee;
pub(crate) use hashed::Hashed;
pub(crate) use locks::Lock;
pub(crate) use member::Member;
pub(crate) use messages::ChangesView;
pub(crate) use queue::Queue;
pub(crate) use record::{Record, RecordState, has_series};
pub(crate) use step::Step;
pub(crate) use table::{Parked, Txns, is_record_that_moves};
