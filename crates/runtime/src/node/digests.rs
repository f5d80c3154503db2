//! Compares the state hashes of one replica with those of the other members (P5). `divergence` acts on the result.
//!
//! For example, n1, n2 and n3 each record their hash at slot 32, and report it to the others. If n2 and n3 have the same
//! hash, they are *confirmed*. If n1 has another one, it is *outvoted*. While n3 is down, n1 and n2 have a *dispute*.
//!
//! Idle replicas compare their present states. Busy ones are never at the same slot, so they compare round slots.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::quorum::{Membership, NodeSet};

use crate::node::api::Divergence;
use crate::node::verdicts::Evidence;
use crate::peers::hashes::{Digest, ReportedState};

/// Number of slots between two hashes that are compared under light load.
const FINE_SLOTS: u64 = 16;
/// The same under heavy load.
const COARSE_SLOTS: u64 = 1024;
/// Maximum number of own hashes of each kind. They must span the time between two reports.
const RECORDED_MAX: usize = 8;
/// Maximum number of hashes that are kept per peer. It leaves room for slots that a lagging replica has yet to apply.
const RECEIVED_MAX: usize = 128;
/// Time between two reports of a state that changes or isn't confirmed, in µs.
const REPORT_US: u64 = 1_000_000;
/// Time between two reports of an idle, confirmed state, in µs. They only replace lost reports.
const REPEAT_US: u64 = 10_000_000;
/// Time without a report after which a peer counts as down, in µs.
const SILENCE_US: u64 = 3 * REPEAT_US;
/// Maximum time for which a new state waits for its first comparison, in µs. Peers may be down.
const FIRST_COMPARISON_US: u64 = 3_000_000;
/// Time until a dispute is shown and calls are refused, in µs. The report that decides it may be on its way. Calls wait
/// meanwhile, so it is shorter than the second after which their senders try again.
const DISPUTE_US: u64 = 750_000;

/// Whether clients may use the state of a replica.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// No difference is known, or a majority has confirmed this state.
    #[default]
    Trusted,
    /// A difference was just found. Calls wait for the reports of the other voters.
    Doubted,
    /// No majority has decided the difference. Calls are refused.
    Disputed,
}

/// The hashes that one replica knows.
#[derive(Default)]
pub(crate) struct Digests {
    own: OwnDigests,
    peers: BTreeMap<NodeId, PeerDigests>,
    /// When the state was first sampled, after a start or a snapshot.
    began: Option<MonotonicTime>,
    /// The last slot at which a majority of the voters had this replica's hash.
    confirmed: Option<Slot>,
    /// Whether there are hashes that [`Digests::compare`] hasn't seen.
    has_news: bool,
    /// The time of the last report, and the slot of the last sample then.
    reported: Option<(MonotonicTime, Option<Slot>)>,
    is_reply_wanted: bool,
}

/// A replica's own digests, oldest first.
#[derive(Default)]
struct OwnDigests {
    samples: VecDeque<Digest>,
    fine: VecDeque<Digest>,
    coarse: VecDeque<Digest>,
}

#[derive(Default)]
struct PeerDigests {
    hashes: BTreeMap<Slot, u128>,
    reported_at: Option<MonotonicTime>,
    relation: Relation,
}

/// The result of the last comparison with a peer. `since` is the slot of the first comparison with this result.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Relation {
    #[default]
    Unknown,
    Stateless,
    Stopped,
    Equal {
        since: Slot,
    },
    Different {
        since: Slot,
        found_at: MonotonicTime,
    },
}

impl Digests {
    /// Records the hash of the state after `slot`, if the next slot is a round one. The hash reads all `pending_bytes`
    /// of a request that arrives in pieces, so such a state is recorded less often.
    pub(crate) fn on_applied(
        &mut self,
        slot: Slot,
        pending_bytes: impl FnOnce() -> u64,
        hash: impl FnOnce() -> u128,
    ) {
        let applied_end = slot.next();
        if applied_end.0.is_multiple_of(COARSE_SLOTS) {
            record(&mut self.own.coarse, Digest { applied_end, hash: hash() });
        } else if applied_end.0.is_multiple_of(FINE_SLOTS) && pending_bytes() == 0 {
            record(&mut self.own.fine, Digest { applied_end, hash: hash() });
        }
    }

