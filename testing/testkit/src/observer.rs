//! Observes the nodes of a run. It passes all events to the checkers, counts and hashes them, and writes the
//! trace.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use paxos::ids::{Ballot, MonotonicTime, NodeId, Slot};
use paxos::invariants::Violation;
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::quorum::Membership;
use paxos::replica::Replica;
use paxos::trace;
use runtime::observe::{GroupInstance, Observer};
use shardmaster::ids::GroupRef;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use crate::checkers::Checkers;
use crate::figures::Figures;
use crate::layout::Layout;
use crate::observation::{At, Observation};

/// The destination of the trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    /// Don't write a trace.
    Off,
    /// Keep this number of lines, the newest ones.
    Keep(usize),
    /// Print each line.
    Print,
}

/// The observer of all nodes of a run.
pub struct RunObserver {
    state: Mutex<State>,
}

struct State {
    began: Instant,
    checkers: Checkers,
    violation: Option<Violation>,
    violated_at: Option<Instant>,
    figures: Figures,
    leading: BTreeMap<At, Ballot>,
    /// The replicas that run and have a state, each with the newest membership that it knows.
    with_state: BTreeMap<At, Arc<Membership>>,
    /// For each message, the number of times it was sent minus the number of times it arrived.
    under_way: BTreeMap<u64, i64>,
    /// Hash of all events, in order.
    hash: Xxh3,
    trace: Trace,
    /// The beginning of each line.
    name: &'static str,
    /// Number of clients so far.
    clients: u64,
    lines: VecDeque<String>,
}

impl RunObserver {
    /// Creates an observer. The times in the trace are relative to this call.
    pub fn new(checkers: Checkers, trace: Trace) -> RunObserver {
        let state = State {
            began: Instant::now(),
            checkers,
            violation: None,
            violated_at: None,
            figures: Figures::default(),
            leading: BTreeMap::new(),
            with_state: BTreeMap::new(),
            under_way: BTreeMap::new(),
            hash: Xxh3::new(),
            trace,
            name: "",
            clients: 0,
            lines: VecDeque::new(),
        };
        RunObserver { state: Mutex::new(state) }
    }

    /// Begins each line of the trace with this text.
    #[must_use]
    pub fn named(self, name: &'static str) -> RunObserver {
        self.state.lock().name = name;
        self
    }

    /// Handles an event that isn't reported by a node.
    pub fn observe(&self, seen: &Observation<'_>) {
        self.state.lock().observe(seen);
    }

    /// Adds a line to the trace.
    pub fn trace_line(&self, line: impl FnOnce() -> String) {
        self.state.lock().trace_line(line);
    }

    /// The first violation, if there is one.
    pub fn violation(&self) -> Option<Violation> {
        self.state.lock().violation.clone()
    }

    /// Records a violation that was found elsewhere.
    pub fn violated(&self, violation: Violation) {
        self.state.lock().violated(violation);
    }

    /// Takes the violation of the target of a mirror, unless this cluster had an earlier one.
    pub fn adopt_violation(&self, target: &RunObserver) {
        let mut own = self.state.lock();
        let target = target.state.lock();
        if let Some(Violation { property, detail }) = &target.violation
            && own.violated_at.is_none_or(|own| Some(own) > target.violated_at)
        {
            own.violation = Some(Violation { property, detail: format!("in the target: {detail}") });
        }
    }

    /// Returns the number of a new client. It decides the client's session.
    pub fn next_client(&self) -> u64 {
        let mut state = self.state.lock();
        state.clients += 1;
        state.clients
    }

    /// Updates the figures.
    pub fn count(&self, count: impl FnOnce(&mut Figures)) {
        count(&mut self.state.lock().figures);
    }

    /// The leader of a group. If there are several, the one with the highest ballot.
    pub fn leader(&self, group: u32) -> Option<NodeId> {
        let state = self.state.lock();
        let leading = state.leading.iter().filter(|(at, _)| at.group.group.0 == group);
        leading.max_by_key(|(at, ballot)| (at.group, **ballot)).map(|(at, _)| at.node)
    }

