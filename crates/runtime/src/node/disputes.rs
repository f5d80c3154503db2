//! The disputes that no majority has decided. A node keeps them in the file `disputed`.
//!
//! Without the file, a restarted replica would serve until it met the other side again, which may be down.

use std::path::Path;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{GroupId, NodeId, Slot};

use crate::file_format::{FileFormat, SealError};
use crate::fs::Fs;
use crate::node::verdicts::ReplicaId;
use crate::record::GroupInstances;

const SEAL: FileFormat = FileFormat { name: "disputed", magic: *b"synod-dp", version: 1 };

/// The content of the file.
pub(crate) struct SavedDisputes(Vec<Dispute>);

/// A difference between a replica of this node and that of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Dispute {
    pub(super) replica: ReplicaId,
    pub(super) peer: NodeId,
    /// The end of the first states that differed.
    pub(super) since: Slot,
}

impl SavedDisputes {
    pub(crate) fn load(fs: &dyn Fs, dir: &Path) -> Result<SavedDisputes, SealError> {
        Ok(SavedDisputes(SEAL.load(fs, dir)?.unwrap_or_default()))
    }

    /// The disputes of the present replica of a group.
    pub(crate) fn of(&self, group: GroupId, instances: &GroupInstances) -> impl Iterator<Item = &Dispute> {
        let replica = ReplicaId::of(group, instances);
        self.0.iter().filter(move |dispute| Some(dispute.replica) == replica)
    }

    /// Replaces the file, unless it has these disputes.
    pub(super) fn save(&mut self, disputes: Vec<Dispute>, fs: &dyn Fs, dir: &Path) -> Result<(), SealError> {
        if disputes != self.0 {
            SEAL.replace(fs, dir, &codec::encode(&disputes))?;
            self.0 = disputes;
        }
        Ok(())
    }
}
