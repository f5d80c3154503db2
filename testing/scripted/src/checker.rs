//! Checks the whole history of a group, across crashes, restarts and lost disks.
//!
//! An entry is chosen as soon as a quorum's votes for it at one ballot are durable, even if no node knows
//! (P4, P6). After that, every vote at a higher ballot, every applied entry, every snapshot and every read
//! must be consistent with it.
//!
//! The voters of a ballot are the members at its beginning. The checker derives them from the chosen entries,
//! not from what the candidate takes for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::invariants;
use paxos::message::{Command, Entry, Envelope, Message};
use paxos::quorum::{Membership, MembershipChange, NodeSet, Voters};

use crate::command::{State, Text};
use crate::violation::{Statement, Step, Violation};

mod explain;

use explain::name;
pub(crate) use explain::wrong_members;

/// A node and the number of its current start.
pub type NodeLifetime = (NodeId, u64);

/// Identifies a chunk of a promise. A candidate combines chunks that differ only in their `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkId {
    voter: NodeId,
    ballot: Ballot,
    chosen_end: Slot,
    index: u32,
    count: u32,
}

/// The checker of a group. It keeps the whole history.
#[derive(Clone, Debug)]
pub struct GroupChecker<C = Text> {
    first: Membership,
    chosen: BTreeMap<Slot, Entry<C>>,
    /// The chosen changes of the members.
    changes: BTreeMap<Slot, Arc<MembershipChange>>,
    /// The voters of each ballot.
    voters: BTreeMap<Ballot, Voters>,
    proposed: BTreeMap<(Slot, Ballot), Entry<C>>,
    voted: BTreeMap<(Slot, Ballot), NodeSet>,
    prepared: BTreeMap<Ballot, (NodeLifetime, Step)>,
    /// The slots that each chunk of a promise reported when it was first sent.
    reported: BTreeMap<ChunkId, Vec<Slot>>,
    acknowledged_end: Slot,
    /// The running command of a script.
    pub(crate) step: Step,
    story: Story,
}

/// The steps in which events happened. Only scripts record them, for the evidence of a violation.
#[derive(Clone, Debug, Default)]
struct Story {
    /// The choice of each slot, with the nodes that made it.
    choices: BTreeMap<Slot, (usize, NodeSet)>,
    /// Each new end of the acknowledged slots.
    acknowledgements: BTreeMap<Slot, usize>,
    /// The slots whose clients got a reply.
    replies: BTreeSet<Slot>,
    /// The votes that were reported before they were durable.
    early_votes: BTreeMap<(Slot, NodeId), usize>,
}

impl<C: Command> GroupChecker<C> {
    /// Creates a checker with an empty history, for a group that begins with these voters.
    pub fn new(voters: Voters) -> GroupChecker<C> {
        GroupChecker::with_members(Membership::first(voters))
    }

    /// Like [`GroupChecker::new`], for a group that may also begin with standbys.
    pub fn with_members(first: Membership) -> GroupChecker<C> {
        GroupChecker {
            first,
            chosen: BTreeMap::new(),
            changes: BTreeMap::new(),
            voters: BTreeMap::new(),
            proposed: BTreeMap::new(),
            voted: BTreeMap::new(),
            prepared: BTreeMap::new(),
            reported: BTreeMap::new(),
            acknowledged_end: Slot::default(),
            step: None,
            story: Story::default(),
        }
    }

    /// Returns all chosen entries.
    pub fn chosen(&self) -> &BTreeMap<Slot, Entry<C>> {
        &self.chosen
    }

    /// Returns the end of the slots whose effects clients may have seen. A read that begins now must include
    /// them.
    pub fn acknowledged_end(&self) -> Slot {
        self.acknowledged_end
    }

    /// Returns the membership that the chosen entries below `end` have made. Applies the rules here, independently
    /// of the code under test.
    pub fn membership(&self, end: Slot) -> Membership {
        let mut present = self.first.clone();
        for (slot, change) in self.changes.range(..end) {
            let now = present.voters().nodes();
            let next = change.members.voters.nodes();
            let changed = now.without(next).len() + next.without(now).len();
            if change.after == present.since && changed <= 1 && !next.is_empty() {
                present = Membership { since: *slot, members: change.members.clone() };
            }
        }
        present
    }

