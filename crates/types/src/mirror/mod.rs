//! The commands, queries and roles of a mirror. `kvstore::mirror` describes the protocol.

mod command;
mod query;
mod state;

pub use command::*;
pub use query::*;
pub use state::*;
