//! The contents of a backup, and their order. These types are stored in backup files.

use base::ids::{ClientId, GroupId, LogTime};
use base::mutants::{self, Mutant};
use bincode::{Decode, Encode};

use crate::cluster_snapshot::{ClusterSnapshotId, Entry, Manifest};
use crate::ids::{GroupRef, ShardId};
use crate::key::shard_of;
use crate::limits::{Limits, TTL_MS_MAX};
use crate::session::SessionRow;

/// Number of versions that are reserved for each minute. No shard gets that many writes.
const VERSIONS_PER_MINUTE: u64 = 1 << 27;
/// Number of versions that each timeline of a mirror adds, so that no two failovers begin with the same version.
const VERSIONS_PER_TIMELINE: u64 = 1 << 14;
/// Maximum number of minutes by which the versions after a failover are ahead of the clock.
const FAILOVER_LEAD_MAX: u64 = 2;
/// Number of minutes by which the versions after a restore are ahead of the clock, and so of all earlier failovers.
const RESTORE_LEAD: u64 = FAILOVER_LEAD_MAX + 1;

/// The beginning of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Header {
    /// Id of the cluster that the backup comes from.
    pub cluster: u128,
    /// The cluster snapshot, which also identifies the backup.
    pub id: ClusterSnapshotId,
    /// When the backup was begun, in seconds since 1970.
    pub created_s: u64,
    /// The groups that took part in the cluster snapshot.
    pub groups: Vec<GroupRef>,
    /// The group of each shard, indexed by shard.
    pub owners: Vec<GroupId>,
    /// The highest log time of all groups.
    pub log_time: LogTime,
    /// The highest revision of all shards.
    pub revision: u64,
}

impl Header {
    /// The header for the backup of a cluster snapshot.
    pub fn new(
        cluster: u128,
        id: ClusterSnapshotId,
        groups: Vec<GroupRef>,
        manifest: &Manifest,
        created_s: u64,
    ) -> Header {
        let owners = manifest.copies().iter().map(|(at, _)| at.group).collect();
        let revision = manifest.copies().iter().map(|(_, copy)| copy.revision).max().unwrap_or(0);
        Header { cluster, id, created_s, groups, owners, log_time: manifest.log_time(), revision }
    }

    /// Number of shards.
    pub fn shards(&self) -> u16 {
        u16::try_from(self.owners.len()).unwrap_or(u16::MAX)
    }

    /// The revision at which shards begin if they are restored now, `now_s` seconds after 1970.
    ///
    /// Versions are fencing tokens, so they must not repeat (P13). The result is above all versions that the old
    /// cluster can have assigned after the backup, and above those of earlier restores and failovers. Until the year 2097
    /// it is below 2^53, so JSON keeps it exact.
    pub fn restored_revision(&self, now_s: u64) -> u64 {
        if mutants::is_on(Mutant::RevisionRestored) {
            return self.revision;
        }
        let lead = if mutants::is_on(Mutant::FailoverAheadOfRestore) { 0 } else { RESTORE_LEAD };
        revision_after_loss(self.revision, now_s, lead)
    }
}

/// The revision at which a shard begins a timeline, if it has `revision` of the timeline `from`.
///
/// Of two opposite failovers, the one that skips a timeline wins. So it begins a minute ahead of the other.
pub fn revision_after_failover(revision: u64, (from, timeline): (u64, u64), now_s: u64) -> u64 {
    let lead = timeline.saturating_sub(from).min(FAILOVER_LEAD_MAX);
    revision_after_loss(revision, now_s, lead).saturating_add(timeline.saturating_mul(VERSIONS_PER_TIMELINE))
}

/// A revision above all that a cluster can have reached since it had `revision`: that of the clock, `lead` minutes
/// from now. `now_s` is the time since 1970.
fn revision_after_loss(revision: u64, now_s: u64, lead: u64) -> u64 {
    let in_minutes =
        |minutes: u64| now_s.saturating_add(60 * minutes).saturating_mul(VERSIONS_PER_MINUTE) / 60;
    // Large gaps in quick succession would overtake the next restore. Only a clock that is wrong needs them.
    let is_clock_behind = revision > in_minutes(RESTORE_LEAD + 1);
    let gap = if is_clock_behind { VERSIONS_PER_MINUTE } else { VERSIONS_PER_MINUTE / 60 };
    in_minutes(lead).max(revision.saturating_add(gap))
}

