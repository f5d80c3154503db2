//! The mirror's part of a copy: its state, and the clone in which a round is staged.

use std::sync::Arc;

use paxos::codec;
use shardmaster::ids::ShardId;

use crate::digest::{StateDigest, Table, hash_bytes};
use crate::extensions::mirror::{MirrorState, Progress};
use crate::session::Sweep;
use crate::shard::Shard;

/// The mirror's part of a copy. A change replaces it as a whole.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mirrored {
    pub(crate) state: MirrorState,
    pub(crate) staged: Option<Staged>,
    pub(crate) digest: StateDigest,
}

/// A round that is being staged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Staged {
    pub(crate) progress: Progress,
    /// Shares all unchanged records with the copy. Its changelog has only the changes of this round.
    pub(crate) shard: Shard,
}

impl Mirrored {
    pub(crate) fn new(id: ShardId, state: MirrorState, staged: Option<Staged>) -> Arc<Mirrored> {
        let summary =
            staged.as_ref().map(|staged| (staged.progress, staged.shard.digest_with_changelog().hash));
        let hash = hash_bytes(Table::Mirror, id, &codec::encode(&(state, summary)));
        // Deletes count in the progress, but need no memory.
        let bytes =
            staged.as_ref().map_or(0, |it| it.progress.bytes.min(it.shard.digest_with_changelog().bytes));
        // The round replaces data, so it counts as work in progress.
        let digest = StateDigest { hash, bytes, txn_bytes: bytes, ..StateDigest::default() };
        Arc::new(Mirrored { state, staged, digest })
    }
}

impl Staged {
    /// A clone of a copy without its transactions. Their numbers continue, so late messages match nothing.
    pub(crate) fn new(copy: &Shard, progress: Progress) -> Staged {
        let mut shard = copy.clone();
        shard.take_changelog();
        shard.change_txns(|id, txns, digest| txns.clear(id, digest));
        let revision = progress.round.map_or(copy.data().revision, |round| round.contents.revision);
        shard.set_scalars(revision, Sweep::default(), copy.txns().tickets());
        Staged { progress, shard }
    }
}
