//! The replicas of one group, each with its disk, clock and state machine, and a checker of all their
//! actions.
//!
//! This driver carries out every [`Output`] exactly as specified. The schedule comes from [`crate::net`] or
//! [`crate::random`], which decide when a message arrives, a timer fires, a disk syncs or a node crashes. P0
//! to P7 are checked after every step.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::Replica;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::invariants::Monitor;
use paxos::io::{Delay, Input, Output, ReadId, Reply, Timer, TimerUpdate, Write};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope};
use paxos::quorum::{Membership, Voters};
use paxos::replica::{Config, Recovered};
use paxos::trace;

use crate::checker::{self, GroupChecker};
use crate::command::{State, Text};
use crate::disk::Disk;
use crate::prng::Prng;
use crate::specification::History;
use crate::specification::members::Shadow;
use crate::violation::Violation;

mod checks;
mod members;
mod reads;
mod recovery;
mod refinement;
mod shadow;

pub use members::Dismissal;
use members::Left;
use reads::Reading;
use recovery::Learnt;

/// The source of random timer delays.
#[derive(Clone, Debug)]
pub enum Jitter {
    /// Nodes with lower numbers get shorter delays, so that scripts always have the same output.
    Staggered,
    /// Delays come from a seeded random number generator.
    Drawn(Prng),
}

/// A replica between a start and the next crash.
#[derive(Clone, Debug)]
pub struct ReplicaLifetime {
    /// The shipped core.
    pub replica: Replica<Text>,
    /// Its state machine.
    pub state: State,
    /// Size of the recovered log, in bytes. A disk may contain more than a replica keeps in memory.
    pub recovered_bytes: u64,
    monitor: Monitor<Text>,
    checked: Option<checks::CheckedLog>,
    timers: BTreeMap<Timer, u64>,
}

impl ReplicaLifetime {
    /// Returns the timers that are set, each with its true time.
    pub fn timers(&self) -> &BTreeMap<Timer, u64> {
        &self.timers
    }
}

/// A node. Its disk survives crashes.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its disk.
    pub disk: Disk,
    /// The running replica; `None` after a crash, and if the node isn't a member.
    pub life: Option<ReplicaLifetime>,
    /// Whether the node has a replica of the group, running or not.
    pub hosts: bool,
    left: Left,
    /// `None` unless the group is compared with the specifications.
    learnt: Option<Learnt>,
    /// Number of times that it has started a replica.
    pub(crate) lives: u64,
    /// Deviation of its clock from true time, in parts per million. Positive if the clock is too fast.
    drift_ppm: i64,
    /// Time by which its clock was advanced alone, in µs.
    ahead_us: u64,
    config: Arc<Config>,
}

/// A replica's request for a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The node that needs the snapshot.
    pub node: NodeId,
    /// The node that has it.
    pub from: NodeId,
    /// Minimum end of the snapshot.
    pub at_least: Slot,
}

/// A group of replicas.
#[derive(Clone, Debug)]
pub struct Group {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The checker of the whole history.
    pub checker: GroupChecker,
    /// True time in µs. Nodes can't see it.
    pub now: u64,
    /// Messages that were sent since the last collection.
    pub outbox: Vec<Envelope<Text>>,
    /// Pending requests for snapshots.
    pub fetches: Vec<Fetch>,
    /// Trace lines since the last collection; empty unless `tracing` is set.
    pub lines: Vec<String>,
    /// Whether a trace is written.
    pub tracing: bool,
    /// Whether the messages of a node to itself go into the outbox. Otherwise they arrive at once.
    pub loopback: bool,
    /// Number of answered reads.
    pub reads_answered: u64,
    /// Number of refused reads.
    pub reads_refused: u64,
    reads: BTreeMap<ReadId, Reading>,
    reads_begun: u64,
    jitter: Jitter,
    /// The history that the specification needs, while the group is compared with it.
    history: Option<History<Text>>,
    /// The state of the specifications of members and reads, if the group is compared with them.
    shadow: Option<Shadow<Text>>,
}

/// Initial reading of all clocks. It isn't 0, so that a lease calculated from time 0 would be noticed.
pub const CLOCK_START_US: u64 = 1_000_000_000;

