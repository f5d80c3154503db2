//! Records the durable facts of one replica, and checks that each recovery finds them (P0, P1, P4, P6).
//!
//! A fact counts as durable once the log says so, the node has sent it to a peer, or a recovery has found it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::Replica;
use paxos::ids::{Ballot, Slot};
use paxos::io::Write;
use paxos::message::{Entry, Message, Payload};
use tokio::sync::oneshot;

use super::chosen::Chosen;
use crate::hosting::HostError;

type Answer = Result<(), HostError>;

#[derive(Default)]
pub(super) struct Ledger {
    promised: Ballot,
    /// The highest durable vote of each slot.
    votes: BTreeMap<Slot, Ballot>,
    /// All votes, durable or not.
    cast: BTreeMap<(Slot, Ballot), Entry<Payload>>,
    /// The slots that are durably known to be chosen.
    learnt: BTreeSet<Slot>,
    /// The highest durable `ChosenEnd`.
    confirmed_end: Slot,
    /// The highest end of any snapshot, checkpoint and state.
    snapshot_end: Slot,
    checkpoint_end: Slot,
    applied_end: Slot,
    /// A state up to here may be missing: its checkpoint was lost, or the node has left or joined the group.
    excused_end: Slot,
    /// The first slot of a replica that is about to join.
    joins_at: Option<Slot>,
    /// The result of the answered requests.
    presence: Presence,
    requests: VecDeque<(Presence, oneshot::Receiver<Answer>)>,
}

/// Whether the node has the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Presence {
    #[default]
    Absent,
    Hosted,
}

impl Ledger {
    pub(super) fn new(presence: Presence) -> Ledger {
        Ledger { presence, ..Ledger::default() }
    }

    pub(super) fn on_step(&mut self, replica: &Replica<Payload>, writes: &[Write<Payload>]) {
        self.applied_end = self.applied_end.max(replica.applied_end());
        for write in writes {
            match write {
                Write::Accepted { slot, ballot, entry } => {
                    self.cast.insert((*slot, *ballot), entry.clone());
                }
                Write::Installed(end) => self.snapshot_end = self.snapshot_end.max(*end),
                Write::Promised(_) | Write::Chosen { .. } | Write::ChosenEnd(_) => {}
            }
        }
    }

    pub(super) fn on_durable(&mut self, write: &Write<Payload>) {
        match write {
            Write::Promised(ballot) => self.promised = self.promised.max(*ballot),
            Write::Accepted { slot, ballot, .. } => self.record_vote(*slot, *ballot),
            Write::Chosen { slot, .. } => {
                self.learnt.insert(*slot);
            }
            Write::ChosenEnd(end) => self.confirmed_end = self.confirmed_end.max(*end),
            Write::Installed(_) => {}
        }
    }

    pub(super) fn on_sent(&mut self, message: &Message<Payload>) {
        if let Message::Accepted { slot, ballot } = message {
            self.record_vote(*slot, *ballot);
        } else if let Message::Prepare { ballot, .. } | Message::Promise { ballot, .. } = message {
            self.promised = self.promised.max(*ballot);
        }
    }

    fn record_vote(&mut self, slot: Slot, ballot: Ballot) {
        self.promised = self.promised.max(ballot);
        let highest = self.votes.entry(slot).or_default();
        *highest = ballot.max(*highest);
    }

    pub(super) fn on_checkpoint(&mut self, end: Slot) {
        self.checkpoint_end = self.checkpoint_end.max(end);
    }

    /// Allows recovery to miss any state that the replica has had so far.
    pub(super) fn excuse_state(&mut self) {
        self.excused_end = self.excused_end.max(self.applied_end);
    }

    pub(super) fn on_join(&mut self, since: Slot) {
        self.joins_at.get_or_insert(since.next());
        self.excused_end = self.excused_end.max(since.next());
    }