    /// Records the hash of the present state, unless it is known.
    pub(crate) fn sample(&mut self, applied_end: Slot, now: MonotonicTime, hash: impl FnOnce() -> u128) {
        self.began.get_or_insert(now);
        if self.own.sampled_end() != Some(applied_end) {
            record(&mut self.own.samples, Digest { applied_end, hash: hash() });
            self.has_news = true;
        }
    }

    /// Forgets everything about a state that a snapshot has replaced.
    pub(crate) fn on_installed(&mut self) {
        *self = Digests::default();
    }

    /// Continues a dispute from before a restart.
    pub(crate) fn restore_dispute(&mut self, peer: NodeId, since: Slot, now: MonotonicTime) {
        self.peers.entry(peer).or_default().relation = Relation::Different { since, found_at: now };
    }

    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        state: ReportedState,
        members: &Membership,
        now: MonotonicTime,
    ) {
        let is_opponent = members.voters().contains(from) && self.undecided().any(|(node, ..)| node == from);
        let peer = self.peers.entry(from).or_default();
        peer.reported_at = Some(now);
        match state {
            // The lost state may have been the right one. With a copy of this one, the voter would outvote the others.
            ReportedState::Missing if is_opponent => peer.hashes.clear(),
            ReportedState::Missing => peer.reset(Relation::Stateless),
            ReportedState::Stopped => peer.reset(Relation::Stopped),
            ReportedState::Present(digests) => self.on_digests(from, &digests),
        }
    }

    fn on_digests(&mut self, from: NodeId, digests: &[Digest]) {
        self.has_news = true;
        let peer = self.peers.entry(from).or_default();
        if matches!(peer.relation, Relation::Stateless | Relation::Stopped) {
            peer.relation = Relation::Unknown;
        }
        peer.hashes.extend(digests.iter().take(RECEIVED_MAX).map(|digest| (digest.applied_end, digest.hash)));
        // The roundest slots stay. They are the same for all peers, so a replica finds a majority however far it lags.
        while peer.hashes.len() > RECEIVED_MAX
            && let Some(slot) =
                peer.hashes.keys().copied().min_by_key(|slot| (slot.0.trailing_zeros(), Reverse(*slot)))
        {
            peer.hashes.remove(&slot);
        }
    }

    pub(crate) fn on_reply_wanted(&mut self) {
        self.is_reply_wanted = true;
    }

    /// Compares all known hashes. Returns the evidence if this replica is outvoted.
    ///
    /// Only slots of the present membership count. A hash of an earlier slot may belong to a replica that was dropped.
    /// The leader counts even if it isn't a member here, because the damage may be a missed change of the members.
    pub(crate) fn compare(
        &mut self,
        me: NodeId,
        leader: Option<NodeId>,
        members: &Membership,
        now: MonotonicTime,
    ) -> Option<Evidence> {
        if !std::mem::take(&mut self.has_news) {
            return None;
        }
        let own = self.own.iter().filter(|digest| digest.applied_end > members.since);
        let own: BTreeMap<Slot, u128> = own.map(|digest| (digest.applied_end, digest.hash)).collect();
        let applied_end = self.own.sampled_end()?;
        self.peers.retain(|node, _| members.contains(*node) || leader == Some(*node));
        for peer in self.peers.values_mut() {
            peer.hashes.retain(|slot, _| *slot > applied_end || own.contains_key(slot));
            peer.compare(&own, members.since, now);
        }
        // The last majority decides: later writes may have replaced the data that differed.
        let mut outvoted = None;
        for (applied_end, hash) in own {
            let digest = Digest { applied_end, hash };
            let Some((majority_hash, nodes)) = self.majority(me, digest, members) else { continue };
            if majority_hash == hash {
                outvoted = None;
                self.confirmed = self.confirmed.max(Some(applied_end));
            } else if Some(applied_end) > self.confirmed {
                outvoted = Some(Evidence { own: digest, majority_hash, majority: nodes.iter().collect() });
            }
        }
        outvoted
    }

    /// The hash that a majority of the voters has at the slot of `own`, and the members that have it.
    fn majority(&self, me: NodeId, own: Digest, members: &Membership) -> Option<(u128, NodeSet)> {
        let mut holders = BTreeMap::from([(own.hash, NodeSet::from_iter([me]))]);
        for (node, peer) in &self.peers {
            if let Some(hash) = peer.hashes.get(&own.applied_end) {
                holders.entry(*hash).or_default().insert(*node);
            }
        }
        holders.into_iter().find(|(_, nodes)| members.voters().is_quorum(nodes))
    }

    /// Returns whether a report is due. If so, the caller must send it.
    pub(crate) fn take_report_due(&mut self, members: &Membership, now: MonotonicTime) -> bool {
        let end = self.own.sampled_end();
        let is_due = self.reported.is_none_or(|(at, reported_end)| {
            let has_changed = reported_end != end;
            let has_standby = !members.members.standbys.is_empty();
            let is_settled = !has_changed && !has_standby && self.confirmed == end;
            let is_urgent = self.is_urgent(now) || has_changed && has_standby;
            is_urgent || now >= at.plus(if is_settled { REPEAT_US } else { REPORT_US })
        });
        if is_due {
            self.reported = Some((now, end));
            self.is_reply_wanted = false;
        }
        is_due
    }

    pub(crate) fn own(&self) -> Vec<Digest> {
        self.own.iter().collect()
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.is_some()
    }

    fn awaits_first_comparison(&self, now: MonotonicTime) -> bool {
        !self.is_confirmed() && self.began.is_some_and(|began| now < began.plus(FIRST_COMPARISON_US))
    }

    /// Whether this replica or a peer waits for a comparison.
    pub(crate) fn is_urgent(&self, now: MonotonicTime) -> bool {
        self.is_reply_wanted || self.awaits_first_comparison(now) || self.standing(now) == Standing::Doubted
    }

    /// Whether all peers should report at once. In a busy group, only such reports have a slot in common.
    pub(crate) fn wants_reply(&self, now: MonotonicTime) -> bool {
        self.awaits_first_comparison(now) || self.is_disputed()
    }

    /// Whether a peer sends reports.
    fn is_reporting(&self, peer: NodeId, now: MonotonicTime) -> bool {
        self.peers.get(&peer).and_then(|peer| peer.reported_at).is_some_and(|at| now < at.plus(SILENCE_US))
    }

    /// The peers with another hash, each with the slot and the time at which that was found.
    pub(crate) fn differences(&self) -> impl Iterator<Item = (NodeId, Slot, MonotonicTime)> {
        self.peers.iter().filter_map(|(node, peer)| {
            let Relation::Different { since, found_at } = peer.relation else { return None };
            Some((*node, since, found_at))
        })
    }

    /// The differences after which no majority has confirmed this replica.
    pub(crate) fn undecided(&self) -> impl Iterator<Item = (NodeId, Slot, MonotonicTime)> {
        self.differences().filter(|(_, since, _)| self.confirmed < Some(*since))
    }

    /// Whether this replica differs from a peer, and no majority has decided between them.
    pub(crate) fn is_disputed(&self) -> bool {
        self.undecided().next().is_some()
    }

    /// Whether a peer has another state, or has stopped because of its state.
    pub(crate) fn differs_from(&self, peer: NodeId) -> bool {
        matches!(self.relation(peer), Relation::Stopped | Relation::Different { .. })
    }

    pub(crate) fn standing(&self, now: MonotonicTime) -> Standing {
        match self.undecided().map(|(.., found_at)| found_at).min() {
            None => Standing::Trusted,
            Some(found_at) if now < found_at.plus(DISPUTE_US) => Standing::Doubted,
            Some(_) => Standing::Disputed,
        }
    }

    /// The dispute that the status shows.
    pub(crate) fn dispute(&self, now: MonotonicTime) -> Option<Divergence> {
        let (_, applied_end, _) = self.undecided().find(|(_, _, at)| now >= at.plus(DISPUTE_US))?;
        Some(Divergence::Disputed { applied_end, others: self.undecided().map(|(node, ..)| node).collect() })
    }

    /// Whether the state may be copied. `other_voters` are those that could contradict it.
    pub(crate) fn may_supply(
        &self,
        mut other_voters: impl Iterator<Item = NodeId>,
        now: MonotonicTime,
    ) -> bool {
        let is_new = self.began.is_none() || self.awaits_first_comparison(now);
        let waits = is_new && other_voters.any(|node| self.relation(node) == Relation::Unknown);
        !waits && !self.is_disputed()
    }

    /// Whether a standby that has caught up must not get a vote yet.
    pub(crate) fn doubts(
        &self,
        standby: NodeId,
        me: NodeId,
        members: &Membership,
        now: MonotonicTime,
    ) -> bool {
        if self.is_disputed() {
            // The standby may have been confirmed before it received the same damage as this replica.
            return true;
        }
        let has_hashes = |node| {
            self.is_reporting(node, now)
                && !matches!(self.relation(node), Relation::Stateless | Relation::Stopped)
        };
        let reporting = members.voters().iter().filter(|node| *node == me || has_hashes(*node));
        let can_confirm = members.voters().is_quorum(&reporting.collect());
        match self.relation(standby) {
            Relation::Unknown | Relation::Stateless | Relation::Stopped | Relation::Different { .. } => true,
            // The node may have left and returned with another copy since then.
            Relation::Equal { since } if since <= members.since => true,
            Relation::Equal { since } => can_confirm && self.confirmed < Some(since),
        }
    }

    fn relation(&self, peer: NodeId) -> Relation {
        self.peers.get(&peer).map_or(Relation::Unknown, |peer| peer.relation)
    }
}

