//! The contents of a backup, and the commands that load them. `kvstore::backup` describes the procedure.

mod command;
mod content;
mod export;

pub use crate::command::{RestoreRefusal, RestoreReply};
pub use command::*;
pub use content::*;
pub use export::*;
