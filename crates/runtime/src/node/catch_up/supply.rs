//! Keeps a follower from fetching entries that are already on their way to it.
//!
//! On a slow link, heartbeats overtake Accepts. The follower then asks for the missing entries, and soon asks the next
//! peer. Only the sender knows what is on its way. So it leaves those entries out of its response, and reports that it
//! supplies them. While such reports arrive, the follower asks no other peer. Another follower knows nothing of the
//! leader's Accepts, so it supplies only one response before the leader is asked again.
//!
//! None of this affects safety: a response may end at any slot, and any member may be asked.

use paxos::ids::{Ballot, MonotonicTime, NodeId, Slot};
use paxos::message::{CaughtUpEntry, Envelope, Message, Payload};
use paxos::mutants::{self, Mutant};
use paxos::replica::Replica;

use crate::node::links::Links;
use crate::peers::transit::{BYTES_MIN, MessageId};
use crate::record::GroupInstance;

/// Number of requests without a report after which a follower asks other peers again. A lost report or two don't end the
/// supply, and a supplier that has crashed delays the follower by only half a second.
const UNANSWERED_MAX: u64 = 5;

/// The peer that has reported entries on their way to a follower.
#[derive(Default)]
pub(crate) struct Supplier {
    /// The peer, and the time at which its report expires.
    report: Option<(NodeId, MonotonicTime)>,
    /// The first slot of the last request.
    requested: Slot,
}

impl Supplier {
    pub(crate) fn on_report(&mut self, from: NodeId, now: MonotonicTime, resend_us: u64) {
        self.report = Some((from, now.plus(UNANSWERED_MAX * resend_us)));
    }

    /// Addresses a follower's request for entries to the supplier. `leader` is the node whose Accepts the follower gets.
    pub(super) fn redirect(
        &mut self,
        envelope: &mut Envelope<Payload>,
        replica: &Replica<Payload>,
        leader: Option<NodeId>,
        now: impl FnOnce() -> MonotonicTime,
    ) {
        if let Message::CatchUp { from, .. } = envelope.message
            && replica.leading().is_none()
            && !replica.state_lost()
        {
            envelope.to = self.choose(from, leader, now()).unwrap_or(envelope.to);
        }
    }

    fn choose(&mut self, from: Slot, leader: Option<NodeId>, now: MonotonicTime) -> Option<NodeId> {
        let is_new = std::mem::replace(&mut self.requested, from) != from;
        let (supplier, _) = self.report.filter(|(_, expiry)| now < *expiry)?;
        if is_new && leader.is_some_and(|leader| leader != supplier) {
            self.report = None;
            return leader;
        }
        Some(supplier)
    }
}

/// Ends a large response before the first entry whose Accept at `ballot` is on its way, and reports the supply.
pub(super) fn trim_response(
    envelope: &mut Envelope<Payload>,
    instance: GroupInstance,
    ballot: Ballot,
    links: &Links,
) {
    if mutants::is_on(Mutant::EarlyCatchUp) {
        return;
    }
    let Message::CatchUpResponse { from, entries, .. } = &mut envelope.message else { return };
    let Some(link) = links.get(envelope.to) else { return };
    let is_on_its_way = |offset: usize| {
        link.bulk.is_on_its_way(MessageId::Accept { instance, ballot, slot: Slot(from.0 + offset as u64) })
    };
    let size = |entry: &CaughtUpEntry<Payload>| match entry {
        CaughtUpEntry::Entry(entry) => entry.bytes(),
        CaughtUpEntry::Same(_) => 0,
    };
    let is_large = entries.iter().map(size).sum::<u64>() >= BYTES_MIN as u64;
    if is_large || is_on_its_way(0) {
        links.report_supply(envelope.to, instance.0);
    }
    // A stream keeps its order, so no Accept before one of the follower's votes is still on its way.
    let voted_end =
        entries.iter().rposition(|entry| matches!(entry, CaughtUpEntry::Same(_))).map_or(0, |last| last + 1);
    if is_large && let Some(end) = (voted_end..entries.len()).find(|offset| is_on_its_way(*offset)) {
        entries.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_follower_supplies_one_response_before_the_leader_is_asked_again() {
        let leader = Some(NodeId(1));
        let follower = NodeId(2);
        let now = MonotonicTime(0);
        let mut supplier = Supplier::default();
        assert_eq!(supplier.choose(Slot(5), leader, now), None);
        supplier.on_report(follower, now, 100);
        assert_eq!(supplier.choose(Slot(5), leader, now), Some(follower));
        assert_eq!(supplier.choose(Slot(7), None, now), Some(follower), "no Accepts arrive");
        assert_eq!(supplier.choose(Slot(9), leader, now), leader);
        assert_eq!(supplier.choose(Slot(9), leader, now), None, "a silent leader isn't waited for");
    }
}
