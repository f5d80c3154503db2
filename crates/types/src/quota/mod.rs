//! The accounts of tenants, and the messages about them. `kvstore::quota` describes the protocol.

mod accounts;
mod messages;

pub use accounts::*;
pub use messages::*;
