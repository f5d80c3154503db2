//! The messages that a group has sent, in the form in which the specification keeps them.

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{CaughtUpEntry, Command, Entry, Envelope, Known, Message};
use paxos::quorum::Voters;

use super::is_majority;

/// A promise with all its chunks.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct Promise<C> {
    pub(super) from: NodeId,
    pub(super) ballot: Ballot,
    pub(super) chosen_end: Slot,
    pub(super) known: Vec<(Slot, Known<C>)>,
}

/// The content of an Accept.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct Proposal<C> {
    pub(super) ballot: Ballot,
    pub(super) slot: Slot,
    pub(super) entry: Entry<C>,
}

/// The history of a group. Its fields are named like those of `model/proof/agreement/state.py`.
///
/// It needs every Prepare, Accept and Accepted. If other messages are missing, the clauses check less.
#[derive(Clone, Debug, Hash)]
pub struct History<C> {
    pub(super) voters: Voters,
    /// Each ballot with its candidate's `chosen_end`.
    pub(super) prepares: Vec<(Ballot, Slot)>,
    pub(super) promises: Vec<Promise<C>>,
    pub(super) proposed: Vec<Proposal<C>>,
    pub(super) voted: Vec<(Slot, Ballot, NodeId)>,
    /// Each ballot with the end of a commit notice.
    pub(super) notices: Vec<(Ballot, Slot)>,
    pub(super) announced: Vec<(Slot, Entry<C>)>,
    pub(super) same: Vec<(Slot, Ballot)>,
    /// The proposals that a quorum has voted for.
    chosen: Vec<(Slot, Entry<C>)>,
}

impl<C: Command> History<C> {
    /// Creates the empty history of a group with these voters.
    pub fn new(voters: Voters) -> History<C> {
        History {
            voters,
            prepares: Vec::new(),
            promises: Vec::new(),
            proposed: Vec::new(),
            voted: Vec::new(),
            notices: Vec::new(),
            announced: Vec::new(),
            same: Vec::new(),
            chosen: Vec::new(),
        }
    }

    /// Records messages that were sent. The chunks of a promise must follow each other.
    pub fn record_messages<'a>(&mut self, messages: impl IntoIterator<Item = &'a Envelope<C>>)
    where
        C: 'a,
    {
        for envelope in messages {
            self.record_message(envelope);
        }
    }

    fn record_message(&mut self, Envelope { from, to, message }: &Envelope<C>) {
        match message {
            Message::Prepare { ballot, chosen_end, .. } => insert(&mut self.prepares, (*ballot, *chosen_end)),
            Message::Promise { ballot, chosen_end, known, chunk, chunks, .. } => {
                if from == to {
                    // A candidate that is the only voter sends no Prepare.
                    insert(&mut self.prepares, (*ballot, *chosen_end));
                }
                let empty =
                    Promise { from: *from, ballot: *ballot, chosen_end: *chosen_end, known: Vec::new() };
                let mut promise = self.promises.pop_if(|_| *chunk > 0).unwrap_or(empty);
                promise.known.extend_from_slice(known);
                if chunk + 1 < *chunks || !self.promises.contains(&promise) {
                    self.promises.push(promise);
                }
                for (slot, known) in known {
                    if let Known::Chosen(entry) = known {
                        insert(&mut self.announced, (*slot, entry.clone()));
                    }
                }
            }
            Message::Accept { ballot, slot, entry, chosen_end } => {
                self.record_proposal(*ballot, *slot, entry);
                self.record_notice(*ballot, *chosen_end);
            }
            Message::Accepted { ballot, slot } => self.record_vote(*from, *ballot, *slot),
            Message::Heartbeat { ballot, chosen_end, .. } => self.record_notice(*ballot, *chosen_end),
            Message::CatchUpResponse { from: start, entries, .. } => {
                for (slot, caught) in (start.0..).map(Slot).zip(entries) {
                    match caught {
                        CaughtUpEntry::Same(ballot) => insert(&mut self.same, (slot, *ballot)),
                        CaughtUpEntry::Entry(entry) => insert(&mut self.announced, (slot, entry.clone())),
                    }
                }
            }
            // These only influence which actions happen, and when.
            Message::PreVote { .. }
            | Message::PreVoteResponse { .. }
            | Message::Preempted { .. }
            | Message::AlreadyChosen { .. }
            | Message::HeartbeatAck { .. }
            | Message::CatchUp { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexResponse { .. }
            | Message::Transfer { .. } => {}
        }
    }

    /// Keeps only the highest end of each ballot, which covers the lower ones.
    fn record_notice(&mut self, ballot: Ballot, end: Slot) {
        match self.notices.iter_mut().find(|(other, _)| *other == ballot) {
            Some((_, highest)) => *highest = end.max(*highest),
            None => self.notices.push((ballot, end)),
        }
    }

    /// Records a proposal. A leader without other members sends no Accept.
    pub(crate) fn record_proposal(&mut self, ballot: Ballot, slot: Slot, entry: &Entry<C>) {
        insert(&mut self.proposed, Proposal { ballot, slot, entry: entry.clone() });
        self.count_votes(ballot, slot);
    }

    /// Records a durable vote. A crash may have prevented its Accepted.
    pub(crate) fn record_vote(&mut self, node: NodeId, ballot: Ballot, slot: Slot) {
        if let Err(index) = self.voted.binary_search(&(slot, ballot, node)) {
            self.voted.insert(index, (slot, ballot, node));
            self.count_votes(ballot, slot);
        }
    }

    fn count_votes(&mut self, ballot: Ballot, slot: Slot) {
        if is_majority(&self.voters, |node| self.has_voted(node, ballot, slot))
            && let Some(entry) = self.proposal(ballot, slot).cloned()
        {
            insert(&mut self.chosen, (slot, entry));
        }
    }

    pub(super) fn has_voted(&self, node: NodeId, ballot: Ballot, slot: Slot) -> bool {
        self.voted.binary_search(&(slot, ballot, node)).is_ok()
    }

    /// The first proposal of a ballot for a slot.
    pub(super) fn proposal(&self, ballot: Ballot, slot: Slot) -> Option<&Entry<C>> {
        self.proposed.iter().find(|it| it.slot == slot && it.ballot == ballot).map(|it| &it.entry)
    }

    /// The `chosen_end` in the Prepare of a ballot.
    pub(super) fn asked_from(&self, ballot: Ballot) -> Option<Slot> {
        self.prepares.iter().find(|(other, _)| *other == ballot).map(|(_, end)| *end)
    }

    pub(super) fn is_decided(&self, slot: Slot) -> bool {
        self.chosen.iter().any(|(other, _)| *other == slot)
    }

    pub(super) fn is_chosen(&self, slot: Slot, entry: &Entry<C>) -> bool {
        self.chosen.iter().any(|(other, chosen)| *other == slot && chosen == entry)
    }
}

fn insert<T: PartialEq>(set: &mut Vec<T>, item: T) {
    if !set.contains(&item) {
        set.push(item);
    }
}
