//! The shardmaster. It manages the desired and the actual group of each shard, and the moves between them.
//!
//! It is a deterministic state machine without I/O, and is replicated like the state of any other group.
//! Models and simulations run the same code.
//!
//! # Rules
//!
//! Five rules keep shard moves safe. Comments and assertions cite them by name. They are checked by [`invariants`],
//! the tests of this crate and of `runtime`, the scripts in `tests/golden/shard` and the model in `model/src/handoff`.
//!
//! - **Unique epochs.** An epoch is never reused, and a copy is identified by its shard and its epoch. A group creates
//!   no copy with an epoch at or below its fence, and an order affects only the copy with the order's epoch. Without
//!   this rule, an order that arrives late could delete the serving copy, or create a second owner.
//! - **Full identity.** A group is identified by its id and generation, and a member by its node and incarnation. That
//!   keeps a replica from voting with the log of an earlier group, or with a wiped log. A group is removed only when it
//!   owns no shard and no move to it is open, so that no data disappears with it.
//! - **Derived duties.** A leader derives its duties from the applied state alone, and repeats an order until the
//!   report on it has been applied. Without this rule, a move could stop halfway when the leader changes.
//! - **One move.** A shard has one move at a time, whose destination never changes. The shard gets its new owner only
//!   when the destination reports `Moved`, and a move waits while the destination still has an older copy. Without
//!   this rule, two groups could serve a shard, or none. The number of moves is limited for each pair of groups, so
//!   that a group without a majority can't block the moves of the others.
//! - **Latest map.** Each change is checked against the latest shard map. The result of a join, leave, move or swap
//!   therefore doesn't depend on how far earlier moves have got. Rebalancing depends on measurements, which aren't
//!   replicated, so it runs outside `apply` and proposes ordinary commands.

mod apply;
pub mod balance;
mod change;
pub mod command;
mod dedup;
pub mod duties;
pub mod group;
pub mod history;
pub mod invariants;
pub mod leaders;
pub mod limits;
pub mod master;
pub mod members;
mod membership;
pub mod moves;
pub mod placement;
pub mod query;
pub mod rebalance;
mod reconcile;
pub mod refusal;
pub mod small_moves;
mod snapshot;
pub mod tenants;

pub use types::{ids, orders};