impl Group {
    /// Creates a group of this number of new nodes, numbered from 1. The first `voters` are its first members.
    pub fn new(nodes: u32, voters: u32, limits: &Limits, jitter: Jitter) -> Group {
        Group::with_members(nodes, &Membership::first(Voters::new((1..=voters).map(NodeId))), limits, jitter)
    }

    /// Like [`Group::new`], for a group that may also begin with standbys.
    pub fn with_members(nodes: u32, first: &Membership, limits: &Limits, jitter: Jitter) -> Group {
        let state = State::new(first.clone());
        let node = |me: NodeId| {
            let config = Arc::new(Config { me, voters: first.voters().clone(), limits: limits.clone() });
            let disk = Disk::new(state.clone());
            let hosts = first.contains(me);
            (
                me,
                Node {
                    disk,
                    life: None,
                    hosts,
                    left: Left::default(),
                    learnt: None,
                    lives: 0,
                    drift_ppm: 0,
                    ahead_us: 0,
                    config,
                },
            )
        };
        Group {
            nodes: (1..=nodes).map(NodeId).map(node).collect(),
            checker: GroupChecker::with_members(first.clone()),
            now: 0,
            outbox: Vec::new(),
            fetches: Vec::new(),
            lines: Vec::new(),
            tracing: true,
            loopback: false,
            reads_answered: 0,
            reads_refused: 0,
            reads: BTreeMap::new(),
            reads_begun: 0,
            jitter,
            history: None,
            shadow: None,
        }
    }

    /// Sets a node's clock deviation, in parts per million.
    pub fn set_drift(&mut self, node: NodeId, ppm: i64) {
        self.node_mut(node).drift_ppm = ppm;
    }

    /// Advances the clock of one node. True time stands still, so no timer fires.
    pub fn advance_clock(&mut self, node: NodeId, micros: u64) {
        self.node_mut(node).ahead_us += micros;
    }

    /// Returns the reading of a node's clock.
    pub fn clock(&self, node: NodeId) -> MonotonicTime {
        let elapsed = i128::from(self.now) * i128::from(1_000_000 + self.node(node).drift_ppm) / 1_000_000;
        MonotonicTime(CLOCK_START_US + self.node(node).ahead_us + u64::try_from(elapsed).unwrap_or(0))
    }

