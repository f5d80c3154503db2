//! Live migration of shards between groups.
//!
//! Each move has an epoch and these steps:
//!
//! 1. The source opens a dirty index and keeps serving.
//! 2. The destination pulls chunks and stages them through its own log. Each chunk names the position from
//!    which it continues.
//! 3. When little is left, the source freezes its copy and seals it with a digest.
//! 4. The destination serves as soon as it has staged the last chunk of the sealed copy, if the digest
//!    agrees.
//!
//! So only one group at a time serves a shard, each at a higher epoch than the one before (P8).
//!
//! All of this is replicated state of the two groups, changed by entries of their logs. So a new leader on
//! either side continues where the last one stopped. The next pulls of a group are computed from its state
//! ([`Duty`]). If a leader acts on a duty twice, late, or at the same time as another leader, no harm is
//! done, since each entry has an effect in only one phase of one epoch.

mod apply;
mod dirty;
mod discarded;
mod pull;
mod state;

pub use crate::command::HandoffReply;
pub use crate::query::{CopyPhase, CopyStatus, Duty};
pub use crate::session::{Outcome, SessionRow};
pub use types::handoff::{Chunk, CopyPosition, HandoffCommand, Item, Position, Pulled, Seal};

pub(crate) use apply::apply;
pub(crate) use dirty::{Dirty, DirtyItem, DirtyRecord};
pub(crate) use discarded::Discarded;
pub(crate) use pull::{key_bytes, key_item, pull, row_bytes, row_item};
pub(crate) use state::{NotServing, Open, ShardCopy, ShardState, StateRecord, is_valid};

/// Maximum number of times that a staged copy may differ from its seal. The destination then stops pulling,
/// until the shardmaster's next order for this move makes it abandon the copy. Three mismatches aren't caused
/// by the network.
pub const MISMATCHES_MAX: u64 = 3;
