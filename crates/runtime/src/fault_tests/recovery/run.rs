//! Carries out the events of a history, and restarts the node after each crash.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use paxos::codec;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, LogTime, NodeId, Slot};
use paxos::io::{Input, Timer, Write};
use paxos::message::Payload;
use paxos::quorum::DesiredMembers;
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;

use super::chosen::HashChain;
use super::group::{Group, Groups, limits};
use super::history::{DiskFault, Event, History, Setup};
use super::ledger::Presence;
use super::machine::Machine;
use super::{ME, legacy};
use crate::fs::sim::Loss;
use crate::genesis::Genesis;
use crate::hosting::{Dismissal, HostSpec, JoinSpec};
use crate::log::{self, FrameNo};
use crate::node::StartError;
use crate::node::startup::manual::ManualNode;
use crate::options::{Bounds, NodeAddress, NodeOptions};
use crate::record::{GroupInstance, LogRecord};

const DIR: &str = "/data";

/// Something that a recovery has met. A test checks that the histories reach all of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    LostVote,
    CopiedVote,
    Snapshot,
    Joined,
    Left,
    Dropped,
    LostState,
    FailedStart,
}

struct Run {
    setup: Setup,
    machine: Machine,
    groups: Arc<Groups>,
    /// `None` only during a restart.
    node: Option<ManualNode<HashChain>>,
    incarnation: Incarnation,
    /// Number of proposals so far, which makes each one unique.
    proposals: u64,
    /// The frame in which each vote was first found.
    frames: BTreeMap<(GroupInstance, Slot, Ballot), FrameNo>,
    seen: BTreeSet<Situation>,
}

/// Returns the first violated property or failed assertion as the error.
pub(super) fn run(history: &History) -> Result<BTreeSet<Situation>, String> {
    // Downloads create timeouts. Nothing drives this runtime, so they never expire.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let _entered = runtime.enter();
    let mut run = Run::new(history.setup);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run.start(None);
        for event in &history.events {
            run.carry_out(event.clone());
        }
    }));
    run.crash(Loss::Nothing);
    outcome.map(|()| run.seen).map_err(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or("a panic").to_string(),
    })
}

impl Run {
    fn new(setup: Setup) -> Run {
        let groups = Arc::new(Groups::default());
        for group in setup.groups() {
            groups.0.lock().insert((group, Generation(1)), Group::new(setup, Presence::Hosted));
        }
        Run {
            setup,
            machine: Machine::new(setup.seed, groups.clone()),
            groups,
            node: None,
            incarnation: Incarnation::default(),
            proposals: 0,
            frames: BTreeMap::new(),
            seen: BTreeSet::new(),
        }
    }

    fn carry_out(&mut self, event: Event) {
        match event {
            Event::Turn => self.take_turn(),
            Event::Sync => {
                self.node().log_mut().mark();
            }
            Event::Work => {
                for work in self.machine.take_works() {
                    work();
                }
            }
            Event::Download => self.machine.poll_tasks(),
            Event::Wait => self.machine.advance_clock(1_000_000),
            Event::BeginCheckpoint => self.node().begin_checkpoint(),
            Event::Propose(group, bytes) => self.propose(self.newest(group), bytes),
            Event::Expire(group, timer) => self.step_all(self.newest(group), &Input::Expired(timer)),
            Event::Campaign(group, node) => {
                self.step(self.newest(group), node, Input::Expired(Timer::Election))
            }
            Event::Partition(group, side) => self.groups.get(self.newest(group)).side = side,
            Event::CutLeaders(group) => self.groups.get(self.newest(group)).cut_leaders(),
            Event::ToggleMember(group) => self.toggle_member(self.newest(group)),
            Event::Recreate(group) => {
                let next = Generation(self.newest(group).1.0 + 1);
                self.groups.0.lock().insert((group, next), Group::new(self.setup, Presence::Absent));
            }
            Event::Reconcile(group) => self.reconcile(self.newest(group)),
            Event::Arm(fault) => self.arm(fault),
            Event::Crash(loss, fault) => {
                self.crash(loss);
                self.start(fault);
            }
            Event::LoseCheckpoint => self.lose_checkpoint(),
        }
        if self.machine.fs.is_off() || self.node().log_mut().has_failed() {
            self.restart_after_fault();
        }
    }

    fn node(&mut self) -> &mut ManualNode<HashChain> {
        self.node.as_mut().expect("the node runs between events")
    }

