//! One node of the models of leases: the shipped replica, its disk, and its clock.
//!
//! A step is on disk at once, and the messages of a replica to itself arrive in the same event: a slow disk
//! has models of its own, and no lease depends on it. A pre-vote is always answered with yes. That is more
//! than what can happen, and safe: a pre-vote keeps others from being disturbed, and no property relies on
//! it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Ballot, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, Output, ReadId, Reply, Timer, TimerUpdate, Write};
use paxos::message::{Entry, Envelope, Message};
use paxos::replica::{FIRST_SLOT, Recovered};

use crate::bugs::Bug;
use crate::hashed::{Hashed, Shared};
use crate::lease::bounds::{Bounds, FREEZE};
use crate::replicas::node::{acknowledged, started, step, value};
use crate::steps::Checked;

/// The timers that a lease relies on: if they fire early, they break it.
const BY_THE_CLOCK: [Timer; 3] = [Timer::LeaderSilent, Timer::RestartWait, Timer::GrantWait];

/// An event at a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A message arrives.
    Deliver(Shared<Envelope<u8>>),
    /// A timer fires.
    Expired(Timer),
    /// A client wants a value chosen.
    Propose,
    /// A read arrives that is to be answered after a round.
    Read,
    /// A read arrives at a follower, which asks its leader.
    FollowerRead,
    /// The operator wants another leader.
    Transfer(NodeId),
    /// The leader is asked for other members. All of them have just answered it.
    Change,
    /// The process dies and restarts.
    Crash,
    /// The clock advances.
    Tick(u64),
}

/// The part of the bounds that a node has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Spent {
    campaigns: u8,
    proposals: u8,
    heartbeats: u8,
    reads: u8,
    /// Crashes.
    pub crashes: u8,
    transfers: u8,
    /// Requests for other members.
    pub changes: u8,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The replica in memory.
    pub replica: Replica<u8>,
    durable: Durable<u8>,
    /// The reading of its clock.
    pub clock: u64,
    /// When the timers that a lease relies on fire, by that clock.
    due: BTreeMap<Timer, u64>,
    /// End of the chosen slots when the read arrived: only with [`Bug::NoBarrier`].
    chosen_before: Slot,
    /// A read waits for its round.
    reads: bool,
    /// A read was answered after its round.
    pub answered: bool,
    /// The part of the bounds that it has used.
    pub spent: Spent,
}

/// The effects of an event outside the node.
#[derive(Debug, Default)]
pub struct Effects {
    /// The messages that the node sends.
    pub sent: Vec<Shared<Envelope<u8>>>,
    /// The waiting read is answered from any state that has applied everything below this slot.
    pub needs: Option<Slot>,
    /// The end of what was acknowledged in this step, and whether the Freeze was.
    pub acked: Option<(Slot, bool)>,
    /// The waiting read is gone, answered or not.
    pub read_over: bool,
}

impl Node {
    /// A node that starts for the first time.
    pub fn new(bounds: &Bounds, id: NodeId) -> Node {
        Node {
            replica: started(bounds.config(id), Arc::new(bounds.changes.first())),
            durable: Durable::default(),
            clock: 0,
            due: BTreeMap::new(),
            chosen_before: Slot::default(),
            reads: false,
            answered: false,
            spent: Spent::default(),
        }
    }

    /// The ballot whose lease the node holds: it would answer a read from its state, without asking anyone.
    pub fn lease(&self) -> Option<Ballot> {
        let until = self.replica.lease_until()?;
        self.replica.leading().filter(|_| MonotonicTime(self.clock) < until)
    }

    /// The events that can happen, besides messages and ticks.
    pub fn events(&self, bounds: &Bounds, events: &mut Vec<Event>) {
        let index = self.replica.node().0 as usize - 1;
        let leads = self.replica.leading().is_some();
        if !leads && self.spent.campaigns < bounds.campaigns[index] {
            events.push(Event::Expired(Timer::Election));
        }
        if leads && self.spent.heartbeats < bounds.heartbeats[index] {
            events.push(Event::Expired(Timer::Heartbeat));
        }
        let due = self.due.iter().filter(|(_, at)| **at <= self.clock).map(|(timer, _)| *timer);
        events.extend(due.chain(bounds.timers.iter().copied()).map(Event::Expired));
        if self.spent.proposals < bounds.proposals[index] && self.replica.can_propose() {
            events.push(Event::Propose);
        }
        // One waits at a time.
        if leads && self.spent.reads < bounds.reads[index] && !self.reads {
            events.push(Event::Read);
        }
        if self.replica.can_ask_leader() && self.spent.reads < bounds.follower_reads[index] && !self.reads {
            events.push(Event::FollowerRead);
        }
        if leads && index == 0 && self.spent.transfers < bounds.transfers {
            events.push(Event::Transfer(NodeId(2)));
        }
        if bounds.changes.request(index, self.spent.changes).is_some() && self.replica.can_propose() {
            events.push(Event::Change);
        }
        if self.spent.crashes < bounds.crashes[index] {
            events.push(Event::Crash);
        }
    }

