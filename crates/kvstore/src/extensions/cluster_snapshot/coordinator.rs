//! Decides when groups are closed and opened, and whether the cluster snapshot is consistent. The caller
//! sends the messages. If it fails, nobody takes over: the groups open themselves.

use std::collections::{BTreeMap, BTreeSet};

use paxos::mutants::{self, Mutant};
use shardmaster::group::{Group, GroupState};
use shardmaster::ids::GroupRef;

use crate::extensions::cluster_snapshot::{
    ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotReply, MirrorSnapshot,
};

/// One attempt to take a cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    id: ClusterSnapshotId,
    hold_ms: u64,
    watch: bool,
    mirror: Option<MirrorSnapshot>,
    /// The groups, each with the number of its earlier cluster snapshots.
    groups: BTreeMap<GroupRef, u64>,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waits for these groups to close.
    Closing(BTreeSet<GroupRef>),
    /// Waits for the shardmaster's list of groups.
    Checking,
    /// Waits for these groups to open.
    Opening(BTreeSet<GroupRef>),
    Failed(ClusterSnapshotFailure),
}

/// The next task of the caller of a [`Coordinator`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Log these commands, and pass the replies to [`Coordinator::on_reply`].
    Send(Vec<(GroupRef, ClusterSnapshotCommand)>),
    /// Read the groups from the shardmaster, linearizably, and pass them to [`Coordinator::on_groups`].
    ReadGroups,
    /// The cluster snapshot is consistent, and can be read.
    Done,
    /// The cluster snapshot must not be read. [`ClusterSnapshotCommand::Release`] opens the groups that are
    /// still closed.
    Failed(ClusterSnapshotFailure),
}

/// The reason why an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ClusterSnapshotFailure {
    /// Another coordinator closed the group first.
    #[error("group {} is taking another snapshot", .0.group.0)]
    Busy(GroupRef),
    /// The group keeps the maximum number of cluster snapshots.
    #[error(
        "group {} already keeps two snapshots; each is released when it has been read, or a minute after its reader has disappeared",
        .0.group.0
    )]
    Full(GroupRef),
    /// The group opened itself before the coordinator did.
    #[error("group {} stopped waiting for the other groups", .0.group.0)]
    TooSlow(GroupRef),
    /// The group became active during the attempt.
    #[error("group {} joined in the meantime", .0.group.0)]
    Joined(GroupRef),
    /// The cluster is the secondary of a mirror.
    #[error("the cluster isn't the primary of its mirror")]
    NotPrimary,
}

impl Coordinator {
    /// The groups that may hold shards, and so take part in a cluster snapshot.
    pub fn participants<'a>(groups: impl IntoIterator<Item = &'a Group>) -> BTreeSet<GroupRef> {
        let may_hold_shards = |group: &&Group| match group.state {
            GroupState::Active | GroupState::Leaving | GroupState::Suspended => true,
            GroupState::Joining | GroupState::Retiring => false,
        };
        groups.into_iter().filter(may_hold_shards).map(|group| group.group_ref).collect()
    }

    /// Begins an attempt. `groups` are the [participants](Coordinator::participants), each with its answer to
    /// [`Query::ClusterSnapshotCount`](crate::query::Query::ClusterSnapshotCount). See
    /// [`ClusterSnapshotCommand::Close`] for the rest.
    pub fn new(
        id: ClusterSnapshotId,
        groups: BTreeMap<GroupRef, u64>,
        hold_ms: u64,
        watch: bool,
    ) -> Coordinator {
        let phase = if groups.is_empty() {
            Phase::Checking
        } else {
            Phase::Closing(groups.keys().copied().collect())
        };
        Coordinator { id, hold_ms, watch, mirror: None, groups, phase }
    }

    /// Takes a cluster snapshot for a mirror instead, if there is such a request.
    #[must_use]
    pub fn for_mirror(self, mirror: Option<MirrorSnapshot>) -> Coordinator {
        Coordinator { mirror, ..self }
    }

    /// The next action. It may be repeated.
    pub fn action(&self) -> Action {
        let Coordinator { id, hold_ms, watch, .. } = *self;
        match &self.phase {
            Phase::Closing(waiting) => {
                let close = |at: &GroupRef| {
                    let after = self.groups[at];
                    match self.mirror {
                        None => (*at, ClusterSnapshotCommand::Close { id, after, hold_ms, watch }),
                        Some(mirror) => {
                            (*at, ClusterSnapshotCommand::CloseForMirror { id, after, hold_ms, mirror })
                        }
                    }
                };
                Action::Send(waiting.iter().map(close).collect())
            }
            Phase::Checking => Action::ReadGroups,
            Phase::Opening(waiting) if waiting.is_empty() => Action::Done,
            Phase::Opening(waiting) => {
                Action::Send(waiting.iter().map(|at| (*at, ClusterSnapshotCommand::Open(id))).collect())
            }
            Phase::Failed(failure) => Action::Failed(*failure),
        }
    }

    /// Handles a group's reply. Late and duplicate replies are ignored.
    pub fn on_reply(&mut self, from: GroupRef, reply: ClusterSnapshotReply) {
        match &mut self.phase {
            Phase::Closing(waiting) if waiting.contains(&from) => match reply {
                ClusterSnapshotReply::Closed if waiting.len() == 1 => self.phase = Phase::Checking,
                ClusterSnapshotReply::Closed => {
                    waiting.remove(&from);
                }
                ClusterSnapshotReply::Busy => self.phase = Phase::Failed(ClusterSnapshotFailure::Busy(from)),
                ClusterSnapshotReply::Full => self.phase = Phase::Failed(ClusterSnapshotFailure::Full(from)),
                ClusterSnapshotReply::NotPrimary => {
                    self.phase = Phase::Failed(ClusterSnapshotFailure::NotPrimary)
                }
                ClusterSnapshotReply::Kept | ClusterSnapshotReply::Gone => {}
            },
            Phase::Opening(waiting) if waiting.contains(&from) => match reply {
                ClusterSnapshotReply::Kept => {
                    waiting.remove(&from);
                }
                ClusterSnapshotReply::Gone => {
                    self.phase = Phase::Failed(ClusterSnapshotFailure::TooSlow(from))
                }
                ClusterSnapshotReply::Closed
                | ClusterSnapshotReply::Busy
                | ClusterSnapshotReply::Full
                | ClusterSnapshotReply::NotPrimary => {}
            },
            Phase::Closing(_) | Phase::Checking | Phase::Opening(_) | Phase::Failed(_) => {}
        }
    }

    /// Handles the participants as the shardmaster knew them after all groups had closed. A new one isn't closed, and
    /// may already serve a shard.
    pub fn on_groups(&mut self, participants: &BTreeSet<GroupRef>) {
        if self.phase == Phase::Checking {
            let new = participants.iter().find(|at| !self.groups.contains_key(at));
            self.phase = match new.filter(|_| !mutants::is_on(Mutant::NoSecondLook)) {
                Some(new) => Phase::Failed(ClusterSnapshotFailure::Joined(*new)),
                None => Phase::Opening(self.groups.keys().copied().collect()),
            };
        }
    }
}