    fn newest(&self, group: GroupId) -> GroupInstance {
        *self.groups.0.lock().keys().rfind(|instance| instance.0 == group).expect("groups are never removed")
    }

    fn take_turn(&mut self) {
        let mut messages = Vec::new();
        for (instance, group) in self.groups.0.lock().iter_mut() {
            messages.extend(group.arrivals.drain(..).map(|envelope| (*instance, envelope)));
        }
        self.node().run_turn(messages);
    }

    fn step(&mut self, instance: GroupInstance, node: NodeId, input: Input<Payload>) {
        if node == ME {
            self.node().step_replica(instance, input);
        } else {
            self.groups.get(instance).step(node, input);
        }
    }

    fn step_all(&mut self, instance: GroupInstance, input: &Input<Payload>) {
        for node in self.setup.nodes() {
            self.step(instance, node, input.clone());
        }
    }

    fn propose(&mut self, instance: GroupInstance, bytes: usize) {
        let request = vec![1; bytes];
        for node in self.setup.nodes() {
            if node == ME && !self.node().replica(instance).is_some_and(|(replica, _)| replica.can_propose())
            {
                continue;
            }
            self.proposals += 1;
            let mut batch = BatchBuilder::default();
            batch.push(&request);
            self.step(instance, node, Input::Propose(Payload(batch.finish(LogTime(self.proposals)).into())));
        }
    }

    fn toggle_member(&self, instance: GroupInstance) {
        let mut group = self.groups.get(instance);
        let number = group.desired.as_ref().map_or(0, DesiredMembers::number) + 1;
        let mut members = directories(self.setup, self.incarnation);
        members.retain(|(node, _)| *node != ME || number.is_multiple_of(2));
        group.desired = DesiredMembers::new(number, members);
    }

    /// Makes the requests with which a server follows the shardmaster.
    fn reconcile(&mut self, instance: GroupInstance) {
        let desired = self.groups.get(instance).desired.clone();
        if let Some(desired) = desired {
            self.step_all(instance, &Input::ChangeMembers(desired));
        }
        for generation in 1..instance.1.0 {
            let old = (instance.0, Generation(generation));
            let Some(answer) = self.groups.get(old).ledger.begin_request(Presence::Absent) else { continue };
            self.node().unhost(old, answer);
        }
        if self.groups.get(instance).chosen.membership().contains(ME) {
            self.add_replica(instance);
        } else {
            self.dismiss(instance);
        }
    }

    fn add_replica(&mut self, instance: GroupInstance) {
        let (group, generation) = instance;
        let Some(answer) = self.groups.get(instance).ledger.begin_request(Presence::Hosted) else { return };
        let membership = Arc::new(self.groups.get(instance).chosen.membership().clone());
        if membership.since == Slot::default() {
            let spec = HostSpec {
                group,
                generation,
                voters: self.setup.nodes().collect(),
                incarnation: self.incarnation,
            };
            self.node().host(spec, answer);
        } else {
            self.groups.get(instance).ledger.on_join(membership.since);
            self.node().join(JoinSpec { group, generation, membership }, answer);
        }
    }

    fn dismiss(&mut self, instance: GroupInstance) {
        let (group, generation) = instance;
        let dismissal = self.groups.get(instance).peers.values().find_map(|peer| {
            let ballot = peer.dismisses_at().filter(|_| !peer.membership().contains(ME))?;
            Some(Dismissal { group, generation, ballot, since: peer.membership().since })
        });
        let Some(dismissal) = dismissal else { return };
        let Some(answer) = self.groups.get(instance).ledger.begin_request(Presence::Absent) else { return };
        self.node().leave(dismissal, answer);
    }

    fn arm(&self, fault: DiskFault) {
        match fault {
            DiskFault::PowerOff(nth) => self.machine.fs.power_off_at(nth),
            DiskFault::FailedSync(nth) => self.machine.fs.fail_sync(nth),
        }
    }

    fn lose_checkpoint(&mut self) {
        self.crash(Loss::Random);
        self.machine.fs.put(&Path::new(DIR).join("CURRENT"), None);
        for group in self.groups.0.lock().values_mut() {
            group.ledger.excuse_state();
        }
        self.start(None);
    }

    /// A failed sync ends only the process, so the next one reads data that isn't durable.
    fn restart_after_fault(&mut self) {
        self.crash(if self.machine.fs.is_off() { Loss::Random } else { Loss::Nothing });
        self.start(None);
    }

