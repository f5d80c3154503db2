//! Versions of the log entry formats, for rolling upgrades.
//!
//! A release that adds a kind of log entry or a rule has the next number, and can read all formats with lower numbers.
//! Each batch names its formats, which select the rules for it. A release that can't read a batch detects this, instead
//! of applying something else (P5).
//!
//! A leader writes [`Formats::PREVIOUS`] or newer ones. The lower numbers remain for the logs of earlier releases.

use std::fmt;

/// The number of a release's log entry formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Formats(pub u8);

impl Formats {
    /// Formats that every release can read: batches of versions 1 and 2.
    pub const BASE: Formats = Formats(0);
    /// Adds numeric comparisons in transactions.
    pub const NUMBERS: Formats = Formats(1);
    /// Adds transactions that are dated by a node.
    pub const DATED_TXNS: Formats = Formats(1);
    /// Adds drained nodes.
    pub const DRAINED_NODES: Formats = Formats(1);
    /// Adds keys that expire, and the `Tick` at the end of a batch.
    pub const EXPIRY: Formats = Formats(2);
    /// Adds the changelogs of watched shards.
    pub const CHANGELOGS: Formats = Formats(3);
    /// Adds changes of the members of groups.
    pub const MEMBERS: Formats = Formats(4);
    /// Adds pinned groups, and changes of members that the cluster has planned.
    pub const PLACEMENT: Formats = Formats(5);
    /// Adds snapshots of the whole cluster, and restores of backups.
    pub const SNAPSHOTS: Formats = Formats(5);
    /// Adds the command that trims the changelogs of watched shards.
    pub const CHANGELOG_TRIMS: Formats = Formats(6);
    /// Adds the commands of mirrors.
    pub const MIRRORS: Formats = Formats(7);
    /// Adds tenants and their quotas.
    pub const TENANTS: Formats = Formats(8);
    /// Adds grants of quotas that end with the next round of a mirror.
    pub const ROUND_GRANTS: Formats = Formats(9);
    /// Adds bundles of transactions, and joined commands of two-phase commit.
    pub const BUNDLES: Formats = Formats(10);
    /// Adds transactions that compare or keep deadlines.
    pub const DEADLINES: Formats = Formats(10);
    /// Adds transactions with more than 128 keys or 256 operations.
    pub const LARGE_TXNS: Formats = Formats(10);
    /// Adds the [`Room`](crate::room::Room) of a batch, and of a vote in two-phase commit.
    pub const ROOM: Formats = Formats(11);
    /// Adds large transactions, and the mark of a batch that takes long to apply.
    pub const SLOW_BATCHES: Formats = Formats(11);
    /// Adds the rules that finish overdue work, such as dropping
    /// expired sessions without a request. Also bounds the work of a batch, and lets
    /// oversized groups shrink.
    pub const BACKLOG: Formats = Formats(12);
    /// Adds the shardmaster's commands that suspend a group without shards, and that start many small moves.
    pub const SUSPENSIONS: Formats = Formats(13);
    /// Adds transactions that lock ranges, and pins.
    pub const RANGES: Formats = Formats(13);
    /// Nodes that read these formats also know the messages for reads at followers, and the queries for watches by group.
    pub const GROUP_READS: Formats = Formats(13);
    /// The newest formats that the previous release can read. Every peer must read them, so they need no check. Equals
    /// [`Formats::NEWEST`] if this release adds none.
    pub const PREVIOUS: Formats = Formats::BACKLOG;
    /// The newest formats that this release can read.
    pub const NEWEST: Formats = Formats::SUSPENSIONS;

    /// The formats that an encoded batch needs. They may be newer than [`Formats::NEWEST`].
    pub fn needed_by(batch: &[u8]) -> Formats {
        Formats(batch.first().map_or(0, |version| version.saturating_sub(1) / 2))
    }

    /// Returns the formats of a batch version, and whether the batch begins with a piece of a long request.
    /// Returns `None` for a version that this release can't read.
    pub fn of_batch(version: u8) -> Option<(Formats, bool)> {
        let number = version.checked_sub(1)?;
        let formats = Formats(number / 2);
        (formats <= Formats::NEWEST).then_some((formats, number % 2 == 1))
    }

    /// The version of a batch with these formats.
    pub fn batch_version(self, has_piece: bool) -> u8 {
        1 + 2 * self.0 + u8::from(has_piece)
    }
}

impl fmt::Display for Formats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "formats {}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_batches_keep_their_versions() {
        assert_eq!((Formats::BASE.batch_version(false), Formats::BASE.batch_version(true)), (1, 2));
        assert_eq!(Formats::of_batch(1), Some((Formats::BASE, false)));
        assert_eq!(Formats::of_batch(2), Some((Formats::BASE, true)));
    }

    #[test]
    fn each_version_that_can_be_written_can_be_read_and_no_other() {
        let written = (0..=Formats::NEWEST.0).flat_map(|number| [false, true].map(|piece| (number, piece)));
        let written: Vec<(u8, (Formats, bool))> = written
            .map(|(number, piece)| (Formats(number).batch_version(piece), (Formats(number), piece)))
            .collect();
        for version in 0..=u8::MAX {
            let expected = written.iter().find(|(known, _)| *known == version).map(|(_, read)| *read);
            assert_eq!(Formats::of_batch(version), expected, "version {version}");
        }
    }
}