    /// Checks the members that a node knows after it has applied everything below `end`.
    ///
    /// # Errors
    /// P4: the chosen entries make other members.
    pub fn members(&self, node: NodeId, end: Slot, known: &Membership) -> Result<(), Violation> {
        let made = self.membership(end);
        if made == *known {
            return Ok(());
        }
        Err(wrong_members(node, &known.members, &made.members).after(self.last_change(end)))
    }

    /// Returns the number of chosen changes of the members, including those without an effect.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    /// Handles a ballot that a candidate is about to use. It knows all slots below `chosen_end` to be chosen.
    pub fn prepares(&mut self, ballot: Ballot, chosen_end: Slot) {
        let voters = self.membership(chosen_end).members.voters;
        self.voters.insert(ballot, voters);
    }

    /// Handles a message that a node sends.
    ///
    /// # Errors
    /// P3: two entries at one ballot and slot, or a ballot that is used again after a restart.
    /// P4: a repeated promise has other chunks.
    pub fn sent(&mut self, life: NodeLifetime, envelope: &Envelope<C>) -> Result<(), Violation> {
        match &envelope.message {
            Message::Accept { ballot, slot, entry, .. } => {
                let first = self.proposed.entry((*slot, *ballot)).or_insert_with(|| entry.clone());
                if first != entry {
                    let first = name(first);
                    let entry = name(entry);
                    let detail = format!(
                        "{} proposes both {first} and {entry} for slot {} at ballot {ballot}",
                        life.0, slot.0
                    );
                    return Err(invariants::Violation { property: "P3", detail }.into());
                }
            }
            Message::Prepare { ballot, .. } => {
                let (first, step) = *self.prepared.entry(*ballot).or_insert((life, self.step));
                if first != life {
                    let text = format!("{} began an election with ballot {ballot}.", life.0);
                    let detail =
                        "After a restart, it has forgotten that, and uses the ballot again".to_string();
                    let violation = Violation::from(invariants::Violation { property: "P3", detail });
                    return Err(violation.after([Statement { text, step }]));
                }
            }
            Message::Promise { ballot, chosen_end, known, chunk, chunks, .. } => {
                let id = ChunkId {
                    voter: life.0,
                    ballot: *ballot,
                    chosen_end: *chosen_end,
                    index: *chunk,
                    count: *chunks,
                };
                self.promised(id, known.iter().map(|(slot, _)| *slot).collect())?;
            }
            Message::Accepted { ballot, slot, .. } => {
                if let Some(step) = self.step
                    && !self.voted.get(&(*slot, *ballot)).is_some_and(|votes| votes.contains(life.0))
                {
                    self.story.early_votes.insert((*slot, life.0), step);
                }
            }
            Message::PreVote { .. }
            | Message::PreVoteResponse { .. }
            | Message::Preempted { .. }
            | Message::AlreadyChosen { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatAck { .. }
            | Message::CatchUp { .. }
            | Message::CatchUpResponse { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexResponse { .. }
            | Message::Transfer { .. } => {}
        }
        Ok(())
    }

    /// Checks that a repeated chunk reports the same slots. Otherwise a vote could fall between two chunks.
    fn promised(&mut self, id: ChunkId, slots: Vec<Slot>) -> Result<(), Violation> {
        // A single chunk is complete by itself.
        if id.count == 1 {
            return Ok(());
        }
        let first = self.reported.entry(id).or_insert_with(|| slots.clone());
        // Votes at this ballot may change the chunks, but they show that the election is over.
        if *first == slots || self.proposed.keys().any(|(_, ballot)| *ballot == id.ballot) {
            return Ok(());
        }
        let detail = format!("{} repeats its promise for ballot {} with other chunks", id.voter, id.ballot);
        Err(invariants::Violation { property: "P4", detail }.into())
    }

    /// Handles a vote that became durable.
    ///
    /// # Errors
    /// P4: two different entries are chosen for the slot.
    pub fn voted(
        &mut self,
        node: NodeId,
        slot: Slot,
        ballot: Ballot,
        entry: &Entry<C>,
    ) -> Result<(), Violation> {
        let votes = self.voted.entry((slot, ballot)).or_default();
        votes.insert(node);
        // The votes are counted here, independently of the code under test.
        let voters = self.voters.get(&ballot).unwrap_or(self.first.voters());
        let members: NodeSet = votes.iter().filter(|node| voters.contains(*node)).collect();
        if 2 * members.len() > voters.len() {
            self.choose(members, slot, entry)?;
        }
        Ok(())
    }

    /// Handles an entry that is chosen according to a replica.
    ///
    /// # Errors
    /// P4: a different entry is chosen.
    pub fn learnt(&mut self, node: NodeId, slot: Slot, entry: &Entry<C>) -> Result<(), Violation> {
        self.choose([node].into_iter().collect(), slot, entry)
    }

    fn choose(&mut self, nodes: NodeSet, slot: Slot, entry: &Entry<C>) -> Result<(), Violation> {
        if let Entry::Membership(change) = entry {
            self.changes.entry(slot).or_insert_with(|| change.clone());
        }
        let first = self.chosen.entry(slot).or_insert_with(|| entry.clone());
        if first != entry {
            return Err(self.chosen_twice(&nodes, slot, entry));
        }
        if let Some(step) = self.step {
            self.story.choices.entry(slot).or_insert((step, nodes));
        }
        Ok(())
    }

    /// Handles an entry that a replica applies.
    ///
    /// # Errors
    /// P4: no quorum voted for it, or a different entry is chosen.
    pub fn applied(&mut self, node: NodeId, slot: Slot, entry: &Entry<C>) -> Result<(), Violation> {
        match self.chosen.get(&slot) {
            Some(_) => self.learnt(node, slot, entry),
            None => Err(self.never_chosen(node, slot, entry)),
        }
    }

    /// Records that clients may have seen all effects below `end`.
    pub fn acknowledge(&mut self, end: Slot) {
        if let Some(step) = self.step.filter(|_| end > self.acknowledged_end) {
            self.story.acknowledgements.insert(end, step);
        }
        self.acknowledged_end = self.acknowledged_end.max(end);
    }

    /// Checks a read. `floor` is the end of the acknowledged slots when the read began, `end` that of the
    /// state that it read.
    ///
    /// # Errors
    /// P7: the read misses a write that was acknowledged before it began.
    pub fn read(&mut self, node: NodeId, floor: Slot, end: Slot) -> Result<(), Violation> {
        if end < floor {
            return Err(self.stale_read(node, floor, end));
        }
        self.acknowledge(end);
        Ok(())
    }
}

impl GroupChecker {
    /// Returns the result of the chosen entries below `end`, up to the first hole.
    pub fn state_at(&self, end: Slot) -> State {
        let mut state = State::new(self.first.clone());
        for (slot, entry) in self.chosen.range(..end) {
            if *slot == state.end {
                state.apply(*slot, entry);
            }
        }
        state
    }

    /// Checks a recovered state, or one from a snapshot.
    ///
    /// # Errors
    /// P5: it differs from the result of the chosen entries.
    pub fn state(&self, node: NodeId, state: &State) -> Result<(), Violation> {
        let expected = self.state_at(state.end);
        if expected == *state {
            return Ok(());
        }
        if state.membership != expected.membership {
            return Err(wrong_members(node, &state.membership.members, &expected.membership.members));
        }
        let found = state.summary();
        let expected = expected.summary();
        let detail = format!("{node} has executed `{found}`, but the chosen entries are `{expected}`");
        Err(invariants::Violation { property: "P5", detail }.into())
    }
}

#[cfg(test)]
mod tests {
    use paxos::quorum::Members;

    use super::*;

    fn checker() -> GroupChecker {
        GroupChecker::new(Voters::new([1, 2, 3].map(NodeId)))
    }

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(1) }
    }

