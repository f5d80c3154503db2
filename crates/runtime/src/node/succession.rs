//! Decides when leadership moves away from a node whose disk is full. Such a leader refuses new data, although the other
//! voters could store it. As a follower, the node drops the entries that don't fit, and catches up when it has space again.
//!
//! A leader whose quorum needs a full follower steps down. Both leaders stay unless another voter is linked to a quorum with
//! space, because a successor couldn't store the writes either. For that reason, a leader also stays if its memory is full:
//! every leader keeps to the limit of the fullest voter (P19). A leader whose checkpoints fail can serve until its log has
//! filled the disk.
//!
//! A leader that leaves its group hands over too. If the successor can't reach a quorum, the same node is elected again, and
//! must pause before the next attempt. Otherwise the group would hardly ever have a leader (P24).

use paxos::ids::{Ballot, MonotonicTime, NodeId};
use paxos::mutants::{self, Mutant};
use paxos::quorum::NodeSet;

/// Time for which a disk must be full before its leaders hand over, in µs. Disks of the same size fill up together, and the
/// peers measure theirs once within this time.
const FULL_US: u64 = 1_000_000;
/// The first and the longest pause between two handovers of a replica, in µs. It doubles each time, because a transfer delays
/// all writes, and nearly full disks are full by turns.
const PAUSE_FIRST_US: u64 = 2_000_000;
const PAUSE_MAX_US: u64 = 64_000_000;

/// Decides when a replica may hand over by itself.
#[derive(Default)]
pub(crate) struct Succession {
    full_since: Option<MonotonicTime>,
    last: Option<Handover>,
    /// The last handover for a change of members, with the number of that request and the ballot that it has given up.
    leaving: Option<(u64, Ballot, Handover)>,
}

/// An attempt to hand over.
#[derive(Clone, Copy)]
struct Handover {
    to: NodeId,
    at: MonotonicTime,
    /// Minimum time until the next attempt, in µs.
    pause_us: u64,
}

impl Succession {
    /// Records whether a full disk stops the writes of this replica.
    pub(super) fn on_measured(&mut self, is_full: bool, now: MonotonicTime) {
        let is_full = is_full && !mutants::is_on(Mutant::FullLeaderStays);
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
    }

    pub(super) fn is_due(&self, now: MonotonicTime) -> bool {
        self.full_since.is_some_and(|since| now >= since.plus(FULL_US))
            && self.last.is_none_or(|last| now >= last.at.plus(last.pause_us))
    }

    /// Chooses the candidate after `start`, or after the last successor, which may have failed to take over.
    pub(super) fn choose(
        &mut self,
        candidates: &NodeSet,
        start: usize,
        now: MonotonicTime,
    ) -> Option<NodeId> {
        let last = self.last.filter(|last| now < last.at.plus(2 * PAUSE_MAX_US));
        let place = last.map_or(start, |last| candidates.iter().filter(|node| *node <= last.to).count());
        let to = candidates.iter().nth(place.checked_rem(candidates.len())?)?;
        let pause_us = last.map_or(PAUSE_FIRST_US, |last| (2 * last.pause_us).min(PAUSE_MAX_US));
        self.last = Some(Handover { to, at: now, pause_us });
        Some(to)
    }

    /// Records that the leader of `ballot` hands over for a change of members.
    pub(super) fn on_leaving(&mut self, request: u64, ballot: Ballot, to: NodeId, now: MonotonicTime) {
        let pause_us = match self.leaving {
            Some((number, given_up, last)) if number == request && given_up == ballot => last.pause_us,
            Some((number, _, last)) if number == request => (2 * last.pause_us).min(PAUSE_MAX_US),
            Some(_) | None => PAUSE_FIRST_US,
        };
        self.leaving = Some((request, ballot, Handover { to, at: now, pause_us }));
    }

    /// The successor that has failed to take over for this request, while the next attempt isn't due.
    pub(super) fn failed_successor(
        &self,
        request: u64,
        ballot: Ballot,
        now: MonotonicTime,
    ) -> Option<NodeId> {
        let (number, given_up, last) = self.leaving?;
        (number == request && given_up != ballot && now < last.at.plus(last.pause_us)).then_some(last.to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_become_rarer_and_try_each_candidate() {
        let candidates: NodeSet = [2, 3].map(NodeId).into_iter().collect();
        let mut succession = Succession { full_since: Some(MonotonicTime(0)), ..Succession::default() };
        let mut attempts = Vec::new();
        for second in (0..200).chain(1000..1003) {
            let now = MonotonicTime(second * 1_000_000);
            if succession.is_due(now) {
                attempts.push((second, succession.choose(&candidates, 0, now).unwrap().0));
            }
        }
        let (seconds, nodes): (Vec<u64>, Vec<u32>) = attempts.into_iter().unzip();
        assert_eq!(seconds, [1, 3, 7, 15, 31, 63, 127, 191, 1000, 1002]);
        assert_eq!(nodes, [2, 3, 2, 3, 2, 3, 2, 3, 2, 3]);
    }

    #[test]
    fn a_leaving_leader_that_is_elected_again_pauses_longer_each_time() {
        let ballot = |round| Ballot { round, node: NodeId(1) };
        let at = |second: u64| MonotonicTime(second * 1_000_000);
        let mut succession = Succession::default();
        let mut attempts = Vec::new();
        for second in 0..20 {
            if succession.failed_successor(7, ballot(second), at(second)).is_none() {
                succession.on_leaving(7, ballot(second), NodeId(2), at(second));
                attempts.push(second);
            }
        }
        assert_eq!(attempts, [0, 2, 6, 14]);
        assert_eq!(succession.failed_successor(7, ballot(14), at(15)), None, "the transfer was lost");
        assert_eq!(succession.failed_successor(8, ballot(15), at(15)), None, "another request");
    }
}
