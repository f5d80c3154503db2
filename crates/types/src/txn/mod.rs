//! Transactions: their language, their evaluation, and the messages of two-phase commit. `kvstore::txn` runs them.

mod evaluate;
mod language;
mod messages;
mod rotation;
mod seeded;

pub use evaluate::*;
pub use language::*;
pub use messages::*;
pub use rotation::Rotation;