    fn entry(name: &str) -> Entry<Text> {
        Entry::Batch(Text::new(name, 1))
    }

    fn property(outcome: Result<(), Violation>) -> Option<&'static str> {
        outcome.err().map(|violation| violation.property)
    }

    #[test]
    fn one_ballot_proposes_one_entry_in_one_life() {
        let accept = |name| {
            let ballot = ballot(1);
            let slot = Slot(1);
            let message = Message::Accept { ballot, slot, entry: entry(name), chosen_end: Slot(1) };
            Envelope { from: NodeId(1), to: NodeId(2), message }
        };
        let mut checker = checker();
        let life = (NodeId(1), 1);
        assert_eq!(property(checker.sent(life, &accept("x"))), None);
        assert_eq!(property(checker.sent(life, &accept("y"))), Some("P3"));

        let message = Message::Prepare { ballot: ballot(2), chosen_end: Slot(1), released: None };
        let prepare = Envelope { from: NodeId(1), to: NodeId(2), message };
        assert_eq!(property(checker.sent(life, &prepare)), None);
        assert_eq!(property(checker.sent((NodeId(1), 2), &prepare)), Some("P3"));
    }

    #[test]
    fn a_quorum_of_votes_chooses_for_ever() {
        let mut checker = checker();
        assert_eq!(property(checker.voted(NodeId(1), Slot(1), ballot(1), &entry("x"))), None);
        assert_eq!(property(checker.voted(NodeId(1), Slot(1), ballot(1), &entry("x"))), None);
        assert_eq!(property(checker.applied(NodeId(1), Slot(1), &entry("x"))), Some("P4"));
        assert_eq!(property(checker.voted(NodeId(2), Slot(1), ballot(1), &entry("x"))), None);
        assert_eq!(property(checker.applied(NodeId(1), Slot(1), &entry("x"))), None);
        assert_eq!(property(checker.voted(NodeId(2), Slot(1), ballot(2), &entry("y"))), None);
        assert_eq!(property(checker.voted(NodeId(3), Slot(1), ballot(2), &entry("y"))), Some("P4"));
    }

    #[test]
    fn the_voters_of_a_ballot_are_the_members_at_its_beginning() {
        let mut checker = checker();
        let members = Members { voters: Voters::new([1, 2].map(NodeId)), ..Members::default() };
        let change = Entry::Membership(Arc::new(MembershipChange { after: Slot(0), members }));
        for node in [2, 3] {
            assert_eq!(property(checker.voted(NodeId(node), Slot(1), ballot(1), &change)), None);
        }
        checker.prepares(ballot(2), Slot(1));
        checker.prepares(ballot(3), Slot(2));
        for node in [1, 3] {
            assert_eq!(property(checker.voted(NodeId(node), Slot(2), ballot(3), &entry("x"))), None);
        }
        assert_eq!(checker.chosen().get(&Slot(2)), None, "node 3 has no vote any more");
        for node in [1, 3] {
            assert_eq!(property(checker.voted(NodeId(node), Slot(2), ballot(2), &entry("y"))), None);
        }
        assert_eq!(checker.chosen().get(&Slot(2)), Some(&entry("y")), "in the ballot before, it had one");
        assert_eq!(property(checker.voted(NodeId(2), Slot(2), ballot(3), &entry("x"))), Some("P4"));
    }

    #[test]
    fn a_state_must_match_the_chosen_entries() {
        let mut checker = checker();
        for node in [1, 2] {
            assert_eq!(property(checker.voted(NodeId(node), Slot(1), ballot(1), &entry("x"))), None);
        }
        let mut state = State::new(checker.first.clone());
        state.apply(Slot(1), &entry("x"));
        assert_eq!(property(checker.state(NodeId(3), &state)), None);
        state.apply(Slot(2), &entry("y"));
        assert_eq!(property(checker.state(NodeId(3), &state)), Some("P5"));
    }

    #[test]
    fn a_read_must_see_acknowledged_writes() {
        let mut checker = checker();
        checker.acknowledge(Slot(3));
        let floor = checker.acknowledged_end();
        assert_eq!(property(checker.read(NodeId(1), floor, Slot(5))), None);
        // Later reads must see at least what an earlier read saw.
        assert_eq!(property(checker.read(NodeId(2), checker.acknowledged_end(), Slot(4))), Some("P7"));
    }
}
