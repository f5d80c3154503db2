//! The record that a node keeps of its peers' data directories, to detect older copies.
//!
//! With each start a node sends a start number (boot) and a random number. If two starts have the same boot
//! but different random numbers, two copies of one directory were started. Peers also remember the highest
//! promise and the last slot that a node accepted. An older copy lacks them. A start is recorded with its
//! first vote, or after a while. A copy that is detected immediately therefore leaves no record that could be
//! used against the original directory.
//!
//! All of it is kept across restarts in the file `peers`. Without this file a node detects fewer copies.

use std::collections::BTreeMap;
use std::path::Path;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Ballot, GroupId, NodeId, Slot};
use paxos::rsm::formats::Formats;

use crate::file_format::FileFormat;
use crate::fs::Fs;
use crate::record::GroupInstance;

const SEAL: FileFormat = FileFormat { name: "peers", magic: *b"synod-pe", version: 1 };

/// A start of a process on a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Start {
    /// Number of starts of the directory so far, including this one.
    pub(crate) boot: u64,
    /// A random number.
    pub(crate) number: u64,
}

/// Votes and promises that a peer's replica reported as durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DurableVotes {
    pub(crate) promised: Ballot,
    /// The highest accepted slot; 0 if there is none.
    pub(crate) accepted: Slot,
}

impl DurableVotes {
    /// The maximum of both.
    pub(crate) fn with(self, more: DurableVotes) -> DurableVotes {
        DurableVotes {
            promised: self.promised.max(more.promised),
            accepted: self.accepted.max(more.accepted),
        }
    }
}

/// A peer's reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PeerRecord {
    node: NodeId,
    /// The last recorded start.
    pub(crate) start: Start,
    pub(crate) votes: BTreeMap<GroupInstance, DurableVotes>,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Record {
    lease_us: u64,
    /// The log entry formats that peers can read, as last reported.
    formats: BTreeMap<NodeId, u8>,
    peers: Vec<PeerRecord>,
}

/// The record that this node keeps of its peers.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    record: Record,
    /// The start with which each peer was last admitted.
    greeted: BTreeMap<NodeId, Start>,
    /// The last rejected start.
    refused: Option<(NodeId, Start)>,
    is_new: bool,
    has_new_formats: bool,
}

