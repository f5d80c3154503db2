//! The questions that a node's policies ask a state machine. Consensus needs none of them, and each has a default.
//!
//! Each concern is a small trait, which the package `runtime` calls. The traits are here, because a pure state machine
//! can't depend on that package. [`Plain`] takes all defaults.

mod calls;
mod description;
mod keeping;
mod leading;
mod plain;
mod resources;

pub use calls::{Queries, Replies};
pub use description::{Counts, Description, RequestSummary};
pub use keeping::{Integrity, Snapshots};
pub use leading::{Duties, Time};
pub use plain::Plain;
pub use resources::{Growth, Memory, Work};

/// A state machine with all concerns, which a node can run.
pub trait NodeMachine:
    Queries + Replies + Duties + Time + Growth + Work + Memory + Snapshots + Integrity + Description
{
}

impl<S> NodeMachine for S where
    S: Queries + Replies + Duties + Time + Growth + Work + Memory + Snapshots + Integrity + Description
{
}