/// Neighbouring records of one shard: about 1 MiB at most, or one larger record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Part {
    /// The shard.
    pub shard: ShardId,
    /// Number of keys and session rows in the earlier parts of the shard.
    pub offset: u64,
    /// Keys, in ascending order.
    pub entries: Vec<Entry>,
    /// Session rows, in ascending order. They follow all keys of the shard.
    pub sessions: Vec<(ClientId, SessionRow)>,
    /// Whether this is the last part of the shard.
    pub last: bool,
}

impl Part {
    /// Number of keys and session rows in this part and the earlier ones of the shard.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add((self.entries.len() + self.sessions.len()) as u64)
    }

    /// Whether the records are in order, belong to the shard, and are within the limits.
    pub fn is_valid(&self, limits: &Limits, shards: u16, revision: u64) -> bool {
        let fits = |entry: &Entry| {
            entry.key.len() as u64 <= limits.key_bytes_max
                && entry.value.len() as u64 <= limits.value_bytes_max
                && entry.version <= revision
                && entry.ttl_ms.is_none_or(|ttl_ms| (1..=TTL_MS_MAX).contains(&ttl_ms))
                && shard_of(&entry.key, shards) == self.shard
        };
        self.shard.0 < shards
            && self.entries.is_sorted_by(|a, b| a.key < b.key)
            && self.entries.iter().all(fits)
            && self.sessions.is_sorted_by(|a, b| a.0 < b.0)
            && self.sessions.iter().all(|(_, row)| row.is_ordered())
    }
}

/// A position between two parts of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The shard of the next part.
    pub shard: ShardId,
    /// The offset of the next part.
    pub offset: u64,
    /// The last key of this shard so far.
    pub key: Option<Vec<u8>>,
    /// The last client of this shard so far.
    pub client: Option<ClientId>,
    keys: u64,
}

impl Position {
    /// Number of keys before this position, in all shards.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Whether all shards are complete.
    pub fn is_end(&self, header: &Header) -> bool {
        self.shard.0 >= header.shards()
    }

    /// Whether a part is valid, and is the next one.
    pub fn accepts(&self, header: &Header, part: &Part) -> bool {
        let follows = |entry: &Entry| self.client.is_none() && Some(&entry.key) > self.key.as_ref();
        (part.shard, part.offset) == (self.shard, self.offset)
            && part.is_valid(&Limits::default(), header.shards(), header.revision)
            && part.entries.first().is_none_or(follows)
            && part.sessions.first().is_none_or(|(client, _)| Some(*client) > self.client)
    }

    /// Moves past the next part.
    pub fn advance(&mut self, part: &Part) {
        let keys = self.keys + part.entries.len() as u64;
        *self = if part.last {
            Position { shard: ShardId(self.shard.0.saturating_add(1)), keys, ..Position::default() }
        } else {
            Position {
                shard: self.shard,
                offset: part.end(),
                key: part.entries.last().map(|entry| entry.key.clone()).or(self.key.take()),
                client: part.sessions.last().map(|(client, _)| *client).or(self.client),
                keys,
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    proptest! {
        /// Each event is a restore of the first backup, or a failover that skips a timeline or not.
        #[test]
        fn versions_grow_through_failovers_and_restores(events in prop::collection::vec((0..3_u64, 2..200_u64), 1..100)) {
            let mut now_s = NOW_S;
            let mut timeline = 0;
            let mut used = 9;
            for (timelines, pause_s) in events {
                now_s += pause_s;
                let first = match timelines {
                    0 => revision_after_loss(9, now_s, RESTORE_LEAD),
                    _ => revision_after_failover(used - 9, (timeline, timeline + timelines), now_s),
                };
                prop_assert!(first > used && first < 1 << 53);
                timeline = if timelines == 0 { 0 } else { timeline + timelines };
                used = first + 1_000;
            }
        }
    }

    #[test]
    fn versions_jump_far_although_the_clock_is_wrong() {
        let revision = revision_after_loss(0, NOW_S, RESTORE_LEAD);
        assert!(revision_after_failover(revision, (0, 1), 0) > revision + VERSIONS_PER_MINUTE);
    }
}