impl Memory {
    /// Loads the file at startup. `lease_us` is the duration of the leases that this process grants.
    pub(crate) fn open(fs: &dyn Fs, dir: &Path, lease_us: u64) -> Memory {
        let record = SEAL.load::<Record>(fs, dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the peer records; starting without them");
            None
        });
        let mut record = record.unwrap_or_default();
        let is_new = record.lease_us < lease_us;
        // If this process ends immediately, the next one must still wait for the longest lease.
        record.lease_us = record.lease_us.max(lease_us);
        let is_behind = is_new && !write(fs, dir, &codec::encode(&record));
        Memory { record, is_new: is_behind, ..Memory::default() }
    }

    /// How long a lease granted from this directory may last after the end of a process, in µs.
    pub(crate) fn lease_us(&self) -> u64 {
        self.record.lease_us
    }

    /// Sets the lease duration, once the longer leases of earlier processes have expired.
    pub(crate) fn set_lease_us(&mut self, lease_us: u64) {
        self.is_new |= self.record.lease_us != lease_us;
        self.record.lease_us = lease_us;
    }

    /// The reports of `node` about itself.
    pub(crate) fn of(&self, node: NodeId) -> Option<&PeerRecord> {
        self.record.peers.iter().find(|peer| peer.node == node)
    }

    /// The log entry formats that a peer can read, as last reported. Only the oldest ones if it hasn't
    /// reported any.
    pub(crate) fn formats_of(&self, node: NodeId) -> Formats {
        self.record.formats.get(&node).map_or(Formats::BASE, |formats| Formats(*formats))
    }

    /// Records the formats that `node` can read. Returns whether they changed.
    pub(crate) fn set_formats(&mut self, node: NodeId, Formats(formats): Formats) -> bool {
        let is_new = self.record.formats.insert(node, formats) != Some(formats);
        self.is_new |= is_new;
        self.has_new_formats |= is_new;
        is_new
    }

    /// The nodes whose formats are known, with the numbers of these.
    pub(crate) fn formats(&self) -> &BTreeMap<NodeId, u8> {
        &self.record.formats
    }

    /// Whether a peer has reported formats that aren't in the file yet. They should be soon: after a restart, new
    /// kinds of entries are refused until all formats are known, and the peer may be down then.
    pub(crate) fn has_new_formats(&self) -> bool {
        self.has_new_formats
    }

    /// Records that `node` was admitted with this start.
    pub(crate) fn greet(&mut self, node: NodeId, start: Start) {
        self.greeted.insert(node, start);
    }

    /// Handles the end of a connection. If its start was never recorded, restores the one before and returns
    /// true: the start may have been that of a copy.
    pub(crate) fn take_leave(&mut self, node: NodeId, start: Start) -> bool {
        let known = self.of(node).map(|peer| peer.start);
        let never_counted = self.greeted(node) == Some(start) && known != Some(start);
        if never_counted {
            match known {
                Some(known) => self.greeted.insert(node, known),
                None => self.greeted.remove(&node),
            };
        }
        never_counted
    }

    /// The start with which `node` was last admitted in the lifetime of this process.
    pub(crate) fn greeted(&self, node: NodeId) -> Option<Start> {
        self.greeted.get(&node).copied()
    }

    /// Records a rejected start. Returns whether it differs from the last one.
    pub(crate) fn refuse(&mut self, node: NodeId, start: Start) -> bool {
        self.refused.replace((node, start)) != Some((node, start))
    }

    /// Records a start, if the node hasn't been admitted with another one since.
    pub(crate) fn settle(&mut self, node: NodeId, start: Start) {
        if self.greeted(node) == Some(start) {
            let is_new = std::mem::replace(&mut self.entry(node).start, start) != start;
            self.is_new |= is_new;
        }
    }

    fn entry(&mut self, node: NodeId) -> &mut PeerRecord {
        let peers = &mut self.record.peers;
        let at = peers.iter().position(|peer| peer.node == node).unwrap_or_else(|| {
            peers.push(PeerRecord { node, start: Start::default(), votes: BTreeMap::new() });
            peers.len() - 1
        });
        &mut peers[at]
    }

    /// Records durable votes that `node` reported with a vote of its present process. This also records its
    /// start.
    pub(crate) fn record_live_votes(&mut self, node: NodeId, instance: GroupInstance, claim: DurableVotes) {
        if let Some(start) = self.greeted(node) {
            self.settle(node, start);
            self.remember(node, instance, claim);
        }
    }

    /// Records durable votes of `node`.
    pub(crate) fn remember(&mut self, node: NodeId, instance: GroupInstance, claim: DurableVotes) {
        let known = self.entry(node).votes.entry(instance).or_default();
        let highest = known.with(claim);
        let is_new = *known != highest;
        *known = highest;
        self.is_new |= is_new;
    }

    /// Removes the data of a group that has no replica here any more.
    pub(crate) fn forget(&mut self, group: GroupId) {
        for peer in &mut self.record.peers {
            peer.votes.retain(|instance, _| instance.0 != group);
        }
        self.is_new = true;
    }

    /// Whether there is data that isn't in the file yet.
    pub(crate) fn has_news(&self) -> bool {
        self.is_new
    }

    /// Marks the data as unwritten after a failed write.
    pub(crate) fn keep_news(&mut self) {
        self.is_new = true;
    }

    /// The new content for [`write`], if anything changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        self.has_new_formats = false;
        std::mem::take(&mut self.is_new).then(|| codec::encode(&self.record))
    }
}

/// The ends of the slots that nodes reported as accepted, according to the file. Empty if it can't be read.
pub(crate) fn reported_ends(fs: &dyn Fs, dir: &Path) -> BTreeMap<GroupInstance, Slot> {
    let record = SEAL.load::<Record>(fs, dir).ok().flatten().unwrap_or_default();
    let mut ends: BTreeMap<GroupInstance, Slot> = BTreeMap::new();
    for (instance, votes) in record.peers.iter().flat_map(|peer| &peer.votes) {
        let end = ends.entry(*instance).or_default();
        *end = votes.accepted.next().max(*end);
    }
    ends
}

