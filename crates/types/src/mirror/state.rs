//! The state of a mirrored shard, and the reports about it.

use base::ids::LogTime;
use bincode::{Decode, Encode};

use crate::cluster_snapshot::ClusterSnapshotId;
use crate::ids::ShardId;

/// One of the two clusters of a pair. Unlike its role, this never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Side {
    /// The first primary.
    #[default]
    Source,
    /// The first secondary.
    Target,
}

/// The role of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Role {
    /// Serves, and isn't mirrored.
    #[default]
    Unpaired,
    /// Serves.
    Primary,
    /// A primary that doesn't serve until this shard time, in ms.
    Paused(u64),
    /// Accepts rounds.
    Secondary,
    /// Was left behind by a failover. It may have lost writes, so it accepts no rounds.
    Deposed,
}

/// The period for which one cluster is primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Era {
    /// Grows with each failover. No acknowledged write is lost within a timeline.
    pub timeline: u64,
    /// Grows with each change of the primary or of the pair.
    pub term: u64,
}

/// The place of a cluster in a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Pair {
    /// Id of the cluster in which the data began. Clients and cursors know the pair by it.
    pub id: u128,
    /// Id of the other cluster.
    pub peer: u128,
    /// This cluster.
    pub side: Side,
}

/// A summary of the data in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Contents {
    /// Version of the last write.
    pub revision: u64,
    /// Hash of the records and the revision. It doesn't depend on the cluster or the group.
    pub hash: u128,
    /// The shard time, in ms.
    pub shard_ms: u64,
    /// If the shard is watched: the version before its first change, and that after which it has previous values.
    pub changelog: Option<(u64, Option<u64>)>,
}

/// A complete round in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Round {
    /// The cluster snapshot of the primary.
    pub cluster_snapshot: ClusterSnapshotId,
    /// Wall-clock time just before the cluster snapshot, in ms since 1970.
    pub taken_ms: u64,
    /// The era of the secondary.
    pub era: Era,
    /// The [`MirrorState::version`] of the primary's shard in the cluster snapshot.
    pub primary_version: u64,
    /// The primary's shard in the cluster snapshot.
    pub contents: Contents,
}

/// The point at which a failover began a new timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Fork {
    /// The timeline of the data from which it continued.
    pub timeline: u64,
    /// The revision of that data. Later versions of that timeline are lost.
    pub revision: u64,
    /// The last version before the first write of a client. Pending writes got the versions just before it.
    pub promoted_at: u64,
}

/// The state of a mirrored shard. It moves with the shard. The default is that of a shard that was never mirrored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MirrorState {
    /// The present or last pair.
    pub pair: Pair,
    /// The role.
    pub role: Role,
    /// The newest era that the shard knows.
    pub era: Era,
    /// Number of changes of the role, including the end of a pause.
    pub version: u64,
    /// The highest ballot so far. Commands with lower ones have no effect.
    pub ballot: u64,
    /// The last heartbeat under that ballot.
    pub heartbeat: u64,
    /// Number of installed rounds.
    pub rounds: u64,
    /// The last of them.
    pub round: Option<Round>,
    /// Whether the shard hasn't served since that round.
    pub is_copy: bool,
    /// The timeline that the data belongs to.
    pub data_timeline: u64,
    /// For a secondary: it has all writes before this wall-clock time, in ms since 1970. 0 if there is no such time.
    pub synced_ms: u64,
    /// The last failover to this cluster.
    pub fork: Option<Fork>,
}

/// The progress of a round that is being staged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Progress {
    /// The ballot of its sender.
    pub ballot: u64,
    /// Number of staged parts.
    pub parts: u64,
    /// Their approximate memory, in bytes.
    pub bytes: u64,
    /// Set when the clone is complete, and its hash equals the primary's.
    pub round: Option<Round>,
}

/// All that `kvmirror` needs to know about a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// Its role and its last round.
    pub state: MirrorState,
    /// The round that is being staged.
    pub staged: Option<Progress>,
    /// Its data, without that round.
    pub contents: Contents,
    /// Number of keys.
    pub keys: u64,
    /// Number of session rows.
    pub sessions: u64,
}

/// The reply to a [`MirrorCommand`](crate::mirror::MirrorCommand).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MirrorReply {
    /// The group's log time.
    pub log_time: LogTime,
    /// The shards after their actions. Those that are elsewhere or about to leave are missing.
    pub shards: Vec<ShardReport>,
}

impl Side {
    /// Both sides.
    pub const BOTH: [Side; 2] = [Side::Source, Side::Target];

    /// The peer.
    #[must_use]
    pub fn other(self) -> Side {
        if self == Side::Source { Side::Target } else { Side::Source }
    }
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Side::Source { "source" } else { "target" })
    }
}

impl Role {
    /// Whether clients belong with the other cluster.
    pub fn is_passive(self) -> bool {
        matches!(self, Role::Secondary | Role::Deposed)
    }

    /// The name of the role.
    pub fn name(self) -> &'static str {
        match self {
            Role::Unpaired => "unpaired",
            Role::Primary => "primary",
            Role::Paused(_) => "paused",
            Role::Secondary => "secondary",
            Role::Deposed => "deposed",
        }
    }
}

impl Era {
    /// The next term of the same timeline.
    #[must_use]
    pub fn next(self) -> Era {
        Era { term: self.term.saturating_add(1), ..self }
    }
}

impl MirrorState {
    /// Orders the states of one cluster's shards by their age.
    pub fn recency(&self) -> (Era, bool, u64) {
        (self.era, self.role != Role::Deposed, self.rounds)
    }
}