    /// The node after an event, and what the event does elsewhere; `None` if the event changes nothing or
    /// leaves the bounds.
    ///
    /// # Errors
    /// A property that the node breaks by itself (P0 to P5).
    pub fn after(&self, bounds: &Bounds, event: &Event) -> Checked<Option<(Node, Effects)>> {
        let mut node = self.clone();
        let id = self.replica.node();
        let input = match event {
            Event::Tick(units) => {
                node.clock += units;
                return Ok(Some((node, Effects::default())));
            }
            Event::Crash => {
                node.crash(bounds);
                Input::Start
            }
            Event::Deliver(message) => Input::Receive(message.value.clone()),
            Event::Expired(timer) => {
                node.due.remove(timer);
                node.spent.heartbeats += u8::from(*timer == Timer::Heartbeat);
                Input::Expired(*timer)
            }
            Event::Propose => {
                node.spent.proposals += 1;
                Input::Propose(value(id, node.spent.proposals))
            }
            Event::Read => {
                node.spent.reads += 1;
                node.reads = true;
                if bounds.bug == Some(Bug::NoBarrier) {
                    node.chosen_before = node.replica.chosen_end();
                }
                Input::Read(ReadId(u64::from(node.spent.reads)))
            }
            Event::FollowerRead => {
                node.spent.reads += 1;
                node.reads = true;
                Input::FollowerRead(ReadId(u64::from(node.spent.reads)))
            }
            Event::Transfer(to) => {
                node.spent.transfers += 1;
                Input::Transfer(Some(*to))
            }
            Event::Change => {
                let desired = bounds.changes.request(id.0 as usize - 1, node.spent.changes);
                let Some(desired) = desired else { return Ok(None) };
                node.spent.changes += 1;
                for ack in acknowledged(&node.replica) {
                    node.step(bounds, ack)?;
                }
                Input::ChangeMembers(desired)
            }
        };
        let effects = node.step(bounds, input)?;
        let within = node.spent.campaigns <= bounds.campaigns[id.0 as usize - 1];
        let changes = node != *self || !effects.sent.is_empty();
        Ok((within && changes).then_some((node, effects)))
    }

    /// Loses its memory, and with it what it granted. The clock is the machine's and goes on.
    fn crash(&mut self, bounds: &Bounds) {
        let recovered = Recovered {
            durable: self.durable.clone(),
            state_end: FIRST_SLOT,
            trimmed_end: FIRST_SLOT,
            restarted: bounds.bug != Some(Bug::VotesAfterRestart),
            membership: Some(Arc::new(bounds.changes.first())),
        };
        self.replica = Replica::recover(bounds.config(self.replica.node()), recovered);
        self.due.clear();
        self.spent.crashes += 1;
        self.reads = false;
    }

    /// Steps on `first`, and on the resulting messages of the replica to itself.
    fn step(&mut self, bounds: &Bounds, first: Input<u8>) -> Checked<Effects> {
        let mut effects = Effects::default();
        let mut inputs = VecDeque::from([first]);
        while let Some(mut input) = inputs.pop_front() {
            let now = MonotonicTime(self.clock);
            let me = self.replica.node();
            if let (Some(Bug::CountsFromAck), Input::Receive(envelope)) = (bounds.bug, &mut input)
                && let Message::HeartbeatAck { sent_at, .. } = &mut envelope.message
            {
                *sent_at = Some(now);
            }
            let (mut out, checked) = step(&mut self.replica, self.durable.clone(), now, &input);
            checked?;
            for envelope in out.sends.iter_mut().chain(&mut out.after_sync) {
                inject_bugs(bounds.bug, &input, &mut envelope.message);
            }
            let own = |write: &Write<u8>| matches!(write, Write::Promised(ballot) if ballot.node == me);
            self.spent.campaigns += u8::from(out.writes.iter().any(own));
            for write in out.writes.drain(..) {
                self.durable.replay(write);
            }
            for timer in out.timers.drain(..) {
                self.set(bounds, timer);
            }
            self.take_replies(bounds, &out, &mut effects);
            for envelope in out.sends.into_iter().chain(out.after_sync) {
                match answered_here(&envelope) {
                    Some(answer) => inputs.push_back(Input::Receive(answer)),
                    None if matches!(envelope.message, Message::Preempted { .. }) => {}
                    None => effects.sent.push(Hashed::new(envelope)),
                }
            }
        }
        Ok(effects)
    }

