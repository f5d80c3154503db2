//! Compares the shipped replicas with `model/proof/recovery`, which proves that a replay confirms only chosen entries
//! (P4).
//!
//! [`check_step`] and [`check_recovery`] check the guards of the actions, [`append`] compares `Durable::replay` with the
//! specification's rule, and [`check_log`] evaluates the clauses. They concern one node, so the models and the walks
//! also call them after a change of the members.

mod actions;
mod clauses;
mod replay;

pub(super) use actions::is_copy_of;
pub use actions::{action_names, check_recovery, check_step, guard_names, newly_known};
pub use clauses::{NodeLog, check_log, clause_names};
pub use replay::{Record, append, check_replay};
