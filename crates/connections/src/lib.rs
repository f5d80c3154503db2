//! Connects a command of `kvctl` to its cluster. [`context`] has the settings and the client, and [`nodes`] sends admin
//! calls to individual nodes. [`launcher`] manages the processes of a demo, and [`shutdown`] the signals that end a
//! command.

pub mod admin_v2;
pub mod context;
pub mod launcher;
pub mod nodes;
pub mod ports;
mod route;
pub mod shutdown;
pub mod states;
pub mod tally;
pub mod transactions;