    fn set(&mut self, bounds: &Bounds, timer: TimerUpdate) {
        match timer {
            TimerUpdate::Set(timer, Delay::Exactly(units)) if BY_THE_CLOCK.contains(&timer) => {
                let times_out_early =
                    bounds.bug == Some(Bug::ImpatientFollower) && timer == Timer::LeaderSilent;
                self.due.insert(timer, self.clock + if times_out_early { units / 2 } else { units });
            }
            TimerUpdate::Set(..) => {}
            TimerUpdate::Cancel(timer) => {
                self.due.remove(&timer);
            }
        }
    }

    fn take_replies(&mut self, bounds: &Bounds, out: &Output<u8>, effects: &mut Effects) {
        let is_awaited = |id: &ReadId| {
            self.reads
                && (id.0 == u64::from(self.spent.reads) || bounds.bug == Some(Bug::EarlierAnswerCounts))
        };
        let is_late = |reply: &&Reply<u8>| matches!(reply, Reply::ReadAt { id, .. } | Reply::ReadRefused { id, .. } if !is_awaited(id));
        for reply in Vec::from_iter(out.replies.iter().filter(|reply| !is_late(reply))) {
            match reply {
                Reply::ReadAt { needs, .. } => {
                    let unbarred = bounds.bug == Some(Bug::NoBarrier);
                    effects.needs = Some(if unbarred { self.chosen_before } else { *needs });
                    effects.read_over = true;
                    self.answered = true;
                }
                Reply::ReadRefused { .. } => effects.read_over = true,
                Reply::NotProposed { .. }
                | Reply::TransferRefused { .. }
                | Reply::FetchSnapshot { .. }
                | Reply::Members { .. } => {}
            }
        }
        if effects.read_over {
            self.reads = false;
            self.chosen_before = Slot::default();
        }
        if let Some((slot, _)) = out.chosen.last() {
            let freeze = out.chosen.iter().any(|(_, entry)| *entry == Entry::Batch(FREEZE));
            let before = effects.acked.is_some_and(|(_, frozen)| frozen);
            effects.acked = Some((slot.next(), freeze || before));
        }
    }
}

/// Applies the bugs in the messages of a replica.
fn inject_bugs(bug: Option<Bug>, input: &Input<u8>, message: &mut Message<u8>) {
    match (bug, &mut *message, input) {
        (Some(Bug::AlwaysReleased), Message::Prepare { released, .. }, _) => {
            *released = Some(Ballot { round: 1, node: NodeId(1) });
        }
        (
            Some(Bug::FollowerTrustsItself),
            Message::ReadIndexResponse { needs, .. },
            Input::Receive(received),
        ) => {
            if let Message::ReadIndex { chosen_end, .. } = received.message {
                *needs = Some(chosen_end);
            }
        }
        (Some(Bug::RefusalRenews), Message::Preempted { .. }, Input::Receive(received)) => {
            if let Message::Heartbeat { ballot, chosen_end, round, sent_at, .. } = received.message {
                *message = Message::HeartbeatAck { ballot, round, sent_at, chosen_end };
            }
        }
        _ => {}
    }
}

/// The messages that the sender receives at once: its own, and a yes to its pre-vote.
fn answered_here(envelope: &Envelope<u8>) -> Option<Envelope<u8>> {
    if envelope.to == envelope.from {
        return Some(envelope.clone());
    }
    let Message::PreVote { ballot, .. } = envelope.message else { return None };
    let message = Message::PreVoteResponse {
        ballot,
        granted: true,
        promised: Ballot::ZERO,
        leader: None,
        chosen_end: Slot::default(),
        compacted_end: Slot::default(),
    };
    Some(Envelope { from: envelope.to, to: envelope.from, message })
}
