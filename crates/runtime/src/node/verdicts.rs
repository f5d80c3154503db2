//! The replicas that a majority has outvoted. A node keeps them in the file `diverged`.
//!
//! A verdict names the membership with which its replica joined the group. So it never applies to a later replica, even
//! if the node crashes before it has updated the file.

use std::path::Path;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{GroupId, NodeId, Slot};

use crate::file_format::{FileFormat, SealError};
use crate::fs::Fs;
use crate::node::api::Divergence;
use crate::peers::hashes::Digest;
use crate::record::{GroupInstance, GroupInstances};

const SEAL: FileFormat = FileFormat { name: "diverged", magic: *b"synod-dv", version: 1 };

/// The verdicts of a node.
pub(crate) struct Verdicts {
    all: Vec<Verdict>,
    is_saved: bool,
}

#[derive(Encode, Decode)]
struct Verdict {
    replica: ReplicaId,
    evidence: Evidence,
}

/// A replica's digest, and the majority's other hash at that slot.
#[derive(Encode, Decode)]
pub(crate) struct Evidence {
    pub(crate) own: Digest,
    pub(crate) majority_hash: u128,
    pub(crate) majority: Vec<NodeId>,
}

/// Distinguishes all replicas that a node ever has.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct ReplicaId {
    instance: GroupInstance,
    /// `None` if the replica began together with its group.
    joined: Option<Slot>,
}

impl Verdicts {
    pub(crate) fn load(fs: &dyn Fs, dir: &Path) -> Result<Verdicts, SealError> {
        Ok(Verdicts { all: SEAL.load(fs, dir)?.unwrap_or_default(), is_saved: true })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a verdict on the present replica of a group.
    pub(crate) fn add(&mut self, group: GroupId, instances: &GroupInstances, evidence: Evidence) {
        let replica = ReplicaId::of(group, instances).expect("only a hosted replica is compared");
        self.all.push(Verdict { replica, evidence });
        self.is_saved = false;
    }

    /// The evidence against the present replica of a group.
    pub(crate) fn of(&self, group: GroupId, instances: &GroupInstances) -> Option<&Evidence> {
        let verdict =
            self.all.iter().find(|verdict| Some(verdict.replica) == ReplicaId::of(group, instances))?;
        Some(&verdict.evidence)
    }

    /// Removes the verdicts on dropped replicas. `instances` must be durable.
    pub(crate) fn prune(&mut self, instances: &GroupInstances) {
        let count = self.all.len();
        self.all
            .retain(|Verdict { replica, .. }| Some(*replica) == ReplicaId::of(replica.instance.0, instances));
        self.is_saved &= self.all.len() == count;
    }

    /// Updates the file, if necessary.
    pub(crate) fn save(&mut self, fs: &dyn Fs, dir: &Path) -> Result<(), SealError> {
        if !self.is_saved {
            SEAL.replace(fs, dir, &codec::encode(&self.all))?;
            self.is_saved = true;
        }
        Ok(())
    }
}

impl Evidence {
    pub(crate) fn divergence(&self) -> Divergence {
        let others = self.majority.iter().map(|node| (*node, self.majority_hash)).collect();
        Divergence::Outvoted { applied_end: self.own.applied_end, hash: self.own.hash, others }
    }
}

impl ReplicaId {
    pub(super) fn of(group: GroupId, instances: &GroupInstances) -> Option<ReplicaId> {
        let hosted = instances.hosted.get(&group)?;
        let joined = hosted.joining.as_ref().map(|joining| joining.membership.since);
        Some(ReplicaId { instance: (group, hosted.generation), joined })
    }
}
