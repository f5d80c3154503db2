//! The replica under test, and short forms of the messages that it receives.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::durable::Durable;
use paxos::ids::{Ballot, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, Output, Timer, TimerUpdate};
use paxos::limits::Limits;
use paxos::message::{CaughtUpEntry, Entry, Envelope, Known, Message};
use paxos::quorum::{Members, MembershipChange, Voters};
use paxos::replica::{Config, Recovered, Replica};
use paxos::trace;

/// The first ballot of the replica.
pub(crate) const OWN: Ballot = ballot(1, 1);
/// A higher ballot, of n2.
pub(crate) const THEIRS: Ballot = ballot(5, 2);
/// An entry of one byte.
pub(crate) const X: Entry<u8> = Entry::Batch(7);

/// The replica of n1, in a group with n2 and n3. Its own votes count only when a test delivers them.
pub(crate) struct Probe {
    pub(crate) replica: Replica<u8>,
    /// The output of the last step.
    pub(crate) out: Output<u8>,
    pub(crate) timers: BTreeMap<Timer, Delay>,
}

impl Probe {
    pub(crate) fn new() -> Probe {
        Probe::with(Limits::default())
    }

    pub(crate) fn with(limits: Limits) -> Probe {
        Probe::start(limits, empty_disk())
    }

    /// A replica that has lost its checkpoint of the slots below 3.
    pub(crate) fn without_state(limits: Limits) -> Probe {
        Probe::start(limits, Recovered { trimmed_end: Slot(3), ..empty_disk() })
    }

    pub(crate) fn start(limits: Limits, recovered: Recovered<u8>) -> Probe {
        let config = Arc::new(Config { me: NodeId(1), voters: Voters::new([1, 2, 3].map(NodeId)), limits });
        let replica = Replica::recover(config, recovered);
        let mut probe = Probe { replica, out: Output::default(), timers: BTreeMap::new() };
        probe.step(Input::Start);
        probe
    }

    /// Makes the replica a candidate that has its own promise.
    pub(crate) fn candidate(mut self) -> Probe {
        let ballot = self.ask_for_pre_votes();
        self.receive(2, pre_vote_granted(ballot, 1));
        let own = self.out.after_sync.pop().expect("its own promise");
        self.step(Input::Receive(own));
        self
    }

    pub(crate) fn leader(self) -> Probe {
        self.elected(1, &[])
    }

    /// Makes the replica the leader, with this promise of n2.
    pub(crate) fn elected(self, chosen_end: u64, entries: &[Entry<u8>]) -> Probe {
        let mut probe = self.candidate();
        probe.receive(2, promise(probe.replica.promised(), chosen_end, entries));
        assert!(probe.replica.leading().is_some());
        probe
    }

    /// A leader whose quorum needs two other nodes. Slot 1 has added n4.
    pub(crate) fn leader_of_four() -> Probe {
        let mut probe = Probe::new();
        probe.receive(2, caught_up(1, &[change(0, &[1, 2, 3, 4])], 2));
        probe.ask_for_pre_votes();
        for node in [2, 3] {
            probe.receive(node, pre_vote_granted(OWN, 1));
        }
        for node in [1, 2, 3] {
            probe.receive(node, promise(OWN, 2, &[]));
        }
        probe
    }

    pub(crate) fn ask_for_pre_votes(&mut self) -> Ballot {
        self.step(Input::Expired(Timer::LeaderSilent));
        self.expire(Timer::Election);
        let Message::PreVote { ballot, .. } = self.out.sends[0].message else { panic!("{:?}", self.out) };
        ballot
    }

    pub(crate) fn step(&mut self, input: Input<u8>) -> &Probe {
        self.out = self.replica.step(MonotonicTime(0), input);
        for update in &self.out.timers {
            match *update {
                TimerUpdate::Set(timer, delay) => self.timers.insert(timer, delay),
                TimerUpdate::Cancel(timer) => self.timers.remove(&timer),
            };
        }
        self
    }

    pub(crate) fn receive(&mut self, from: u32, message: Message<u8>) -> &Probe {
        self.step(Input::Receive(Envelope { from: NodeId(from), to: NodeId(1), message }))
    }

    /// Proposes [`X`].
    pub(crate) fn propose(&mut self) -> &Probe {
        self.step(Input::Propose(7))
    }

    /// Delivers the votes of these nodes at the present ballot.
    pub(crate) fn votes(&mut self, slot: u64, nodes: &[u32]) -> &Probe {
        for node in nodes {
            self.receive(*node, Message::Accepted { ballot: self.replica.promised(), slot: Slot(slot) });
        }
        self
    }