    /// Returns a node of the group.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn node(&self, node: NodeId) -> &Node {
        self.nodes.get(&node).expect("a node of the group")
    }

    fn node_mut(&mut self, node: NodeId) -> &mut Node {
        self.nodes.get_mut(&node).expect("a node of the group")
    }

    /// Returns the replica of a node, if the node is running.
    pub fn replica(&self, node: NodeId) -> Option<&Replica<Text>> {
        Some(&self.nodes.get(&node)?.life.as_ref()?.replica)
    }

    /// Returns all running nodes.
    pub fn live(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, n)| n.life.is_some()).map(|(id, _)| *id).collect()
    }

    /// Returns the leader. If there are several, the one with the highest ballot.
    pub fn leader(&self) -> Option<NodeId> {
        let leading = |id: &NodeId| self.replica(*id).and_then(|r| Some((r.leading()?, *id)));
        self.nodes.keys().filter_map(leading).max().map(|(_, id)| id)
    }

    fn trace_line(&mut self, line: impl FnOnce() -> String) {
        if self.tracing {
            self.lines.push(line());
        }
    }

    /// Starts a node with the data on its disk. Does nothing if the node isn't a member.
    ///
    /// # Errors
    /// The first violated property.
    pub fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let node = self.node_mut(id);
        if !node.hosts {
            return Ok(());
        }
        // See `Recovered::state_end`.
        node.disk.trim();
        let recovered = node.disk.recovered(node.lives > 0);
        self.begin(id, recovered)
    }

    fn begin(&mut self, id: NodeId, recovered: Recovered<Text>) -> Result<(), Violation> {
        let node = self.node_mut(id);
        assert!(node.life.is_none(), "{id} is up");
        node.lives += 1;
        let durable = recovered.durable.clone();
        let state = node.disk.checkpoint().clone();
        let replica = Replica::recover(node.config.clone(), recovered);
        let monitor = Monitor::new(&replica, durable);
        self.compare_restart(&replica)?;
        self.compare_recovery(&replica)?;
        self.follow(|shadow| shadow.start(&replica))?;
        self.begin_segment(id);
        self.checker.state(id, &state)?;
        self.node_mut(id).life = Some(ReplicaLifetime {
            recovered_bytes: replica.log().bytes(),
            replica,
            state,
            monitor,
            checked: None,
            timers: BTreeMap::new(),
        });
        self.step(id, Input::Start)?;
        // Every node knows all others from its start, so this step isn't worth a line.
        let tracing = std::mem::take(&mut self.tracing);
        let stepped =
            self.step(id, Input::Peers(self.nodes.keys().copied().filter(|node| *node != id).collect()));
        self.tracing = tracing;
        stepped
    }

    /// Crashes a node. Only the first `survive` of its unsynced writes become durable.
    ///
    /// # Errors
    /// The first violated property.
    pub fn crash(&mut self, id: NodeId, survive: usize) -> Result<(), Violation> {
        let node = self.node_mut(id);
        node.life = None;
        let survivors = node.disk.crash(survive);
        self.reads.retain(|_, read| read.node != id);
        self.fetches.retain(|fetch| fetch.node != id);
        self.compare_sync(id, &survivors, &[])?;
        self.follow(|shadow| shadow.sync(id, &survivors, &[]))?;
        self.compare_log(id, &[])?;
        self.durable(id, &survivors)
    }

    /// Runs one step of a running node, and carries out its output.
    ///
    /// # Errors
    /// The first violated property.
    pub fn step(&mut self, id: NodeId, input: Input<Text>) -> Result<(), Violation> {
        let now = self.clock(id);
        self.trace_line(|| format!("{id} {}", trace::input(&input)));
        let before = self.replica(id).filter(|_| self.node(id).learnt.is_some()).cloned();
        let Some(life) = &mut self.node_mut(id).life else { return Ok(()) };
        let led = life.replica.leading().is_some();
        let out = life.replica.step(now, input.clone());
        let is_unchanged =
            out.writes.is_empty() && life.checked.as_ref().is_some_and(|log| log.matches(&life.replica));
        let broken = if is_unchanged {
            life.monitor.stepped(&input, &life.replica, &out)
        } else {
            life.monitor.violated(&input, &life.replica, &out)
        };
        let promised = life.replica.promised();
        let chosen_end = life.replica.chosen_end();
        if self.tracing {
            let lines = trace::output(&out, false);
            self.lines.extend(lines.into_iter().map(|line| format!("  {line}")));
        }
        if let Some(before) = before {
            self.compare_step(&before, &input, &out)?;
            self.compare_records(&before, &input, &out)?;
            self.follow_step(&before, &input, &out)?;
        }
        if let Some(violation) = broken {
            // The checker knows the history, so it explains wrong members better.
            if let Some(replica) = self.replica(id).filter(|_| violation.property == "P4") {
                self.checker.members(id, chosen_end, replica.membership())?;
            }
            let violation = Violation::from(violation);
            return Err(match violation.property {
                "P0" => violation.at(id, "forgets a vote"),
                "P10" => violation.at(id, "steps down"),
                _ => violation,
            });
        }
        if out.writes.iter().any(|write| matches!(write, Write::Promised(ballot) if ballot.node == id)) {
            self.checker.prepares(promised, chosen_end);
        }
        self.check_promise(id, &input, &out)?;
        self.carry_out(id, out, led)?;
        if !is_unchanged {
            self.check_logs(id)?;
        }
        self.compare_state()?;
        self.check_states()?;
        self.check_leases()
    }

    /// Carries out the output of a step. `led` says whether the replica led before it.
    fn carry_out(&mut self, id: NodeId, out: Output<Text>, led: bool) -> Result<(), Violation> {
        let life = (id, self.node(id).lives);
        self.send(life, out.sends)?;
        for arm in out.timers {
            self.arm(id, arm);
        }
        self.apply(id, &out.chosen, led)?;
        self.node_mut(id).disk.append(out.writes, out.after_sync);
        for reply in out.replies {
            self.answer(id, reply);
        }
        self.run_reads()
    }

    fn send(&mut self, life: checker::NodeLifetime, envelopes: Vec<Envelope<Text>>) -> Result<(), Violation> {
        for envelope in envelopes {
            self.checker.sent(life, &envelope)?;
            self.outbox.push(envelope);
        }
        Ok(())
    }

    fn arm(&mut self, id: NodeId, arm: TimerUpdate) {
        let (timer, local_us) = match arm {
            TimerUpdate::Cancel(timer) => {
                if let Some(life) = &mut self.node_mut(id).life {
                    life.timers.remove(&timer);
                }
                return;
            }
            TimerUpdate::Set(timer, Delay::Exactly(us)) => (timer, us),
            TimerUpdate::Set(timer, Delay::Between(min, max)) => (timer, self.draw(id, min, max)),
        };
        let rate = u128::try_from(1_000_000 + self.node(id).drift_ppm).unwrap_or(1_000_000);
        // Rounds up, because a timer must never fire early.
        let us = (u128::from(local_us) * 1_000_000).div_ceil(rate) + 1;
        let due = self.now + u64::try_from(us).unwrap_or(u64::MAX / 2);
        if let Some(life) = &mut self.node_mut(id).life {
            life.timers.insert(timer, due);
        }
    }

    fn draw(&mut self, id: NodeId, min: u64, max: u64) -> u64 {
        match &mut self.jitter {
            Jitter::Staggered => min + (max - min) * u64::from(id.0) / (self.nodes.len() as u64 + 1),
            Jitter::Drawn(prng) => prng.between(min, max),
        }
    }

    /// Returns the next timer to fire, with its time.
    pub fn next_timer(&self) -> Option<(u64, NodeId, Timer)> {
        let timers = |(id, node): (&NodeId, &Node)| {
            let life = node.life.as_ref()?;
            life.timers.iter().map(|(timer, due)| (*due, *id, *timer)).min()
        };
        self.nodes.iter().filter_map(timers).min()
    }

    /// Returns the true time at which a timer is due, if it is set.
    pub fn due(&self, id: NodeId, timer: Timer) -> Option<u64> {
        self.nodes.get(&id)?.life.as_ref()?.timers.get(&timer).copied()
    }

    /// Fires a timer, even if it isn't due yet, and removes it.
    ///
    /// # Errors
    /// The first violated property.
    pub fn expire(&mut self, id: NodeId, timer: Timer) -> Result<(), Violation> {
        if let Some(life) = &mut self.node_mut(id).life {
            life.timers.remove(&timer);
        }
        self.step(id, Input::Expired(timer))
    }

    /// Changes the due time of a timer.
    pub fn postpone(&mut self, id: NodeId, timer: Timer, due: u64) {
        if let Some(life) = &mut self.node_mut(id).life {
            life.timers.insert(timer, due);
        }
    }

    fn apply(&mut self, id: NodeId, chosen: &[(Slot, Entry<Text>)], led: bool) -> Result<(), Violation> {
        for (slot, entry) in chosen {
            self.checker.applied(id, *slot, entry)?;
            let Some(life) = &mut self.node_mut(id).life else { return Ok(()) };
            life.state.apply(*slot, entry);
            // The leader answers its clients, even if its ballot ends in this step.
            let answers = led || life.replica.leading().is_some();
            let known = life.state.membership.clone();
            let ballot = life.replica.promised();
            if matches!(entry, Entry::Membership(_)) {
                self.checker.members(id, slot.next(), &known)?;
            }
            if answers {
                self.checker.replies(ballot, *slot, entry);
                self.checker.acknowledge(slot.next());
            }
        }
        Ok(())
    }

    /// Syncs the oldest `steps` on a node's disk, and sends the messages that waited for them. The node
    /// receives messages to itself at once, unless [`Group::loopback`] is set.
    ///
    /// # Errors
    /// The first violated property.
    pub fn sync(&mut self, id: NodeId, steps: usize) -> Result<(), Violation> {
        let synced = self.node_mut(id).disk.sync(steps);
        self.compare_sync(id, &synced.writes, &synced.released)?;
        self.follow(|shadow| shadow.sync(id, &synced.writes, &synced.released))?;
        self.durable(id, &synced.writes)?;
        let life = (id, self.node(id).lives);
        for envelope in synced.released {
            if envelope.to == id && !self.loopback {
                self.step(id, Input::Receive(envelope))?;
            } else {
                self.send(life, vec![envelope])?;
            }
        }
        Ok(())
    }

    fn durable(&mut self, id: NodeId, writes: &[Write<Text>]) -> Result<(), Violation> {
        for write in writes {
            match write {
                Write::Accepted { slot, ballot, entry } => self.checker.voted(id, *slot, *ballot, entry)?,
                Write::Chosen { slot, entry } => self.checker.applied(id, *slot, entry)?,
                Write::Promised(_) | Write::ChosenEnd(_) | Write::Installed(_) => {}
            }
        }
        if writes.is_empty() { Ok(()) } else { self.check_disk(id) }
    }

    /// Writes a checkpoint of a node's state. With `trim`, also removes the part of the log that it covers.
    pub fn checkpoint(&mut self, id: NodeId, trim: bool) {
        let node = self.node_mut(id);
        let Some(life) = &node.life else { return };
        if life.state.end >= node.disk.checkpoint().end {
            node.disk.set_checkpoint(life.state.clone());
        }
        if trim {
            node.disk.trim();
        }
    }

    /// Appends copies of the votes and chosen entries above the checkpoint, as a node does to free an old segment.
    ///
    /// # Errors
    /// The first violated property.
    pub fn copy_log(&mut self, id: NodeId) -> Result<(), Violation> {
        self.begin_segment(id);
        let node = self.node(id);
        let Some(life) = &node.life else { return Ok(()) };
        let mut writes = Vec::new();
        for (slot, held) in life.replica.log().from(node.disk.checkpoint().end) {
            writes.extend(held.vote.clone().map(|(ballot, entry)| Write::Accepted { slot, ballot, entry }));
            writes.extend(held.chosen.clone().map(|entry| Write::Chosen { slot, entry }));
        }
        self.compare_log(id, &writes)?;
        self.node_mut(id).disk.append(writes, Vec::new());
        Ok(())
    }

    /// Fetches and installs the requested snapshot, if the other node can still provide it.
    ///
    /// # Errors
    /// The first violated property.
    pub fn fetch(&mut self, fetch: Fetch) -> Result<(), Violation> {
        match self.take_snapshot(fetch)? {
            Some(snapshot) => self.install(fetch, snapshot),
            None => Ok(()),
        }
    }

    /// Returns the requested snapshot as it is now, if the other node can still provide it.
    ///
    /// # Errors
    /// P5: the state isn't the result of the chosen entries.
    pub fn take_snapshot(&mut self, fetch: Fetch) -> Result<Option<State>, Violation> {
        self.fetches.retain(|other| *other != fetch);
        let snapshot = match &self.node(fetch.from).life {
            Some(life) if !life.replica.state_lost() => life.state.clone(),
            Some(_) | None => return Ok(None),
        };
        self.checker.state(fetch.from, &snapshot)?;
        Ok(Some(snapshot))
    }

    /// Installs a snapshot, unless it is too old.
    ///
    /// # Errors
    /// The first violated property.
    pub fn install(&mut self, fetch: Fetch, snapshot: State) -> Result<(), Violation> {
        let Some(life) = &mut self.node_mut(fetch.node).life else { return Ok(()) };
        let least = life.replica.applied_end().max(life.replica.log().compacted_end()).max(fetch.at_least);
        if snapshot.end < least || snapshot.end == life.state.end {
            return Ok(());
        }
        let end = snapshot.end;
        let membership = snapshot.stored_membership().cloned();
        life.state = snapshot;
        self.step(fetch.node, Input::Installed(end, membership))
    }

    fn answer(&mut self, id: NodeId, reply: Reply<Text>) {
        match reply {
            Reply::ReadAt { id: read, needs } => {
                if let Some(reading) = self.reads.get_mut(&read) {
                    reading.needs = Some(needs);
                }
            }
            Reply::ReadRefused { id: read, leader: _ } => {
                self.reads_refused += u64::from(self.reads.remove(&read).is_some());
            }
            Reply::FetchSnapshot { from, at_least } => {
                self.fetches.retain(|fetch| fetch.node != id || fetch.from != from);
                self.fetches.push(Fetch { node: id, from, at_least });
            }
            Reply::NotProposed { .. } | Reply::TransferRefused { .. } | Reply::Members { .. } => {}
        }
    }
}
