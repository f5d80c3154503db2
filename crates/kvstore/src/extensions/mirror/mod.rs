//! The replicated part of a mirror, which keeps a *secondary* cluster equal to a recent moment of the *primary* (P15).
//! No write passes through this module: a shard that isn't primary just doesn't serve.
//!
//! The program `kvmirror` makes all decisions. Each *round* takes a cluster snapshot of the primary, and
//! sends the *records* that differ: pairs, with versions and deadlines, and session rows. The secondary stages them in
//! a clone of each shard. When all clones are complete, they replace the shards.
//!
//! - `types::mirror`: the role of a shard, the log entries and the queries.
//! - `apply`, `roles`, `pending`: the effects of the log entries.
//! - `staged`: the clone in which a round is staged.
//! - `read`: the reads that find differences.

mod apply;
mod pending;
mod read;
mod roles;
mod staged;

pub use pending::pending_write;
pub use types::mirror::{Action, MirrorCommand, Part, RoleChange};
pub use types::mirror::{
    Contents, Era, Fork, MirrorReply, MirrorState, Pair, Progress, Role, Round, ShardReport, Side,
};
pub use types::mirror::{MirrorAnswer, MirrorQuery, RecordKey};

pub(crate) use apply::apply;
pub(crate) use read::{read, read_live, staged_items};
pub(crate) use roles::{end_pauses, finish_round};
pub(crate) use staged::{Mirrored, Staged};
