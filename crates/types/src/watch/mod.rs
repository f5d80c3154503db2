//! The changes that a watch reports, and its position.

mod change;
pub mod cursor;
mod filter;

pub use change::{Change, ChangeKind};
pub use filter::{Fingerprint, KeyFilter, WatchFilter};
