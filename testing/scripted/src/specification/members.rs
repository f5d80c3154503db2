//! Compares a group with the specifications in `model/proof/{members,learning,reads}` (P4, P7).
//!
//! A [`Shadow`] has the state of these specifications. It translates each step and each sync of a replica into actions,
//! checks their guards, and carries them out. So a run that it accepts is a run of the specifications.

mod actions;
mod clauses;
mod learning;
mod reads;
mod state;

use paxos::Replica;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Command, Entry, Envelope, Message};
use paxos::quorum::{Membership, NodeSet};

use super::Deviation;
pub use actions::ACTIONS;
pub use clauses::{IMPLIED_CLAUSES, clause_names};
pub use learning::LEARNING_ACTIONS;
use reads::Reads;
pub use reads::{IMPLIED_READ_CLAUSES, READ_ACTIONS, READ_CLAUSES};
use state::State;

/// The state of the specifications that corresponds to a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shadow<C> {
    state: State<C>,
    reads: Reads,
}

/// A step of a replica.
pub struct Step<'a, C: Command> {
    /// The replica before the step.
    pub before: &'a Replica<C>,
    /// The input.
    pub input: &'a Input<C>,
    /// The replica after the step.
    pub after: &'a Replica<C>,
    /// The output.
    pub out: &'a Output<C>,
}