    pub(crate) fn expire(&mut self, timer: Timer) -> &Probe {
        assert!(self.timers.remove(&timer).is_some(), "{timer:?} isn't set");
        self.step(Input::Expired(timer))
    }

    /// The receivers of the last step's messages of this kind.
    pub(crate) fn receivers(&self, kind: &str) -> Vec<u32> {
        let all = self.out.sends.iter().chain(&self.out.after_sync);
        all.filter(|sent| trace::kind(&sent.message) == kind).map(|sent| sent.to.0).collect()
    }

    pub(crate) fn sends(&self, kind: &str) -> bool {
        !self.receivers(kind).is_empty()
    }

    /// Whether the last step has set or restarted a timer.
    pub(crate) fn sets(&self, timer: Timer) -> bool {
        self.out.timers.iter().any(|update| matches!(update, TimerUpdate::Set(set, _) if *set == timer))
    }

    pub(crate) fn running_timers(&self) -> Vec<Timer> {
        self.timers.keys().copied().collect()
    }
}

pub(crate) fn empty_disk() -> Recovered<u8> {
    Recovered {
        durable: Durable::default(),
        state_end: Slot(1),
        trimmed_end: Slot(1),
        restarted: false,
        membership: None,
    }
}

/// Limits under which one entry fills the log.
pub(crate) fn no_memory() -> Limits {
    Limits { keep_bytes_min: 0, keep_bytes_max: 0, ..Limits::default() }
}

/// Limits that allow two open slots.
pub(crate) fn two_slots() -> Limits {
    Limits { window_slots: 2, accept_ahead_slots: 2, ..Limits::default() }
}

pub(crate) const fn ballot(round: u64, node: u32) -> Ballot {
    Ballot { round, node: NodeId(node) }
}

pub(crate) fn change(after: u64, voters: &[u32]) -> Entry<u8> {
    let members =
        Members { voters: Voters::new(voters.iter().copied().map(NodeId)), desired: 1, ..Members::default() };
    Entry::Membership(Arc::new(MembershipChange { after: Slot(after), members }))
}

pub(crate) fn pre_vote_granted(ballot: Ballot, compacted_end: u64) -> Message<u8> {
    let end = Slot(compacted_end);
    Message::PreVoteResponse {
        ballot,
        granted: true,
        promised: Ballot::ZERO,
        leader: None,
        chosen_end: end,
        compacted_end: end,
    }
}

pub(crate) fn prepare(ballot: Ballot, chosen_end: u64) -> Message<u8> {
    Message::Prepare { ballot, chosen_end: Slot(chosen_end), released: None }
}

/// A promise with votes at a low ballot, from `chosen_end` on.
pub(crate) fn promise(promised: Ballot, chosen_end: u64, entries: &[Entry<u8>]) -> Message<u8> {
    let votes = entries.iter().map(|entry| Known::Accepted(ballot(0, 3), entry.clone()));
    let known = (chosen_end..).map(Slot).zip(votes).collect();
    Message::Promise {
        ballot: promised,
        chosen_end: Slot(chosen_end),
        compacted_end: Slot(1),
        known,
        chunk: 0,
        chunks: 1,
    }
}

pub(crate) fn accept(ballot: Ballot, slot: u64, chosen_end: u64) -> Message<u8> {
    Message::Accept { ballot, slot: Slot(slot), entry: X, chosen_end: Slot(chosen_end) }
}

/// A rejection of [`OWN`].
pub(crate) fn preempted(promised: Ballot) -> Message<u8> {
    Message::Preempted { ballot: OWN, promised, leader: None }
}

pub(crate) fn heartbeat(ballot: Ballot, chosen_end: u64) -> Message<u8> {
    Message::Heartbeat { ballot, chosen_end: Slot(chosen_end), keep_end: Slot(0), round: 0, sent_at: None }
}

pub(crate) fn ack(ballot: Ballot, round: u64, chosen_end: u64) -> Message<u8> {
    Message::HeartbeatAck { ballot, round, sent_at: Some(MonotonicTime(round)), chosen_end: Slot(chosen_end) }
}

pub(crate) fn caught_up(from: u64, entries: &[Entry<u8>], chosen_end: u64) -> Message<u8> {
    let entries = entries.iter().cloned().map(CaughtUpEntry::Entry).collect();
    Message::CatchUpResponse {
        from: Slot(from),
        entries,
        chosen_end: Slot(chosen_end),
        compacted_end: Slot(1),
    }
}
