//! Connects a command of `kvctl` to its cluster. [`context`] has the settings and the client, and [`nodes`] sends admin
//! calls to individual nodes.

pub mod admin_v2;
pub mod context;
pub mod nodes;
pub mod ports;
pub mod retries;
mod route;
pub mod states;
pub mod tally;
pub mod transactions;
