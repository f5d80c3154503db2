//! Derives facts about P2, P3 and P4 from all messages that replicas ever sent. They depend on nothing else,
//! so they are computed once for each set of messages.
//!
//! A ballot's voters are the members at its beginning: those that the entries chosen below the candidate's
//! `chosen_end` have made.

use std::collections::BTreeMap;

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{Entry, Envelope, Known, Message};
use paxos::quorum::{Membership, NodeSet};
use scripted::specification::History;

use crate::hashed::Shared;
use crate::replicas::bounds::next_membership;

/// The facts that follow from a set of messages.
#[derive(Debug, Default, Hash)]
pub struct Facts {
    /// Per slot, what a quorum said to have accepted at one ballot, in order of ballots.
    pub chosen: BTreeMap<Slot, Vec<(Ballot, Entry<u8>)>>,
    /// The members at the beginning of each ballot that chose something.
    pub members: BTreeMap<Ballot, Membership>,
    /// The first membership, and each one that a chosen entry has made, in order.
    pub memberships: Vec<Membership>,
    /// The membership after all that is chosen.
    pub present: Membership,
    /// The highest ballot that each node confirmed in a Promise or an Accepted.
    pub confirmed: BTreeMap<NodeId, Ballot>,
    /// A leader proposed an entry that another leader had proposed before it.
    pub adopted: bool,
    /// A leader filled a slot with nothing, since another one above it was in use.
    pub hole_filled: bool,
    /// A node accepted below a promise that doesn't report that vote (P2).
    pub broken_promise: bool,
    /// Two entries were proposed at one ballot and slot, or none was and it has a vote (P3).
    pub two_entries: bool,
    /// Two entries were chosen at one slot (P4).
    pub two_chosen: bool,
    /// The messages as the invariant reads them. `None` unless the model is compared with the specification.
    pub history: Option<History<u8>>,
}

/// The votes that a promise reports.
struct Promised<'a> {
    by: NodeId,
    ballot: Ballot,
    known: &'a [(Slot, Known<u8>)],
    chosen_end: Slot,
}

impl Promised<'_> {
    /// Whether a vote of the promiser contradicts the promise: below it, and not reported by it.
    fn is_broken_by(&self, ballot: Ballot, slot: Slot, asked_from: Slot) -> bool {
        let concerned = ballot < self.ballot && slot >= self.chosen_end.max(asked_from);
        let reported = self.known.iter().any(|(s, known)| {
            *s == slot
                && match known {
                    Known::Accepted(voted_at, _) => *voted_at >= ballot,
                    Known::Chosen(_) => true,
                }
        });
        concerned && !reported
    }
}

impl Facts {
    /// Reads a set of messages of a group that began with these members.
    pub fn of(messages: &[Shared<Envelope<u8>>], first: Membership) -> Facts {
        let mut facts = Facts { present: first.clone(), ..Facts::default() };
        let mut proposed: BTreeMap<(Slot, Ballot), &Entry<u8>> = BTreeMap::new();
        let mut votes: BTreeMap<(Slot, Ballot), NodeSet> = BTreeMap::new();
        let mut asked: BTreeMap<Ballot, Slot> = BTreeMap::new();
        let mut promises = Vec::new();
        for Envelope { from, to, message } in messages.iter().map(|message| &message.value) {
            match message {
                Message::Accept { ballot, slot, entry, .. } => {
                    facts.two_entries |= *proposed.entry((*slot, *ballot)).or_insert(entry) != entry;
                }
                Message::Accepted { ballot, slot } => {
                    facts.confirm(*from, *ballot);
                    votes.entry((*slot, *ballot)).or_default().insert(*from);
                }
                Message::Prepare { ballot, chosen_end, .. } => {
                    asked.insert(*ballot, *chosen_end);
                }
                // Entries are small: a promise has one chunk in every model.
                Message::Promise { ballot, known, chosen_end, .. } => {
                    if from == to {
                        // A candidate that is the only voter asks nobody else.
                        asked.insert(*ballot, *chosen_end);
                    }
                    facts.confirm(*from, *ballot);
                    promises.push(Promised { by: *from, ballot: *ballot, known, chosen_end: *chosen_end });
                }
                Message::AlreadyChosen { .. }
                | Message::PreVote { .. }
                | Message::PreVoteResponse { .. }
                | Message::Preempted { .. }
                | Message::Heartbeat { .. }
                | Message::HeartbeatAck { .. }
                | Message::CatchUp { .. }
                | Message::CatchUpResponse { .. }
                | Message::ReadIndex { .. }
                | Message::ReadIndexResponse { .. }
                | Message::Transfer { .. } => {}
            }
        }
        facts.broken_promise = promises.iter().any(|promise| {
            let asked_from = asked.get(&promise.ballot).copied().unwrap_or_default();
            let mut own = votes.iter().filter(|(_, voted)| voted.contains(promise.by));
            own.any(|((slot, ballot), _)| promise.is_broken_by(*ballot, *slot, asked_from))
        });
        facts.adopted = proposed.iter().any(|((slot, ballot), entry)| {
            **entry != Entry::Noop
                && proposed
                    .range((*slot, Ballot::ZERO)..(*slot, *ballot))
                    .any(|((_, earlier), old)| earlier.node != ballot.node && old == entry)
        });
        facts.hole_filled = proposed.values().any(|entry| **entry == Entry::Noop);
        // In the order of slots, so that the members at the beginning of a ballot are known.
        for ((slot, ballot), voted) in &votes {
            let asked_from = asked.get(ballot).copied().unwrap_or_default();
            let members = facts.membership(&first, asked_from);
            if !members.voters().is_quorum(voted) {
                continue;
            }
            facts.members.insert(*ballot, members);
            match proposed.get(&(*slot, *ballot)) {
                Some(entry) => {
                    let chosen = facts.chosen.entry(*slot).or_default();
                    facts.two_chosen |= chosen.iter().any(|(_, other)| other != *entry);
                    chosen.push((*ballot, (*entry).clone()));
                }
                None => facts.two_entries = true,
            }
        }
        facts.present = facts.membership(&first, Slot(u64::MAX));
        let ends = [Slot::default()].into_iter().chain(facts.chosen.keys().map(|slot| slot.next()));
        facts.memberships = ends.map(|end| facts.membership(&first, end)).collect();
        facts.memberships.dedup();
        facts
    }

    /// Whether the facts depend on a message.
    pub(crate) fn reads(message: &Message<u8>) -> bool {
        matches!(
            message,
            Message::Prepare { .. }
                | Message::Promise { .. }
                | Message::Accept { .. }
                | Message::Accepted { .. }
        )
    }

    /// The membership that the entries chosen below `end` have made.
    fn membership(&self, first: &Membership, end: Slot) -> Membership {
        let chosen = self.chosen.range(..end).filter_map(|(slot, chosen)| Some((*slot, &chosen.first()?.1)));
        chosen.fold(first.clone(), next_membership)
    }

    fn confirm(&mut self, node: NodeId, ballot: Ballot) {
        let confirmed = self.confirmed.entry(node).or_default();
        *confirmed = ballot.max(*confirmed);
    }
}
