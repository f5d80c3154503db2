//! The state of a cluster's upgrade: the formats in use, and whether the operator holds them.
//!
//! Every peer reads the formats of the previous release, and a leader always uses at least these. It uses newer ones as soon
//! as all nodes allow them. A node with a hold allows no formats that aren't in use yet. So one such node holds the whole
//! cluster.
//!
//! Each node passes the state to its peers whenever it connects to them, and connects again when the state changes. No log
//! has it, so a hold needs no quorum.

use std::path::Path;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::rsm::formats::Formats;
use tonic::metadata::MetadataMap;

use crate::file_format::{FileFormat, SealError};
use crate::fs::Fs;

/// The oldest release whose nodes can be peers. It reads [`Formats::PREVIOUS`].
pub const PREVIOUS_RELEASE: &str = "0.6.0";

const SEAL: FileFormat = FileFormat { name: "upgrade", magic: *b"synod-up", version: 1 };
/// Metadata key of the calls between nodes, and of their responses.
const KEY: &str = "synod-upgrade";
/// Far more decisions than an operator makes between two releases.
const DECISIONS_PER_UPGRADE: u64 = 1_000_000;

/// A decision of the operator. The higher one wins, so among two with the same number the hold does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Hold {
    /// Higher than the numbers of all earlier decisions that the operator could see.
    pub number: u64,
    /// Whether the cluster must not begin to use newer formats.
    pub is_held: bool,
}

/// The state of the upgrade, as far as one node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The newest formats that the node's release can read.
    pub readable: Formats,
    /// The newest formats that a node of the cluster may have stored.
    pub in_use: Formats,
    /// The last decision of the operator.
    pub hold: Hold,
}

impl Hold {
    /// The decision of an operator who starts a release of these formats with a hold.
    ///
    /// It outranks the decisions about earlier upgrades. All nodes compute the same number, so a restart with the same
    /// setting doesn't undo a later `finish`. Neither does a release that adds no formats, which needs no hold.
    pub(crate) fn at_start(readable: Formats) -> Hold {
        Hold { number: u64::from(readable.0) * DECISIONS_PER_UPGRADE, is_held: true }
    }

    /// Reads the decision from a data directory.
    pub(crate) fn load(fs: &dyn Fs, dir: &Path) -> Result<Hold, SealError> {
        Ok(SEAL.load(fs, dir)?.unwrap_or_default())
    }

    /// Writes the decision to a data directory. Durable on return.
    pub(crate) fn save(self, fs: &dyn Fs, dir: &Path) -> Result<(), SealError> {
        SEAL.replace(fs, dir, &codec::encode(&self))
    }
}

impl Upgrade {
    /// The newest formats that the node lets its cluster use. No hold reaches below `previous`, which every peer reads.
    pub(crate) fn allowed(&self, previous: Formats) -> Formats {
        if self.hold.is_held { self.in_use.max(previous).min(self.readable) } else { self.readable }
    }

    /// Adds the knowledge of a peer. Returns whether anything was new.
    pub(crate) fn merge(&mut self, peer: &Upgrade) -> bool {
        let before = *self;
        // A peer that uses formats which this node can't read refuses it, and sends it no data.
        if peer.in_use <= self.readable {
            self.in_use = self.in_use.max(peer.in_use);
        }
        self.hold = self.hold.max(peer.hold);
        *self != before
    }

    /// Adds the state to a request or a response.
    pub(crate) fn write_to(&self, metadata: &mut MetadataMap) {
        let Upgrade { readable, in_use, hold } = self;
        let text = format!("{} {} {} {}", readable.0, in_use.0, hold.number, hold.is_held);
        if let Ok(value) = text.parse() {
            metadata.insert(KEY, value);
        }
    }

    /// Reads the state from a request or a response. Later releases may add words.
    pub(crate) fn read_from(metadata: &MetadataMap) -> Option<Upgrade> {
        let mut words = metadata.get(KEY)?.to_str().ok()?.split(' ');
        let readable = Formats(words.next()?.parse().ok()?);
        let in_use = Formats(words.next()?.parse().ok()?);
        let hold = Hold { number: words.next()?.parse().ok()?, is_held: words.next()?.parse().ok()? };
        Some(Upgrade { readable, in_use, hold })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The formats of the previous release, if this one had added some.
    const PREVIOUS: Formats = Formats(Formats::NEWEST.0 - 1);
    const FRESH: Upgrade =
        Upgrade { readable: Formats::NEWEST, in_use: PREVIOUS, hold: Hold { number: 0, is_held: false } };

    #[test]
    fn the_later_decision_wins_and_a_hold_wins_a_tie() {
        let decided = |number, is_held| Upgrade { hold: Hold { number, is_held }, ..FRESH };
        let mut own = decided(1, false);
        assert!(own.merge(&decided(1, true)));
        assert_eq!(own.allowed(PREVIOUS), PREVIOUS);
        assert!(!own.merge(&decided(1, false)));
        assert!(own.merge(&decided(2, false)));
        assert_eq!(own.allowed(PREVIOUS), Formats::NEWEST);
    }

    #[test]
    fn a_hold_reaches_back_only_one_release() {
        let held = Upgrade { in_use: Formats::BASE, hold: Hold { number: 1, is_held: true }, ..FRESH };
        assert_eq!(held.allowed(PREVIOUS), PREVIOUS);
    }

    #[test]
    fn a_hold_at_the_start_applies_once_for_each_upgrade() {
        let finished = Hold { number: Hold::at_start(PREVIOUS).number + 1, is_held: false };
        assert!(Hold::at_start(PREVIOUS) < finished);
        assert!(Hold::at_start(Formats::NEWEST) > finished);
    }

    #[test]
    fn a_node_never_marks_itself_with_formats_that_it_cannot_read() {
        let newer = Formats(Formats::NEWEST.0 + 1);
        let mut own = FRESH;
        assert!(!own.merge(&Upgrade { readable: newer, in_use: newer, ..FRESH }));
    }

    #[test]
    fn the_state_travels_as_metadata() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Upgrade::read_from(&metadata), None);
        let sent = Upgrade { hold: Hold { number: u64::MAX, is_held: true }, ..FRESH };
        sent.write_to(&mut metadata);
        assert_eq!(Upgrade::read_from(&metadata), Some(sent));
    }
}
