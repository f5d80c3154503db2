//! The commands and queries of cluster snapshots, and their reader. `kvstore::cluster_snapshot` describes the protocol.

mod command;
mod manifest;
mod query;
mod reader;

pub use command::*;
pub use manifest::*;
pub use query::*;
pub use reader::*;
