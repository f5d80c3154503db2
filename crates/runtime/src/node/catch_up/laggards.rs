//! The peers of a replica that are catching up, and the write rate that lets them finish (P10).
//!
//! Every replica keeps the entries that are chosen during a peer's catch-up, within a *budget*. The group may write a
//! quarter of the budget at once, another half as the snapshot progresses, and then one byte for every two that the peer
//! replays. So the kept entries fit into the budget, and the replay ends. A peer without progress slows nobody down.

use std::collections::BTreeMap;

use paxos::ids::{MonotonicTime, NodeId};
use paxos::mutants::{self, Mutant};
use wire::v1::{self, CatchUpPhase};

use crate::node::overload::RATE_MIN;

/// Time without a report after which a catch-up counts as ended, in µs. Ten reports in a row are missing then.
const SILENT_US: u64 = 1_000_000;
/// Time without progress after which writers no longer wait for a peer, in µs. It outlasts a slow sync, and is as long as a
/// client's default timeout.
const STALLED_US: u64 = 5_000_000;
/// Time for which entries are still kept after the last report, in µs. The peer is writing a checkpoint then.
const GRACE_US: u64 = 10_000_000;

/// The share of the budget that the group may write at once, so that a short catch-up slows nobody down.
const INITIAL_SHARE: f64 = 0.25;
/// The share that is released while the snapshot arrives. That usually takes longest.
const RECEIVING_SHARE: f64 = 0.35;
/// The share that is released while the peer builds its state. The last quarter is a reserve for the replay.
const LOADING_SHARE: f64 = 0.15;

#[derive(Default)]
pub(crate) struct Laggards(BTreeMap<NodeId, Laggard>);

struct Laggard {
    report: v1::CatchUp,
    reported_at: MonotonicTime,
    advanced_at: MonotonicTime,
    budget: Budget,
}

/// The memory for the entries of one catch-up. All fields are in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    /// The entries that this replica had applied at the beginning.
    pub(crate) applied_before: u64,
    pub(crate) bytes: u64,
    /// Further room for large requests that were already queued.
    pub(crate) slack: u64,
}

impl Laggards {
    /// Records a report. `budget` applies if it is the first one of a catch-up.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        report: v1::CatchUp,
        budget: Budget,
        now: MonotonicTime,
    ) {
        if mutants::is_on(Mutant::CatchUpOutrun) {
            return;
        }
        let known = self.0.get(&from).filter(|known| known.report.attempt == report.attempt);
        let advanced_at = known.filter(|known| known.report == report).map_or(now, |known| known.advanced_at);
        let known = known.filter(|known| known.report.phase() != CatchUpPhase::Waiting);
        let budget = known.map_or(budget, |known| known.budget);
        self.0.insert(from, Laggard { report, reported_at: now, advanced_at, budget });
    }

    /// Forgets the peers that need no entries any more.
    pub(crate) fn expire(&mut self, now: MonotonicTime, is_connected: impl Fn(NodeId) -> bool) {
        self.0.retain(|peer, it| {
            it.is_active(now) || is_connected(*peer) && now < it.reported_at.plus(GRACE_US)
        });
    }

    /// Maximum size of the entries to keep, in bytes. 0 if the usual limit applies.
    pub(crate) fn hold_bytes(&self) -> u64 {
        let begun = self.0.values().filter(|laggard| laggard.report.phase() != CatchUpPhase::Waiting);
        begun.map(|laggard| laggard.budget.bytes + laggard.budget.slack).max().unwrap_or(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a peer is catching up.
    pub(crate) fn contains(&self, peer: NodeId, now: MonotonicTime) -> bool {
        self.0.get(&peer).is_some_and(|laggard| laggard.is_active(now))
    }

    /// The maximum write rate in bytes per second, and the peer that requires it.
    pub(crate) fn rate(&self, applied_bytes: u64, now: MonotonicTime) -> Option<(u64, NodeId)> {
        let advancing =
            self.0.iter().filter(|(_, it)| it.is_active(now) && now < it.advanced_at.plus(STALLED_US));
        advancing.filter_map(|(peer, laggard)| Some((laggard.rate(applied_bytes)?, *peer))).min()
    }
}

impl Laggard {
    fn is_active(&self, now: MonotonicTime) -> bool {
        self.report.phase() != CatchUpPhase::Done && now < self.reported_at.plus(SILENT_US)
    }

    fn rate(&self, applied_bytes: u64) -> Option<u64> {
        let v1::CatchUp { done_bytes, total_bytes, .. } = self.report;
        let part = (done_bytes as f64 / total_bytes.max(1) as f64).min(1.0);
        let (share, replayed) = match self.report.phase() {
            CatchUpPhase::Waiting | CatchUpPhase::Done => return None,
            CatchUpPhase::Receiving => (INITIAL_SHARE + RECEIVING_SHARE * part, 0),
            CatchUpPhase::Loading => (INITIAL_SHARE + RECEIVING_SHARE + LOADING_SHARE * part, 0),
            CatchUpPhase::Replaying => (INITIAL_SHARE + RECEIVING_SHARE + LOADING_SHARE, done_bytes),
        };
        debug_assert!(applied_bytes >= self.budget.applied_before, "the count of applied bytes only grows");
        let written = applied_bytes - self.budget.applied_before;
        if written.saturating_sub(replayed) > self.budget.bytes + self.budget.slack {
            // The first entries are gone, so the peer needs another snapshot anyway.
            return None;
        }
        let allowed = (share * self.budget.bytes as f64) as u64 + replayed / 2;
        // The rest is spread over half a second, so the rate falls gradually.
        Some(allowed.saturating_sub(written).saturating_mul(2).max(RATE_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PEER: NodeId = NodeId(3);

    #[test]
    fn writers_wait_only_for_a_peer_that_advances_and_can_still_finish() {
        let at = |seconds: u64| MonotonicTime(seconds * 1_000_000);
        let budget = Budget { applied_before: 0, bytes: 8 * MIB, slack: MIB };
        let report = v1::CatchUp { phase: CatchUpPhase::Receiving.into(), ..v1::CatchUp::default() };
        let mut laggards = Laggards::default();
        laggards.on_report(PEER, report, budget, at(0));
        let rates = [0, 1, 9, 10].map(|mib| laggards.rate(mib * MIB, at(0)).map(|(rate, _)| rate));
        assert_eq!(rates, [Some(4 * MIB), Some(2 * MIB), Some(RATE_MIN), None]);
        assert_eq!(laggards.rate(0, at(1)), None, "the peer is silent");
        laggards.on_report(PEER, report, budget, at(5));
        assert_eq!(laggards.rate(0, at(5)), None, "the transfer has stalled");
        laggards.expire(at(14), |_| true);
        assert_eq!(laggards.hold_bytes(), 9 * MIB);
        laggards.expire(at(15), |_| true);
        assert_eq!(laggards.hold_bytes(), 0);
    }
}