    /// The true layout of the cluster.
    pub fn layout(&self) -> Layout {
        let state = self.state.lock();
        let mut layout = state.checkers.layout();
        for (group, of_group) in &mut layout.groups {
            let replicas = || state.with_state.iter().filter(|(at, _)| at.group == *group);
            of_group.with_state = replicas().map(|(at, _)| at.node.0).collect();
            let known =
                |members: &Membership| (members.since, members.voters().iter().map(|node| node.0).collect());
            of_group.known = replicas().map(|(at, members)| (at.node.0, known(members))).collect();
            let leading = state.leading.iter().filter(|(at, _)| at.group == *group);
            of_group.leader = leading.max_by_key(|(_, ballot)| **ballot).map(|(at, _)| at.node.0);
        }
        layout
    }

    /// Describes something that is still in progress according to the logs.
    pub fn pending_work(&self) -> Option<String> {
        self.state.lock().checkers.pending_work()
    }

    /// Describes state of a group that isn't data.
    pub fn leftovers(&self) -> Option<String> {
        self.state.lock().checkers.leftovers()
    }

    /// Whether the watch of a client hasn't reported all changes yet.
    pub fn watchers_lag(&self) -> bool {
        self.state.lock().checkers.watchers_lag()
    }

    /// Stops the checkers that a failover would trip.
    pub fn begin_failover(&self) {
        self.state.lock().checkers.begin_failover();
    }

    /// The current groups.
    pub fn groups(&self) -> BTreeSet<GroupRef> {
        self.state.lock().checkers.groups()
    }

    /// Number of slots chosen so far, in all groups. Empty batches don't count: they go on for a minute if a snapshot
    /// couldn't be released.
    pub fn chosen(&self) -> u64 {
        let checkers = &self.state.lock().checkers;
        checkers.chosen - checkers.ticks
    }

    /// Returns the figures, the hash of all events, and the kept lines of the trace.
    pub fn finish(&self) -> (Figures, u64, Vec<String>) {
        let mut state = self.state.lock();
        let sum =
            |counts: &mut dyn Iterator<Item = i64>| counts.filter(|n| *n > 0).sum::<i64>().unsigned_abs();
        state.figures.lost += sum(&mut state.under_way.values().copied());
        state.figures.doubled += sum(&mut state.under_way.values().map(|n| -n));
        let State { checkers, figures, .. } = &mut *state;
        checkers.count(figures);
        (state.figures, state.hash.finish(), std::mem::take(&mut state.lines).into())
    }
}

impl State {
    fn violated(&mut self, violation: Violation) {
        if self.violation.is_none() {
            self.trace_line(|| format!("---- {violation}"));
            self.violation = Some(violation);
            self.violated_at = Some(Instant::now());
        }
    }

    /// After the first violation the checkers get no more events, because later violations are only
    /// consequences.
    fn observe(&mut self, seen: &Observation<'_>) {
        if let Observation::Crashed { node } = seen {
            self.leading.retain(|at, _| at.node != *node);
            self.with_state.retain(|at, _| at.node != *node);
        }
        if self.violation.is_none()
            && let Err(violation) = self.checkers.observe(seen)
        {
            self.violated(violation);
        }
    }

    fn trace_line(&mut self, line: impl FnOnce() -> String) {
        let room = match self.trace {
            Trace::Off => return,
            Trace::Keep(lines) => Some(lines),
            Trace::Print => None,
        };
        let us = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let line = format!("{:>6}.{:03} {}{}", us / 1_000, us % 1_000, self.name, line());
        match room {
            None => println!("{line}"),
            Some(room) => {
                self.lines.push_back(line);
                if self.lines.len() > room {
                    self.lines.pop_front();
                }
            }
        }
    }

    fn left(&mut self, at: At, envelopes: &[Envelope<Payload>]) {
        for envelope in envelopes.iter().filter(|envelope| envelope.to != at.node) {
            *self.under_way.entry(name(at, envelope)).or_default() += 1;
        }
    }

    fn note_state(&mut self, at: At, replica: &Replica<Payload>) {
        if replica.state_lost() {
            self.with_state.remove(&at);
        } else {
            self.with_state.insert(at, replica.membership().clone());
        }
    }