/// The node that takes an action, and the name of this action.
#[derive(Clone, Copy)]
struct Guards(NodeId, &'static str);

impl Guards {
    fn require(self, holds: bool, guard: &'static str) -> Result<(), Deviation> {
        if holds { Ok(()) } else { Err(self.missing(guard)) }
    }

    fn missing(self, guard: &'static str) -> Deviation {
        Deviation::Action { node: self.0, name: self.1, guard }
    }
}

impl<C: Command> Shadow<C> {
    /// Creates the first state of a group with these members.
    pub fn new(first: Membership) -> Shadow<C> {
        Shadow { state: State::new(first), reads: Reads::default() }
    }

    /// Follows a step in the specifications of members and learning. Promises and votes happen in [`Shadow::sync`].
    ///
    /// # Errors
    /// The first guard or clause that is false.
    pub fn step(&mut self, step: &Step<C>) -> Result<(), Deviation> {
        let size = self.state.size();
        self.learn(step)?;
        // A replica with a state may campaign or promise at any time. So its members must always be right.
        let after = step.after;
        if !after.state_lost() {
            self.state.has_log(Guards(after.node(), "promise"), after.membership(), after.chosen_end())?;
        }
        check_reported_ends(step)?;
        self.check_promise(step)?;
        self.lead(step)?;
        learning::check_step(&self.state, step)?;
        // Other actions only make fewer entries choosable.
        if self.state.size() == size { Ok(()) } else { clauses::check(&self.state) }
    }

    /// Follows the same step in the specification of reads.
    ///
    /// # Errors
    /// The first guard or clause that is false.
    pub fn step_reads(&mut self, step: &Step<C>) -> Result<(), Deviation> {
        self.reads.step(&self.state, step)
    }

    /// Follows the writes of a node that have become durable, and the promises that waited for them.
    ///
    /// # Errors
    /// The first guard or clause that is false.
    pub fn sync(
        &mut self,
        node: NodeId,
        writes: &[Write<C>],
        released: &[Envelope<C>],
    ) -> Result<(), Deviation> {
        let mut events = Vec::new();
        for write in writes {
            match write {
                Write::Promised(ballot) => events.push((*ballot, Synced::Raise)),
                Write::Accepted { slot, ballot, entry } => events.push((*ballot, Synced::Vote(*slot, entry))),
                Write::Chosen { .. } | Write::ChosenEnd(_) | Write::Installed(_) => {}
            }
        }
        for envelope in released {
            if let Message::Promise { ballot, chosen_end, chunk: 0, .. } = envelope.message {
                events.push((ballot, Synced::Promise(chosen_end)));
            }
        }
        // The ballots of a node only grow, so this is the order of its steps.
        events.sort_by_key(|(ballot, _)| *ballot);
        for (ballot, event) in events {
            match event {
                Synced::Raise => self.state.raise_promise(node, ballot),
                Synced::Vote(slot, entry) => self.state.vote(node, ballot, slot, entry)?,
                Synced::Promise(end) => {
                    if ballot.node == node {
                        self.state.campaign(ballot, end)?;
                    }
                    self.state.answer_prepare(node, ballot, end)?;
                    clauses::check(&self.state)?;
                }
            }
        }
        Ok(())
    }

    /// Follows a node that drops its replica, because the leader of this ballot has dismissed it.
    ///
    /// # Errors
    /// The first guard that is false.
    pub fn leave(&mut self, node: NodeId, ballot: Ballot) -> Result<(), Deviation> {
        self.state.leave(node, ballot)
    }

    /// Follows a node that starts a replica. If it had left the group, it joins again.
    ///
    /// # Errors
    /// The first guard or clause that is false.
    pub fn start(&mut self, replica: &Replica<C>) -> Result<(), Deviation> {
        self.state.rejoin(replica)?;
        clauses::check(&self.state)
    }

    /// The actions `decide` and `pass_slot`.
    fn learn(&mut self, Step { before, input, after, out }: &Step<C>) -> Result<(), Deviation> {
        if let Input::Receive(Envelope { from, message: Message::Accepted { slot, .. }, .. }) = input
            && let Some((_, _, votes)) = before.open_proposals().find(|(open, _, _)| open == slot)
            && before.log().chosen(*slot).is_none()
            && (after.log().chosen(*slot).is_some() || after.chosen_end() > *slot)
        {
            self.state.decide(before.promised(), *slot, votes.iter().chain([*from]).collect())?;
        }
        while self.state.passed_end() < after.chosen_end() {
            let slot = self.state.passed_end();
            let applied = out.chosen.iter().find(|(other, _)| *other == slot).map(|(_, entry)| entry);
            self.state.pass_slot(after.node(), applied.or(after.log().chosen(slot)))?;
        }
        Ok(())
    }

    /// The guards of a promise that depend on the replica. They stay true until the sync.
    fn check_promise(&self, Step { before, input, out, .. }: &Step<C>) -> Result<(), Deviation> {
        let Input::Receive(Envelope { message: Message::Prepare { chosen_end, .. }, .. }) = input else {
            return Ok(());
        };
        if !out.after_sync.iter().any(|sent| matches!(sent.message, Message::Promise { .. })) {
            return Ok(());
        }
        if before.state_lost() {
            self.state.promise_without_state(before, *chosen_end)
        } else {
            self.state.promise(before, *chosen_end)
        }
    }

    /// The actions of a candidate or leader. A new leader fills the slots of all its adopted entries at once.
    fn lead(&mut self, step: &Step<C>) -> Result<(), Deviation> {
        let Step { before, input, after, out } = step;
        let ballot = after.promised();
        // A candidate's ballot exists only once it is durable.
        if after.leading().is_some() || (after.is_candidate() && self.state.ballots.contains_key(&ballot)) {
            self.state.catch_up(ballot, after.chosen_end())?;
        }
        let mut filled: Vec<(Ballot, Slot, &Entry<C>)> = Vec::new();
        for write in &out.writes {
            if let Write::Accepted { slot, ballot, entry } = write
                && ballot.node == after.node()
            {
                filled.push((*ballot, *slot, entry));
            }
        }
        if step.elects() {
            let collected = before.collected_promises().into_iter().flatten();
            let complete = collected.filter(|(_, promise)| promise.arrived.len() == promise.chunks as usize);
            let mut quorum: NodeSet = complete.map(|(node, _)| *node).collect();
            if let Input::Receive(envelope) = input {
                quorum.insert(envelope.from);
            }
            self.state.elect(ballot, quorum)?;
            filled.extend(after.adopted_entries().map(|(slot, entry)| (ballot, slot, entry)));
        }
        for (ballot, slot, entry) in filled {
            if self.state.proposed.get(&(slot, ballot)).is_none_or(|proposal| proposal.entry != *entry) {
                self.state.fill(ballot, slot, entry)?;
            }
        }
        Ok(())
    }
}

/// The guards read a replica's `chosen_end`, and the actions that of its message. So the message must not overstate it.
fn check_reported_ends<C: Command>(Step { after, out, .. }: &Step<C>) -> Result<(), Deviation> {
    for sent in out.sends.iter().chain(&out.after_sync) {
        let (action, end) = if let Message::Prepare { chosen_end, .. } = sent.message {
            ("campaign", chosen_end)
        } else if let Message::Promise { chosen_end, .. } = sent.message {
            ("promise", chosen_end)
        } else {
            continue;
        };
        Guards(after.node(), action).require(end <= after.chosen_end(), "its slots are chosen")?;
    }
    Ok(())
}

impl<C: Command> Step<'_, C> {
    /// Whether the replica has become the leader in this step.
    fn elects(&self) -> bool {
        self.after.leading().is_some() && self.after.leading() != self.before.leading()
    }
}

/// An action that happens at a sync.
enum Synced<'a, C> {
    Raise,
    Vote(Slot, &'a Entry<C>),
    /// A promise with this `chosen_end`.
    Promise(Slot),
}