    fn crash(&mut self, loss: Loss) {
        self.machine.fs = self.machine.fs.crash(loss);
        self.node = None;
        self.machine.drop_tasks();
        drop(self.machine.take_works());
    }

    fn start(&mut self, fault: Option<DiskFault>) {
        if let Some(fault) = fault {
            self.arm(fault);
        }
        match self.open() {
            Ok(node) if !self.machine.fs.is_off() => {
                self.check_replicas(&node);
                self.check_log();
                self.node = Some(node);
            }
            outcome => {
                check!(fault.is_some(), "P6: the node doesn't start: {:?}", outcome.err());
                self.seen.insert(Situation::FailedStart);
                self.restart_after_fault();
            }
        }
    }

    fn open(&mut self) -> Result<ManualNode<HashChain>, StartError> {
        let setup = self.setup;
        let starting = pin!(ManualNode::start(options(setup, &self.machine), |incarnation| {
            self.incarnation = incarnation;
            Genesis::new(directories(setup, incarnation), setup.groups().collect(), Vec::new())
        }));
        let Poll::Ready(outcome) = starting.poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("a start on a platform never waits")
        };
        self.machine.drop_tasks();
        outcome
    }

    fn check_replicas(&mut self, node: &ManualNode<HashChain>) {
        for (instance, group) in self.groups.0.lock().iter_mut() {
            let Some((replica, hash)) = node.replica(*instance) else {
                group.ledger.check_presence(Presence::Absent);
                continue;
            };
            group.ledger.check_presence(Presence::Hosted);
            group.check_state(replica.applied_end(), hash);
            self.seen.extend(replica.state_lost().then_some(Situation::LostState));
        }
    }

    fn check_log(&mut self) {
        let mut records = Vec::new();
        let read = log::read(
            &self.machine.fs,
            &Path::new(DIR).join("log"),
            self.incarnation.0,
            &mut |frame, record| {
                let decoded = codec::decode(record.bytes).expect("the node has read this record");
                records.push((frame, (record.group, record.generation), decoded));
            },
        );
        check!(read.is_ok(), "P6: a start leaves the log unreadable: {read:?}");
        legacy::check(&records, &self.groups);
        for (frame, instance, record) in records {
            self.note_situations(frame, instance, record);
        }
    }

    fn note_situations(&mut self, frame: FrameNo, instance: GroupInstance, record: LogRecord) {
        let situation = match record {
            LogRecord::Write(Write::Accepted { slot, ballot, entry }) => {
                let is_copy = *self.frames.entry((instance, slot, ballot)).or_insert(frame) != frame;
                self.seen.extend(is_copy.then_some(Situation::CopiedVote));
                let has_lost = self.groups.get(instance).chosen.entry(slot).is_some_and(|won| *won != entry);
                has_lost.then_some(Situation::LostVote)
            }
            LogRecord::Write(Write::Installed(_)) => Some(Situation::Snapshot),
            LogRecord::Joined(_) => Some(Situation::Joined),
            LogRecord::Left(_) => Some(Situation::Left),
            LogRecord::Dropped => Some(Situation::Dropped),
            LogRecord::Write(_)
            | LogRecord::State { .. }
            | LogRecord::Genesis(_)
            | LogRecord::Hosted { .. } => None,
        };
        self.seen.extend(situation);
    }
}

/// All nodes with their data directories. Those of the peers are 0.
fn directories(setup: Setup, own: Incarnation) -> Vec<(NodeId, Incarnation)> {
    setup.nodes().map(|node| (node, if node == ME { own } else { Incarnation(0) })).collect()
}

fn options(setup: Setup, machine: &Machine) -> NodeOptions {
    let Setup { segment_bytes, checkpoint_log_bytes, spool_bytes, .. } = setup;
    NodeOptions {
        node: ME,
        data_dir: DIR.into(),
        listen_peer: String::new(),
        nodes: setup.nodes().map(|id| NodeAddress { id, peer: id.0.to_string() }).collect(),
        founders: Vec::new(),
        groups: setup.groups().collect(),
        genesis: Vec::new(),
        genesis_check: None,
        limits: limits(setup.keep_bytes),
        bounds: Bounds { segment_bytes, checkpoint_log_bytes, spool_bytes, ..Bounds::default() },
        formats: Formats::NEWEST,
        previous_formats: Formats::PREVIOUS,
        holds_upgrade: false,
        env: machine.env(),
    }
}
