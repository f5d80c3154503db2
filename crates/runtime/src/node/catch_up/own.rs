//! The progress of a replica that lags. It waits for its turn, fetches a snapshot, and replays the entries that were
//! chosen meanwhile. `fetching` and `installing` do the work, and `laggards` is the side of the other replicas.

use std::sync::Arc;

use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::message::{Message, Payload};
use paxos::quorum::NodeSet;
use tokio::sync::oneshot;
use wire::v1::{self, CatchUpPhase};

use crate::peers::snapshot::Progress;

/// Time over which a replica's lag is compared, in µs. A checkpoint or a burst of writes raises the lag for a shorter time.
const TREND_US: u64 = 5_000_000;

/// The snapshot that a replica needs.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) from: NodeId,
    pub(crate) at_least: Slot,
    /// Whether the disk has no room for entries, so that they can't replace the snapshot.
    pub(crate) saves_space: bool,
}

#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    Idle,
    Waiting(Wanted),
    /// Leaving this stage ends the transfer.
    Fetching {
        wanted: Wanted,
        progress: Arc<Progress>,
        _cancel: oneshot::Sender<()>,
    },
    /// The replica had applied this many bytes of entries when the stage began.
    Replaying {
        applied_before: u64,
    },
    /// The peers don't know of the end yet.
    Done,
}

/// The catch-up of one replica.
#[derive(Default)]
pub(crate) struct OwnCatchUp {
    pub(crate) stage: Stage,
    /// The start of the wait or the fetch.
    pub(crate) since: MonotonicTime,
    /// The last time that the replica applied an entry or installed a snapshot.
    pub(crate) advanced_at: MonotonicTime,
    /// Set while the state is only on disk, to its size in bytes.
    pub(crate) unloaded: Option<u64>,
    /// Whether the last snapshot couldn't be written to disk.
    pub(crate) spool_failed: bool,
    /// Whether the lag hasn't become smaller lately.
    pub(crate) is_losing: bool,
    /// The `chosen_end` of the last heartbeat.
    pub(crate) leader_end: Slot,
    /// The peers that have offered a snapshot during the present fetch. Its source may have no state itself.
    offers: NodeSet,
    sample: Sample,
}

#[derive(Default)]
struct Sample {
    at: MonotonicTime,
    leader_end: Slot,
    lag: u64,
    fetched_bytes: u64,
}

impl OwnCatchUp {
    /// Records that a peer has compacted further entries during a transfer. If only the earlier ones arrived from another
    /// peer and ended the transfer, the next one would begin from zero.
    pub(crate) fn on_repeated_request(&mut self, repeated: Wanted) {
        if let Stage::Fetching { wanted, .. } = &mut self.stage {
            wanted.at_least = wanted.at_least.max(repeated.at_least);
            self.offers.insert(repeated.from);
        }
    }

    /// Records a request that has given way to a later one before its fetch began.
    pub(crate) fn on_replaced_request(&mut self, replaced: Wanted) {
        self.offers.insert(replaced.from);
    }

    /// Returns the peer to ask after a fetch from `failed`, if another one has offered a snapshot. Peers take turns, so one
    /// that answers first and has no state can't hide the others (P10).
    pub(crate) fn take_next_source(&mut self, failed: NodeId) -> Option<NodeId> {
        self.offers.remove(failed);
        let next = self.offers.iter().find(|node| *node > failed).or(self.offers.iter().next())?;
        self.offers.remove(next);
        Some(next)
    }

    /// Whether the entries that a snapshot should replace have arrived after all.
    pub(crate) fn has_got_entries(&self, applied_end: Slot) -> bool {
        let (Stage::Waiting(wanted) | Stage::Fetching { wanted, .. }) = self.stage else { return false };
        applied_end >= wanted.at_least && !wanted.saves_space
    }