    fn note_role(&mut self, at: At, replica: &Replica<Payload>) {
        match replica.leading() {
            Some(ballot) => {
                if self.leading.insert(at, ballot) != Some(ballot) {
                    self.figures.elections += 1;
                    self.trace_line(|| format!("{at} leads at {ballot}"));
                }
            }
            None => {
                self.leading.remove(&at);
            }
        }
    }
}

/// Identifies a message when it is sent and when it arrives.
fn name(at: At, envelope: &Envelope<Payload>) -> u64 {
    let mut hash = Xxh3::new();
    (at.group, envelope).hash(&mut hash);
    hash.finish()
}

fn at(node: NodeId, (group, generation): GroupInstance) -> At {
    At { node, group: GroupRef { group, generation } }
}

impl Observer for RunObserver {
    fn recovered(&self, node: NodeId, life: GroupInstance, replica: &Replica<Payload>, restarted: bool) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (0, at.node, replica).hash(&mut state.hash);
        state.leading.remove(&at);
        state.note_state(at, replica);
        state.trace_line(|| {
            let promised = replica.promised();
            let end = replica.applied_end();
            let word = if restarted { "comes back" } else { "begins" };
            format!("{at} {word}: promised={promised} applied_end={end}")
        });
        state.observe(&Observation::Recovered { at, replica });
    }

    fn left(&self, node: NodeId, life: GroupInstance, since: Slot) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (5, at.node).hash(&mut state.hash);
        state.leading.remove(&at);
        state.with_state.remove(&at);
        state.trace_line(|| format!("{at} has left the group"));
        state.observe(&Observation::Left { at, since });
    }

    fn checkpointed(&self, node: NodeId, life: GroupInstance, end: Slot) {
        let mut state = self.state.lock();
        let at = at(node, life);
        state.trace_line(|| format!("{at} checkpoint at {end}"));
        state.observe(&Observation::Checkpointed { at, end });
    }

    fn differed(&self, node: NodeId, life: GroupInstance, peer: NodeId, end: Slot) {
        self.state.lock().observe(&Observation::Differed { at: at(node, life), peer, end });
    }

    fn stopped_voting(&self, node: NodeId, reason: &str) {
        let mut state = self.state.lock();
        state.trace_line(|| format!("{node} stops voting: {reason}"));
        state.observe(&Observation::StoppedVoting { node, reason });
    }

    fn stepped(
        &self,
        node: NodeId,
        life: GroupInstance,
        now: MonotonicTime,
        input: &Input<Payload>,
        replica: &Replica<Payload>,
        out: &Output<Payload>,
    ) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (1, at.node, now, input, out).hash(&mut state.hash);
        state.figures.steps += 1;
        match input {
            Input::Receive(envelope) if envelope.from != node => {
                state.figures.delivered += 1;
                *state.under_way.entry(name(at, envelope)).or_default() -= 1;
            }
            Input::Installed(..) => state.figures.snapshots += 1,
            _ => {}
        }
        if state.trace != Trace::Off {
            state.trace_line(|| format!("{at} {}", trace::input(input)));
            for line in trace::output(out, false) {
                state.trace_line(|| format!("{at}   {line}"));
            }
        }
        state.left(at, &out.sends);
        state.note_role(at, replica);
        state.note_state(at, replica);
        state.observe(&Observation::Stepped { at, input, replica, out });
    }

    fn durable(&self, node: NodeId, life: GroupInstance, writes: &[Write<Payload>]) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (2, at.node, writes).hash(&mut state.hash);
        state.trace_line(|| format!("{at} {} writes durable", writes.len()));
        state.observe(&Observation::Durable { at, writes });
    }

    fn released(&self, node: NodeId, life: GroupInstance, envelopes: &[Envelope<Payload>]) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (3, at.node, envelopes).hash(&mut state.hash);
        state.left(at, envelopes);
        state.observe(&Observation::Released { at, envelopes });
    }

    fn applied(
        &self,
        node: NodeId,
        life: GroupInstance,
        _: Slot,
        entries: &[(Slot, Entry<Payload>)],
        hash: u128,
    ) {
        let mut state = self.state.lock();
        let at = at(node, life);
        (4, at.node, hash).hash(&mut state.hash);
        state.observe(&Observation::Applied { at, entries, hash });
    }
}
