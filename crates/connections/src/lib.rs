//! Connects a command of `kvctl` to its cluster. [`context`] has the settings and the client, and [`nodes`] sends admin
//! calls to individual nodes.

pub mod context;
pub mod nodes;
mod route;
pub mod states;
pub mod tally;
pub mod transactions;
