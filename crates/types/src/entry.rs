//! The commands for a shard group that aren't writes of a session.

use bincode::{Decode, Encode};

use crate::backup::RestoreCommand;
use crate::cluster_snapshot::ClusterSnapshotCommand;
use crate::handoff::HandoffCommand;
use crate::ids::ShardId;
use crate::mirror::MirrorCommand;
use crate::pins::PinCommand;
use crate::quota::QuotaCommand;
use crate::txn::TxnCommand;

/// A command from one group to another, or from a group's leader to its own group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum GroupCommand {
    /// About a moving shard.
    Handoff(HandoffCommand),
    /// About a transaction over several groups.
    Txn(TxnCommand),
    /// From a node whose clients watch shards: records their changes for the next ten minutes. Repeating the
    /// command extends this time.
    Watch {
        /// The shards. Those that the group doesn't serve are ignored.
        shards: Vec<ShardId>,
        /// Whether to record previous values, too.
        previous: bool,
    },
    /// From a node that takes a cluster snapshot, or whose client reads one.
    ClusterSnapshot(ClusterSnapshotCommand),
    /// From a node whose client restores a backup.
    Restore(RestoreCommand),
    /// From a node that lacks memory or disk space for the changelogs: drops the changes of each of these
    /// shards through a version, in whatever copy the group holds.
    TrimChangelogs(Vec<(ShardId, u64)>),
    /// From a node whose client mirrors the cluster.
    Mirror(MirrorCommand),
    /// From the coordinator of quotas.
    Quota(QuotaCommand),
    /// From the leader, before the first request of its group: turns bundles on for good.
    StartBundles,
    /// Commands about transactions, joined into one entry. Votes, refusals and acknowledgements count at its end.
    Txns(Vec<TxnCommand>),
    /// From a node whose client reads a pin.
    Pin(PinCommand),
}

impl From<HandoffCommand> for GroupCommand {
    fn from(command: HandoffCommand) -> GroupCommand {
        GroupCommand::Handoff(command)
    }
}

impl From<TxnCommand> for GroupCommand {
    fn from(command: TxnCommand) -> GroupCommand {
        GroupCommand::Txn(command)
    }
}
