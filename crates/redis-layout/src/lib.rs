//! The stored form of the Redis gateway's collections. `kvredis` and `kvctl` share it, so that both keep them whole.
//!
//! A large collection is a *head* under the collection's own key, and *pages* under further keys. The keys of the pages
//! contain the collection's [`keys::Id`]. Two rules let any number of programs work on collections without a lock:
//!
//! 1. A head commits together with its pages, or after a [`stage::Stage`] has written them.
//! 2. An id never returns to a head that has lost it. So a tool that copies a collection gives it a new id.
//!
//! `docs/contributing/redis-format.md` describes the format.

pub mod assembly;
pub mod date;
pub mod encoding;
pub mod head;
pub mod keys;
pub mod messages;
pub mod page;
pub mod stage;
