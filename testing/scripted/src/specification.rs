//! Compares the shipped replicas with the specifications in `model/proof`. [`members`] and [`recovery`] have their own
//! modules. The rest is about the specification of agreement (P4).
//!
//! [`check_step`] and [`check_restart`] show that the actions of that specification allow what a replica has done.
//! [`check_state`] evaluates the clauses of its inductive invariant. The models and the walks call them while the
//! members are fixed. A test keeps the names of the actions and clauses equal on both sides.

mod actions;
mod clauses;
mod history;
pub mod members;
mod plan;
pub mod recovery;

use std::fmt;

use paxos::ids::NodeId;
use paxos::quorum::Voters;

pub use actions::{action_names, check_restart, check_step, check_trim};
pub use clauses::{NodeState, check_state, clause_names};
pub use history::History;

/// A difference between the code and the specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deviation {
    /// A replica has done something that the specification doesn't allow.
    Action {
        /// The replica's node.
        node: NodeId,
        /// The name of the action.
        name: &'static str,
        /// The condition that doesn't hold.
        guard: &'static str,
    },
    /// The clause with this name is false.
    Clause(&'static str),
}

impl fmt::Display for Deviation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Deviation::Action { node, name, guard } => {
                write!(f, "The specification's action `{name}` allows this step of {node} only if {guard}.")
            }
            Deviation::Clause(name) => write!(f, "The specification's clause `{name}` is false."),
        }
    }
}

/// Whether more than half of the voters are selected. The shipped count isn't used, since it may have a bug.
fn is_majority(voters: &Voters, is_selected: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| is_selected(*node)).count() > voters.len()
}