impl OwnDigests {
    fn iter(&self) -> impl Iterator<Item = Digest> {
        self.samples.iter().chain(&self.fine).chain(&self.coarse).copied()
    }

    fn sampled_end(&self) -> Option<Slot> {
        self.samples.back().map(|digest| digest.applied_end)
    }
}

impl PeerDigests {
    fn reset(&mut self, relation: Relation) {
        self.hashes.clear();
        self.relation = relation;
    }

    /// Compares the hashes at the last slot that both replicas have recorded. The present members date from `members_since`.
    fn compare(&mut self, own: &BTreeMap<Slot, u128>, members_since: Slot, now: MonotonicTime) {
        let last = own.iter().rev().find_map(|(slot, hash)| Some((*slot, self.hashes.get(slot)? == hash)));
        let Some((slot, is_equal)) = last else { return };
        let has_changed = match self.relation {
            Relation::Equal { since } => since <= members_since || !is_equal && slot >= since,
            Relation::Different { since, .. } => is_equal && slot >= since,
            Relation::Unknown | Relation::Stateless | Relation::Stopped => true,
        };
        if has_changed && is_equal {
            self.relation = Relation::Equal { since: slot };
        } else if has_changed {
            self.relation = Relation::Different { since: slot, found_at: now };
        }
    }
}