    /// Ends the replay if this message brings a replica at `applied_end` up to date.
    pub(crate) fn on_message(&mut self, message: &Message<Payload>, applied_end: Slot) {
        let is_current = if let Message::Heartbeat { chosen_end, .. } = message {
            self.leader_end = *chosen_end;
            *chosen_end <= applied_end
        } else if let Message::Accept { slot, chosen_end, .. } = message {
            (*chosen_end..=*slot).contains(&applied_end)
        } else if let Message::CatchUpResponse { from, entries, chosen_end, .. } = message {
            (*from..*chosen_end).contains(&applied_end) && chosen_end.0 - from.0 == entries.len() as u64
        } else {
            false
        };
        if is_current {
            self.end_replay();
        }
    }

    pub(crate) fn on_installed(&mut self, now: MonotonicTime) {
        self.advanced_at = now;
        self.unloaded = None;
        self.spool_failed = false;
        self.offers.clear();
    }

    pub(crate) fn end_replay(&mut self) {
        if matches!(self.stage, Stage::Replaying { .. }) {
            self.stage = Stage::Done;
            self.is_losing = false;
        }
    }

    /// Updates `is_losing`. `fetched_bytes` counts the node's current snapshot, of whichever group.
    pub(crate) fn measure(&mut self, now: MonotonicTime, applied_end: Slot, fetched_bytes: u64) {
        self.is_losing &= applied_end < self.sample.leader_end;
        if now < self.sample.at.plus(TREND_US) {
            return;
        }
        let lag = self.leader_end.0.saturating_sub(applied_end.0);
        let sample = Sample { at: now, leader_end: self.leader_end, lag, fetched_bytes };
        let before = std::mem::replace(&mut self.sample, sample);
        self.is_losing =
            applied_end < before.leader_end && lag >= before.lag && fetched_bytes == before.fetched_bytes;
    }

    /// The progress for peers and operators, without the group. `applied_bytes` counts all applied entries.
    pub(crate) fn report(&self, applied_bytes: u64) -> Option<v1::CatchUp> {
        let plain = |phase: CatchUpPhase| v1::CatchUp { phase: phase.into(), ..v1::CatchUp::default() };
        let report = match &self.stage {
            Stage::Idle => return None,
            Stage::Waiting(_) => plain(CatchUpPhase::Waiting),
            Stage::Fetching { wanted, progress, .. } => {
                v1::CatchUp { source: wanted.from.0, ..*progress.lock() }
            }
            Stage::Replaying { applied_before } => {
                v1::CatchUp { done_bytes: applied_bytes - applied_before, ..plain(CatchUpPhase::Replaying) }
            }
            Stage::Done => plain(CatchUpPhase::Done),
        };
        Some(v1::CatchUp { attempt: self.since.0, ..report })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_that_always_offer_a_snapshot_first_hide_no_other_source() {
        let offer = |node| Wanted { from: NodeId(node), at_least: Slot(2), saves_space: false };
        let stage =
            Stage::Fetching { wanted: offer(4), progress: Arc::default(), _cancel: oneshot::channel().0 };
        let mut catch_up = OwnCatchUp { stage, ..OwnCatchUp::default() };
        catch_up.on_repeated_request(offer(1));
        let mut sources = vec![NodeId(4)];
        for attempt in 0..3 {
            catch_up.on_repeated_request(offer(4));
            catch_up.on_repeated_request(offer(5));
            sources.extend(catch_up.take_next_source(sources[attempt]));
        }
        assert_eq!(sources, [4, 5, 1, 4].map(NodeId));
    }

    #[test]
    fn a_transfer_goes_on_until_all_compacted_entries_have_arrived() {
        let below = |slot| Wanted { from: NodeId(1), at_least: Slot(slot), saves_space: false };
        let stage =
            Stage::Fetching { wanted: below(10), progress: Arc::default(), _cancel: oneshot::channel().0 };
        let mut catch_up = OwnCatchUp { stage, ..OwnCatchUp::default() };
        assert_eq!([9, 10].map(|end| catch_up.has_got_entries(Slot(end))), [false, true]);
        catch_up.on_repeated_request(below(20));
        catch_up.on_repeated_request(below(15));
        assert_eq!([10, 19, 20].map(|end| catch_up.has_got_entries(Slot(end))), [false, false, true]);
    }
}
