//! The part of a node's messages that the properties need, even after their receivers have dropped them.
//!
//! P3, P4 and P6 read all ballots, proposals and votes, so these stay. P1 reads only the highest confirmed ballot. P2
//! compares each promise with each vote of the same node, which happens here when the later of the two is sent. So no
//! promise needs to stay. A late vote below a promise counts as a violation even if the promise has reported it. That is
//! stricter than P2, which is why the plain model must confirm each counterexample.

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{Envelope, Message};
use paxos::quorum::Membership;

use super::{Messages, Sent};
use crate::hashed::{Hashed, Shared};
use crate::network::Networks;
use crate::replicas::Replicas;
use crate::replicas::bounds::node_id;
use crate::replicas::facts::Facts;

#[derive(Default, Hash)]
pub(super) struct History {
    /// The ballots, proposals and votes of the node.
    records: Messages,
    /// The highest ballot in its promises and votes.
    confirmed: Ballot,
    /// Whether it has violated P2.
    has_broken_promise: bool,
}

impl History {
    /// The history after the node has sent these messages.
    pub(super) fn after(
        &self,
        sent: &[Sent],
        inbox: &[Sent],
        networks: &Networks<Envelope<u8>>,
    ) -> Shared<History> {
        let mut confirmed = self.confirmed;
        let mut has_broken_promise = self.has_broken_promise;
        for envelope in sent {
            if let Message::Promise { ballot, .. } = envelope.message {
                confirmed = confirmed.max(ballot);
                has_broken_promise |= self.omits_vote(sent, inbox);
            } else if let Message::Accepted { ballot, .. } = envelope.message {
                confirmed = confirmed.max(ballot);
                has_broken_promise |= ballot < self.confirmed && !self.records.has(envelope);
            }
        }
        let new: Vec<Sent> = sent.iter().filter_map(record).collect();
        Hashed::new(History { records: networks.send(&self.records, &new), confirmed, has_broken_promise })
    }

    /// Whether a promise in `sent` lacks a vote for a slot that its Prepare asks for.
    fn omits_vote(&self, sent: &[Sent], inbox: &[Sent]) -> bool {
        let prepares = inbox.iter().filter(|sent| matches!(sent.message, Message::Prepare { .. }));
        let messages: Vec<Sent> = self.records.iter().chain(sent).chain(prepares).cloned().collect();
        Facts::of(&messages, Membership::default()).broken_promise
    }
}

/// The part of a message that [`Facts`] reads later.
fn record(sent: &Sent) -> Option<Sent> {
    let ballot_from = |ballot, chosen_end| Message::Prepare { ballot, chosen_end, released: None };
    let message = match sent.message.clone() {
        Message::Accepted { .. } => return Some(sent.clone()),
        Message::Accept { ballot, slot, entry, .. } => {
            Message::Accept { ballot, slot, entry, chosen_end: Slot::default() }
        }
        Message::Prepare { ballot, chosen_end, .. } => ballot_from(ballot, chosen_end),
        // A candidate that is the only voter sends no Prepare.
        Message::Promise { ballot, chosen_end, .. } if sent.from == sent.to => {
            ballot_from(ballot, chosen_end)
        }
        _ => return None,
    };
    Some(Hashed::new(Envelope { from: sent.from, to: NodeId(0), message }))
}

/// The facts that follow from the histories of all nodes, which are ordered by index.
pub(super) fn facts<'a>(histories: impl Iterator<Item = &'a History> + Clone, plain: &Replicas) -> Facts {
    let records: Vec<Sent> = histories.clone().flat_map(|history| history.records.iter().cloned()).collect();
    let mut facts = plain.facts_of(&records);
    for (at, history) in histories.enumerate() {
        facts.confirmed.insert(node_id(at), history.confirmed);
        facts.broken_promise |= history.has_broken_promise;
    }
    facts
}