    /// Begins a request to create or drop the replica, unless it is needless.
    pub(super) fn begin_request(&mut self, wanted: Presence) -> Option<oneshot::Sender<Answer>> {
        self.take_answers();
        if self.requests.is_empty() && self.presence == wanted {
            return None;
        }
        if wanted == Presence::Absent {
            self.excuse_state();
        }
        let (answer, answered) = oneshot::channel();
        self.requests.push_back((wanted, answered));
        Some(answer)
    }

    fn take_answers(&mut self) {
        self.requests.retain_mut(|(wanted, answered)| {
            let answer = answered.try_recv();
            // `Dropped` answers a durable creation that a removal has overtaken. That removal may still be lost.
            if matches!(answer, Ok(Ok(()) | Err(HostError::Dropped { .. }))) {
                self.presence = *wanted;
            }
            answer.is_err()
        });
    }

    /// Checks that a restart has undone no answered request.
    pub(super) fn check_presence(&mut self, found: Presence) {
        self.take_answers();
        let was_requested = self.requests.drain(..).any(|(wanted, _)| wanted == found);
        check!(found == self.presence || was_requested, "P6: a restart makes a replica {found:?}");
        self.presence = found;
    }

    /// Checks a replica before its first step.
    pub(super) fn check_recovered(&mut self, replica: &Replica<Payload>, chosen: &Chosen) {
        if self.joins_at.take().is_some_and(|start| start <= replica.log().compacted_end()) {
            // Only the promise outlasts a departure.
            self.votes.clear();
            self.learnt.clear();
            self.confirmed_end = Slot::default();
        }
        self.check_nothing_lost(replica);
        self.promised = replica.promised();
        for (slot, held) in replica.log().from(Slot::default()) {
            if let Some((ballot, entry)) = &held.vote {
                check!(
                    self.cast.get(&(slot, *ballot)) == Some(entry),
                    "P0: recovery invents a vote in {slot}"
                );
                self.record_vote(slot, *ballot);
            }
            if let Some(entry) = &held.chosen {
                check!(
                    chosen.entry(slot) == Some(entry),
                    "P4: recovery takes a lost vote in {slot} for chosen"
                );
                self.learnt.insert(slot);
            }
        }
    }

    fn check_nothing_lost(&self, replica: &Replica<Payload>) {
        let log = replica.log();
        let start = log.compacted_end();
        let covered_end = replica.applied_end().max(self.excused_end);
        check!(replica.promised() >= self.promised, "P1: recovery loses the promise of {}", self.promised);
        check!(
            covered_end >= self.checkpoint_end,
            "P6: recovery loses the checkpoint at {}",
            self.checkpoint_end
        );
        check!(covered_end >= start, "P6: the log is trimmed up to {start} without a checkpoint");
        for (slot, ballot) in self.votes.range(start..) {
            let is_kept = log.vote(*slot).is_some_and(|(found, _)| found >= ballot);
            check!(is_kept, "P6: recovery loses the vote at {ballot} in {slot}");
        }
        // The log lacks the slots that a snapshot has skipped.
        let confirmed = (start.max(self.snapshot_end).0..self.confirmed_end.0).map(Slot);
        for slot in self.learnt.range(start..).copied().chain(confirmed) {
            check!(log.chosen(slot).is_some(), "P0: recovery forgets that {slot} is chosen");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use paxos::limits::Limits;
    use paxos::quorum::Voters;
    use paxos::replica::Config;

    use super::super::ME;
    use super::*;

    /// Checks a replica that has recovered nothing.
    fn lose(write: &Write<Payload>) {
        let mut ledger = Ledger::default();
        ledger.on_durable(write);
        let config = Config { me: ME, voters: Voters::new([ME]), limits: Limits::default() };
        ledger.check_nothing_lost(&Replica::new(Arc::new(config)));
    }

    #[test]
    #[should_panic(expected = "loses the promise")]
    fn a_lost_promise_is_noticed() {
        lose(&Write::Promised(Ballot::ZERO.next(ME)));
    }

    #[test]
    #[should_panic(expected = "loses the vote")]
    fn a_missing_vote_is_noticed() {
        lose(&Write::Accepted { slot: Slot(1), ballot: Ballot::ZERO, entry: Entry::Noop });
    }
}