/// Replaces the file. Returns whether this succeeded.
pub(crate) fn write(fs: &dyn Fs, dir: &Path, content: &[u8]) -> bool {
    let done = SEAL.replace(fs, dir, content);
    if let Err(error) = &done {
        // The old file still exists, and the next write may succeed.
        tracing::warn!(%error, "failed to save the peer records");
    }
    done.is_ok()
}

#[cfg(test)]
mod tests {
    use paxos::ids::Generation;

    use super::*;
    use crate::fs::sim::{Loss, SimFs};

    const DIR: &str = "/data";
    const LIFE: GroupInstance = (GroupId(1), Generation(1));
    const PEER: NodeId = NodeId(2);

    fn disk() -> SimFs {
        let fs = SimFs::new(1);
        fs.create_dir(Path::new(DIR)).unwrap();
        fs
    }

    fn open(fs: &SimFs, lease_us: u64) -> Memory {
        Memory::open(fs, Path::new(DIR), lease_us)
    }

    #[test]
    fn peer_reports_survive_a_restart() {
        let fs = disk();
        let mut memory = open(&fs, 300);
        let start = Start { boot: 7, number: 77 };
        let claim = DurableVotes { promised: Ballot { round: 4, node: PEER }, accepted: Slot(9) };
        assert!(memory.set_formats(PEER, Formats(1)));
        assert!(!memory.set_formats(PEER, Formats(1)));
        memory.record_live_votes(PEER, LIFE, claim);
        assert_eq!(memory.of(PEER), None, "who wasn't admitted isn't known");
        memory.greet(PEER, start);
        memory.record_live_votes(PEER, LIFE, claim);
        memory.record_live_votes(PEER, LIFE, DurableVotes { accepted: Slot(8), ..claim });
        assert!(write(&fs, Path::new(DIR), &memory.take_unsaved().unwrap()));
        memory.record_live_votes(PEER, LIFE, claim);
        assert_eq!(memory.take_unsaved(), None, "nothing of it is new");
        let memory = open(&fs.crash(Loss::All), 300);
        let peer = memory.of(PEER).unwrap();
        assert_eq!((peer.start, peer.votes[&LIFE]), (start, claim));
        assert_eq!(memory.formats_of(PEER), Formats(1));
    }

    #[test]
    fn a_start_counts_from_the_first_vote_on_or_after_a_while() {
        let mut memory = Memory::default();
        let [first, second, third] = [1, 2, 3].map(|boot| Start { boot, number: 10 * boot });
        memory.greet(PEER, first);
        assert_eq!(memory.of(PEER), None);
        memory.settle(PEER, first);
        memory.greet(PEER, second);
        memory.settle(PEER, first);
        assert_eq!(memory.of(PEER).unwrap().start, first, "the second is too young");
        memory.greet(PEER, third);
        memory.record_live_votes(PEER, LIFE, DurableVotes::default());
        assert_eq!(memory.of(PEER).unwrap().start, third);
        let copy = Start { boot: 4, number: 99 };
        memory.greet(PEER, copy);
        assert!(!memory.take_leave(PEER, third), "a stream of the one before ends");
        assert!(memory.take_leave(PEER, copy));
        assert!(!memory.take_leave(PEER, copy));
        assert_eq!(memory.greeted(PEER), Some(third), "as if the copy had never been there");
    }

    #[test]
    fn a_longer_lease_is_remembered_until_it_has_run_out() {
        let fs = disk();
        drop(open(&fs, 5000));
        drop(open(&fs, 300));
        let mut memory = open(&fs, 300);
        assert_eq!(memory.lease_us(), 5000, "the process between may have ended at once");
        memory.set_lease_us(300);
        assert!(write(&fs, Path::new(DIR), &memory.take_unsaved().unwrap()));
        assert_eq!(open(&fs, 300).lease_us(), 300);
    }

    #[test]
    fn a_damaged_file_is_no_reason_not_to_start() {
        let fs = disk();
        let file = fs.create(&Path::new(DIR).join(SEAL.name)).unwrap();
        file.write_at(b"something else", 0).unwrap();
        assert_eq!(open(&fs, 300).lease_us(), 300);
        assert_eq!(open(&fs, 0).lease_us(), 300, "there is a good one now");
    }
}