fn record(digests: &mut VecDeque<Digest>, digest: Digest) {
    digests.push_back(digest);
    if digests.len() > RECORDED_MAX {
        digests.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use paxos::quorum::Voters;

    use super::*;

    const ME: NodeId = NodeId(1);
    const NOW: MonotonicTime = MonotonicTime(0);
    const RIGHT: u128 = 1;
    const WRONG: u128 = 2;

    fn members() -> Membership {
        Membership::first(Voters::new([1, 2, 3].map(NodeId)))
    }

    fn reach(digests: &mut Digests, end: u64, hash: u128) {
        digests.on_applied(Slot(end - 1), || 0, || hash);
        digests.sample(Slot(end), NOW, || hash);
    }

    fn receive(digests: &mut Digests, nodes: &[u32], end: u64, hash: u128) {
        for node in nodes {
            digests.on_digests(NodeId(*node), &[Digest { applied_end: Slot(end), hash }]);
        }
    }

    #[test]
    fn a_replica_that_has_missed_a_change_of_members_disputes_with_its_leader() {
        let mut digests = Digests::default();
        reach(&mut digests, 32, WRONG);
        receive(&mut digests, &[4, 5], 32, RIGHT);
        assert!(digests.compare(ME, Some(NodeId(4)), &members(), NOW).is_none());
        assert!(digests.dispute(NOW.plus(DISPUTE_US)).is_some());
        assert!(digests.wants_reply(NOW.plus(SILENCE_US)));
    }

    #[test]
    fn a_dispute_outlasts_the_state_of_the_other_voter_until_a_majority_decides() {
        let mut digests = Digests::default();
        reach(&mut digests, 32, RIGHT);
        receive(&mut digests, &[2], 32, WRONG);
        assert!(digests.compare(ME, None, &members(), NOW).is_none());
        digests.on_report(NodeId(2), ReportedState::Missing, &members(), NOW);
        assert!(digests.is_disputed());

        receive(&mut digests, &[3], 32, RIGHT);
        assert!(digests.compare(ME, None, &members(), NOW).is_none());
        digests.on_report(NodeId(2), ReportedState::Missing, &members(), NOW);
        assert!(!digests.is_disputed());
        assert!(!digests.differs_from(NodeId(2)));
    }

    #[test]
    fn a_replica_is_compared_however_far_it_lags() {
        const LAG: u64 = 1000;
        let mut digests = Digests::default();
        for step in 1..3 * LAG {
            receive(&mut digests, &[2, 3], (step + LAG) * COARSE_SLOTS, RIGHT);
            reach(&mut digests, step * COARSE_SLOTS, if step < 2 * LAG { RIGHT } else { WRONG });
            if digests.compare(ME, None, &members(), NOW).is_some() {
                return assert!(step >= 2 * LAG);
            }
        }
        panic!("the replica wasn't outvoted");
    }

    #[test]
    fn hashes_from_an_earlier_membership_decide_nothing() {
        let mut digests = Digests::default();
        reach(&mut digests, 7, RIGHT);
        receive(&mut digests, &[2, 3], 7, WRONG);
        assert!(digests.compare(ME, None, &Membership { since: Slot(7), ..members() }, NOW).is_none());
    }

    #[test]
    fn a_standby_is_compared_again_after_a_change_of_members() {
        let mut digests = Digests::default();
        let standby = NodeId(3);
        let later = Membership { since: Slot(9), ..members() };
        reach(&mut digests, 7, RIGHT);
        receive(&mut digests, &[2, 3], 7, RIGHT);
        assert!(digests.compare(ME, None, &members(), NOW).is_none());
        assert!(digests.doubts(standby, ME, &later, NOW));

        reach(&mut digests, 10, RIGHT);
        receive(&mut digests, &[2, 3], 10, RIGHT);
        assert!(digests.compare(ME, None, &later, NOW).is_none());
        assert!(!digests.doubts(standby, ME, &later, NOW));
    }

    #[test]
    fn a_standby_without_hashes_gets_no_vote() {
        let mut digests = Digests::default();
        let standby = NodeId(4);
        assert!(digests.doubts(standby, ME, &members(), NOW.plus(SILENCE_US)));
        digests.on_report(standby, ReportedState::Missing, &members(), NOW);
        assert!(digests.doubts(standby, ME, &members(), NOW.plus(SILENCE_US)));
    }

    #[test]
    fn a_snapshot_of_a_new_state_waits_for_a_comparison_but_not_forever() {
        let mut digests = Digests::default();
        reach(&mut digests, 7, RIGHT);
        let voter = || std::iter::once(NodeId(2));
        assert!(!digests.may_supply(voter(), NOW));
        assert!(digests.may_supply(voter(), NOW.plus(FIRST_COMPARISON_US)));
        assert!(digests.may_supply(std::iter::empty(), NOW));
    }
}
