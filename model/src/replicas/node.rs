//! One node: the shipped replica, its disk, and the steps that wait for the disk.
//!
//! Keeps the driver's side of P0: messages in `after_sync` leave only when the writes of their step and of
//! all earlier steps are on disk. A crash loses what waits; the replica is then rebuilt by
//! `Replica::recover`.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Ballot, MonotonicTime, NodeId, Slot};
use paxos::invariants::Monitor;
use paxos::io::{Input, Output, Reply, Timer, Write};
use paxos::message::{Entry, Envelope, Message};
use paxos::quorum::Membership;
use paxos::replica::{Config, FIRST_SLOT, Recovered, RoleKind};
use scripted::specification::members::{Shadow, Step};
use scripted::specification::recovery::{self, NodeLog};
use scripted::specification::{self, Deviation, NodeState};

use crate::bugs::Bug;
use crate::hashed::{Hashed, Shared};
use crate::replicas::bounds::{Bounds, bound_of};
use crate::steps::{Checked, catch_panic};

/// An event at a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A message arrives.
    Deliver(Shared<Envelope<u8>>),
    /// A timer fires.
    Expired(Timer),
    /// A client wants a value chosen.
    Propose,
    /// The leader is asked to hand over to the most advanced voter. Only the wide models have this event.
    Transfer,
    /// The oldest step that waited for the disk is on it.
    Sync,
    /// The power fails and returns.
    Crash,
    /// A checkpoint of the present state is on disk.
    Checkpoint,
    /// The log on disk is trimmed to the checkpoint.
    Trim,
    /// A snapshot of another node arrives: everything that was applied there.
    Install(Arc<[Entry<u8>]>),
    /// The leader is asked for other members. All of them have just answered it.
    Change,
    /// The node learns that it isn't one of these members any more, and drops everything but its promise.
    Leave(Arc<Membership>),
    /// The node gets a replica, since the chosen membership names it.
    Join(Arc<Membership>),
}

/// A step that waits for the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiting {
    writes: Vec<Write<u8>>,
    after_sync: Vec<Envelope<u8>>,
}

impl Waiting {
    /// Whether nobody waits for it, so that it needs no sync of its own.
    fn is_lazy(&self) -> bool {
        self.after_sync.is_empty() && self.writes.iter().all(Write::is_lazy)
    }
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The replica in memory.
    pub replica: Replica<u8>,
    /// The state that survives a crash.
    pub durable: Durable<u8>,
    waiting: Vec<Waiting>,
    /// The state machine: every entry applied, from [`FIRST_SLOT`] on.
    pub applied: Vec<Entry<u8>>,
    /// The entries that the checkpoint holds.
    pub checkpoint: Vec<Entry<u8>>,
    /// The log on disk holds nothing below this slot.
    pub trimmed_end: Slot,
    /// Whether the node has left the group, and has no replica.
    pub away: bool,
    /// The node from which a snapshot is needed, and the end that it must reach.
    wants: Option<(NodeId, Slot)>,
    campaigns: u8,
    proposals: u8,
    checkpoints: u8,
    /// Number of changes of the members that it has proposed.
    pub changes: u8,
    /// Number of times that it has left or joined.
    pub moves: u8,
    /// The ballots at which this node could dismiss others, with its membership then. They may receive the
    /// dismissal at any later time. Empty unless nodes may leave.
    pub(super) dismissals: BTreeMap<Ballot, Arc<Membership>>,
    /// `None` except within [`Node::follow`].
    shadow: Option<Box<Shadow<u8>>>,
}

impl Node {
    /// A node that starts for the first time.
    pub fn new(bounds: &Bounds, id: NodeId) -> Node {
        Node {
            replica: started(bounds.config(id), Arc::new(bounds.changes.first())),
            durable: Durable::default(),
            waiting: Vec::new(),
            applied: Vec::new(),
            checkpoint: Vec::new(),
            trimmed_end: FIRST_SLOT,
            away: !bounds.changes.first().contains(id),
            wants: None,
            campaigns: 0,
            proposals: 0,
            checkpoints: 0,
            changes: 0,
            moves: 0,
            dismissals: BTreeMap::new(),
            shadow: None,
        }
    }

    /// The snapshots of another node that this one would install, whether they were taken now or earlier.
    pub fn snapshots<'a>(&'a self, of: &'a Node) -> impl Iterator<Item = &'a [Entry<u8>]> {
        let wanted = self.wants.filter(|(from, _)| *from == of.replica.node());
        let applied_end = self.replica.applied_end();
        let compacted_end = self.replica.log().compacted_end();
        let least = wanted.map(|(_, end)| end.max(applied_end).max(compacted_end));
        let all = (0..=of.applied.len()).map(|length| &of.applied[..length]);
        all.filter(move |applied| least.is_some_and(|least| end_of(applied) >= least))
    }

    /// The event at another node by which this one fetches what it lacks. `None` if it lacks nothing.
    pub fn fetch_from(&self, other: &Node) -> Option<Event> {
        (self.applied.len() < other.applied.len()).then(|| {
            let message = Message::CatchUp { from: self.replica.chosen_end(), held: Vec::new() };
            Event::Deliver(Hashed::new(Envelope {
                from: self.replica.node(),
                to: other.replica.node(),
                message,
            }))
        })
    }

    /// Number of steps that wait for a sync of their own.
    pub fn unsynced(&self) -> usize {
        self.waiting.iter().filter(|step| !step.is_lazy()).count()
    }

    /// The events that can happen, besides crashes, messages and snapshots.
    pub fn events(&self, bounds: &Bounds, events: &mut Vec<Event>) {
        if !self.waiting.is_empty() {
            events.push(Event::Sync);
        }
        if self.checkpoints < bounds.checkpoints && self.applied.len() > self.checkpoint.len() {
            events.push(Event::Checkpoint);
        }
        if self.trimmed_end < self.trims_to(bounds) {
            events.push(Event::Trim);
        }
        if !self.takes_inputs(bounds) {
            return;
        }
        if self.campaigns < bound_of(bounds.campaigns, self.index()) {
            events.push(Event::Expired(Timer::Election));
        }
        events.extend(bounds.timers.iter().copied().map(Event::Expired));
        if self.proposals < bound_of(bounds.proposals, self.index()) && self.replica.can_propose() {
            events.push(Event::Propose);
        }
        if bounds.changes.request(self.index(), self.changes).is_some() && self.replica.can_propose() {
            events.push(Event::Change);
        }
    }

    /// The events by which the node leaves or joins the group. It may learn of any membership that was ever
    /// chosen. It leaves only once a quorum of the others knows that membership.
    pub fn moves<'a, I: Iterator<Item = &'a Node>>(
        &self,
        bounds: &Bounds,
        nodes: impl Fn() -> I,
        events: &mut Vec<Event>,
    ) {
        if self.moves >= bounds.changes.moves {
            return;
        }
        let id = self.replica.node();
        if self.away {
            let known = nodes().filter(|node| !node.away).map(|node| node.replica.membership());
            let own = self.replica.membership().since;
            let later = known.filter(|membership| membership.contains(id) && membership.since > own);
            events.extend(later.cloned().map(Event::Join));
            return;
        }
        let is_settled = |membership: &Membership| {
            let knows = |node: &&Node| !node.away && node.replica.membership().since >= membership.since;
            membership.is_quorum(&nodes().filter(knows).map(|node| node.replica.node()).collect())
        };
        let dismissals = nodes().flat_map(|node| &node.dismissals);
        let may_leave = dismissals.filter(|(ballot, membership)| {
            !membership.contains(id) && self.replica.leave(**ballot).is_ok() && is_settled(membership)
        });
        events.extend(may_leave.map(|(_, membership)| Event::Leave(membership.clone())));
    }

    /// Whether the node has a replica, and one more step may wait for the disk.
    pub fn takes_inputs(&self, bounds: &Bounds) -> bool {
        !self.away && (bounds.queue == 0 || self.unsynced() < bounds.queue)
    }

    /// Whether two states of a node differ only in parts of the replica that no property reads, such as the answers that
    /// it has counted. A property that reads more of a replica must add it here.
    pub(crate) fn looks_like(&self, other: &Node) -> bool {
        let one = &self.replica;
        let two = &other.replica;
        one.promised() == two.promised()
            && one.role_kind() == two.role_kind()
            && one.log() == two.log()
            && one.next_slot() == two.next_slot()
            && one.adopted_entries().eq(two.adopted_entries())
            && one.chosen_end() == two.chosen_end()
            && one.applied_end() == two.applied_end()
            && one.membership() == two.membership()
            && *self == Node { replica: one.clone(), ..other.clone() }
    }

    /// The node after an event, and the messages that leave it; `None` if the event changes nothing or leaves
    /// the bounds.
    ///
    /// # Errors
    /// A property that the step breaks (P0 to P5).
    pub fn after(&self, bounds: &Bounds, event: &Event) -> Checked<Option<(Node, Vec<Envelope<u8>>)>> {
        Ok(self.handle(bounds, event)?.filter(|(node, sent)| node != self || !sent.is_empty()))
    }

    /// The shadow of the group after an event at this node.
    pub(super) fn follow(&self, bounds: &Bounds, event: &Event, shadow: &Shadow<u8>) -> Checked<Shadow<u8>> {
        let node = Node { shadow: Some(Box::new(shadow.clone())), ..self.clone() };
        let after = node.handle(bounds, event)?.and_then(|(node, _)| node.shadow);
        Ok(after.map_or_else(|| shadow.clone(), |shadow| *shadow))
    }

    /// Like [`Node::after`], but `None` only if the event leaves the bounds.
    pub(crate) fn handle(
        &self,
        bounds: &Bounds,
        event: &Event,
    ) -> Checked<Option<(Node, Vec<Envelope<u8>>)>> {
        let mut node = self.clone();
        let sent = match event {
            Event::Deliver(message) => node.receive(bounds, message.value.clone())?,
            Event::Expired(timer) => node.step(bounds, Input::Expired(*timer))?,
            Event::Propose => {
                node.proposals += 1;
                node.step(bounds, Input::Propose(value(node.replica.node(), node.proposals)))?
            }
            Event::Install(applied) => {
                node.applied = applied.to_vec();
                node.wants = None;
                let membership = Arc::new(bounds.changes.after(&**applied));
                node.step(bounds, Input::Installed(end_of(applied), Some(membership)))?
            }
            Event::Transfer => node.step(bounds, Input::Transfer(None))?,
            Event::Change => node.change(bounds)?,
            Event::Leave(membership) => {
                node.leave(bounds, membership);
                Some(Vec::new())
            }
            Event::Join(membership) => Some(node.join(bounds, membership)?),
            Event::Sync => Some(node.sync()?),
            Event::Crash => Some(node.crash(bounds)?),
            Event::Checkpoint => {
                node.checkpoint.clone_from(&node.applied);
                node.checkpoints += 1;
                Some(Vec::new())
            }
            Event::Trim => {
                node.trimmed_end = node.trims_to(bounds);
                node.durable.trim(node.trimmed_end);
                if bounds.is_specified() {
                    let replica = &node.replica;
                    specification::check_trim(replica.node(), node.trimmed_end, replica.chosen_end())
                        .map_err(fault)?;
                }
                if bounds.bug == Some(Bug::TrimDropsPromise) {
                    node.durable.promised = Ballot::ZERO;
                }
                Some(Vec::new())
            }
        };
        let Some(mut sent) = sent else { return Ok(None) };
        for envelope in &mut sent {
            simplify(&mut envelope.message);
        }
        sent.retain(|envelope| !bounds.loses(&envelope.message));
        Ok(Some((node, sent)))
    }

    fn receive(&mut self, bounds: &Bounds, mut envelope: Envelope<u8>) -> Checked<Option<Vec<Envelope<u8>>>> {
        if let (Some(Bug::OldPromisesCount), Message::Promise { ballot, .. }) =
            (bounds.bug, &mut envelope.message)
        {
            *ballot = self.replica.promised();
        }
        self.step(bounds, Input::Receive(envelope))
    }

    /// Takes a step. Returns the messages that are sent at once; `None` if the step leaves the bounds.
    fn step(&mut self, bounds: &Bounds, input: Input<u8>) -> Checked<Option<Vec<Envelope<u8>>>> {
        let id = self.replica.node();
        let before = self.replica.role_kind();
        let written = self.written();
        let compared = bounds.compares_recovery().then(|| self.replica.clone());
        let (mut out, checked) = step(&mut self.replica, written, MonotonicTime::default(), &input);
        let after = self.replica.role_kind();
        let own_ballot = |write: &Write<u8>| matches!(write, Write::Promised(ballot) if ballot.node == id);
        let canvasses = after == RoleKind::PreCandidate && matches!(input, Input::Expired(Timer::Election));
        let prepares = after == RoleKind::Candidate && out.writes.iter().any(own_ballot);
        self.campaigns += u8::from(canvasses || (before != RoleKind::PreCandidate && prepares));
        let beyond =
            |write: &Write<u8>| matches!(write, Write::Accepted { slot, .. } if *slot > bounds.last_slot);
        if self.campaigns > bound_of(bounds.campaigns, self.index()) || out.writes.iter().any(beyond) {
            return Ok(None);
        }
        if let Some(compared) = compared.as_ref().filter(|_| bounds.is_specified()) {
            specification::check_step(compared, &input, &self.replica, &out).map_err(fault)?;
        }
        checked?;
        let members = self.replica.membership();
        if bounds.changes.moves > 0
            && members.nodes().count() < bounds.changes.nodes()
            && let Some(ballot) = self.replica.dismisses_at()
        {
            self.dismissals.insert(ballot, members.clone());
        }
        match bounds.bug {
            Some(Bug::SendsBeforeSync) => out.sends.append(&mut out.after_sync),
            Some(Bug::PromisesForgetEntries) => {
                for envelope in &mut out.after_sync {
                    if let Message::Promise { known, .. } = &mut envelope.message {
                        known.clear();
                    }
                }
            }
            Some(Bug::AcceptsComeBack) => {
                let accepts = out.sends.iter().filter(|e| matches!(e.message, Message::Accept { .. }));
                let back: Vec<_> = accepts.map(|e| Envelope { to: e.from, ..e.clone() }).collect();
                out.sends.extend(back);
            }
            Some(Bug::SnapshotNotLogged) => out.writes.retain(|write| !matches!(write, Write::Installed(_))),
            _ => {}
        }
        if let Some(compared) = &compared {
            self.compare_records(compared, &input, &out).map_err(fault)?;
        }
        if let (Some(shadow), Some(before)) = (&mut self.shadow, &compared) {
            shadow.step(&Step { before, input: &input, after: &self.replica, out: &out }).map_err(fault)?;
        }
        if bounds.changes.happen() {
            let unsent = unsent_proposals(&out);
            out.sends.extend(unsent);
        }
        self.carry_out(bounds, out).map(Some)
    }

    /// Compares a step with the specification of recovery. The node hasn't carried out its output yet.
    fn compare_records(
        &self,
        before: &Replica<u8>,
        input: &Input<u8>,
        out: &Output<u8>,
    ) -> Result<(), Deviation> {
        recovery::check_step(before, input, &self.replica, out)?;
        // These nodes never lose a checkpoint, so their start doesn't log it. A State record here has the same effect.
        let mut replay = self.written();
        replay.trim(end_of(&self.checkpoint));
        let rule = recovery::append(before.node(), &mut replay, &out.writes);
        // A history would add states. So an entry counts as learnt while the replica or the state machine has it.
        let has_learnt = |slot: Slot, entry: &Entry<u8>| {
            let applied = (FIRST_SLOT.0..).map(Slot).zip(&self.applied);
            let new = out.chosen.iter().map(|(slot, entry)| (*slot, entry));
            self.replica.log().chosen(slot) == Some(entry) || applied.chain(new).any(|it| it == (slot, entry))
        };
        let log = NodeLog { replica: Some(&self.replica), replays: &[replay], has_learnt: &has_learnt };
        recovery::check_log(&log).and(rule)
    }

    /// Carries out the output of a step, as a driver does. Returns the messages that are sent at once.
    fn carry_out(&mut self, bounds: &Bounds, out: Output<u8>) -> Checked<Vec<Envelope<u8>>> {
        for (slot, entry) in out.chosen {
            assert_eq!(slot, end_of(&self.applied), "P5: entries are handed out in order, each once");
            self.applied.push(entry);
        }
        for reply in &out.replies {
            if let Reply::FetchSnapshot { from, at_least } = reply {
                self.wants = Some((*from, *at_least));
            }
        }
        let mut sent = out.sends;
        let step = Waiting { writes: out.writes, after_sync: out.after_sync };
        let never_waits = bounds.queue == 0 || !bound_of(bounds.crashing, self.index());
        if never_waits || (step.writes.is_empty() && self.unsynced() == 0) {
            sent.extend(self.reach_disk(step)?);
            return Ok(sent);
        }
        match self.waiting.last_mut() {
            // Of writes that nobody waits for, only the latest matters.
            Some(last) if last.is_lazy() && step.is_lazy() && !step.writes.is_empty() => *last = step,
            _ if step.writes.is_empty() && step.after_sync.is_empty() => {}
            Some(_) | None => self.waiting.push(step),
        }
        Ok(sent)
    }

    fn trims_to(&self, bounds: &Bounds) -> Slot {
        let ahead = bounds.bug == Some(Bug::TrimsAhead);
        end_of(if ahead { &self.applied } else { &self.checkpoint })
    }

    /// Syncs the oldest step that someone waits for, and all before it.
    fn sync(&mut self) -> Checked<Vec<Envelope<u8>>> {
        let end = self.waiting.iter().position(|step| !step.is_lazy()).map_or(self.waiting.len(), |n| n + 1);
        let steps: Vec<Waiting> = self.waiting.drain(..end).collect();
        let mut sent = Vec::new();
        for step in steps {
            sent.extend(self.reach_disk(step)?);
        }
        Ok(sent)
    }

    fn reach_disk(&mut self, step: Waiting) -> Checked<Vec<Envelope<u8>>> {
        if let Some(shadow) = &mut self.shadow {
            shadow.sync(self.replica.node(), &step.writes, &step.after_sync).map_err(fault)?;
        }
        for write in step.writes {
            self.durable.replay(write);
        }
        Ok(step.after_sync)
    }

    /// Only the disk is left. The state machine starts from its checkpoint.
    fn crash(&mut self, bounds: &Bounds) -> Checked<Vec<Envelope<u8>>> {
        self.waiting.clear();
        self.wants = None;
        self.applied.clone_from(&self.checkpoint);
        match bounds.bug {
            Some(Bug::VotesLostAtRestart) => self.durable.votes.clear(),
            Some(Bug::PromiseLostAtRestart) => self.durable.promised = Ballot::ZERO,
            _ => {}
        }
        let recovered = Recovered {
            durable: self.durable.clone(),
            state_end: end_of(&self.checkpoint),
            trimmed_end: self.trimmed_end,
            restarted: true,
            membership: Some(Arc::new(bounds.changes.after(&self.checkpoint))),
        };
        self.recover(bounds, recovered)
    }

    fn recover(&mut self, bounds: &Bounds, recovered: Recovered<u8>) -> Checked<Vec<Envelope<u8>>> {
        let learnt_end = self.replica.chosen_end();
        self.replica = Replica::recover(bounds.config(self.replica.node()), recovered);
        if bounds.is_specified() {
            specification::check_restart(&self.replica, &self.durable, self.trimmed_end, learnt_end)
                .map_err(fault)?;
        }
        if bounds.compares_recovery() {
            recovery::check_recovery(&self.replica, &self.durable).map_err(fault)?;
        }
        if let Some(shadow) = &mut self.shadow {
            shadow.start(&self.replica).map_err(fault)?;
        }
        let written = self.durable.clone();
        let (out, checked) = step(&mut self.replica, written, MonotonicTime::default(), &Input::Start);
        checked.and_then(|()| self.carry_out(bounds, out))
    }

    /// Asks the leader for other members, after acknowledgements of all present ones. `None` if it proposes
    /// nothing.
    fn change(&mut self, bounds: &Bounds) -> Checked<Option<Vec<Envelope<u8>>>> {
        let desired = bounds.changes.request(self.index(), self.changes);
        let (Some(slot), Some(desired)) = (self.replica.next_slot(), desired) else { return Ok(None) };
        for ack in acknowledged(&self.replica) {
            self.step(bounds, ack)?;
        }
        self.changes += 1;
        let sent = self.step(bounds, Input::ChangeMembers(desired))?;
        let proposed = self.replica.next_slot().is_none_or(|next| next > slot);
        Ok(sent.filter(|_| proposed))
    }

    /// Only the promise is left, and the membership that doesn't name the node any more.
    fn leave(&mut self, bounds: &Bounds, membership: &Arc<Membership>) {
        let promised = self.durable.promised;
        *self = Node {
            replica: started(bounds.config(self.replica.node()), membership.clone()),
            durable: Durable { promised, ..Durable::default() },
            away: true,
            moves: self.moves + 1,
            campaigns: self.campaigns,
            proposals: self.proposals,
            checkpoints: self.checkpoints,
            changes: self.changes,
            dismissals: std::mem::take(&mut self.dismissals),
            ..Node::new(bounds, self.replica.node())
        };
    }

    fn join(&mut self, bounds: &Bounds, membership: &Arc<Membership>) -> Checked<Vec<Envelope<u8>>> {
        let recovered = Recovered::joining(membership.clone(), self.durable.promised);
        self.away = false;
        self.moves += 1;
        self.durable = recovered.durable.clone();
        self.trimmed_end = recovered.trimmed_end;
        self.recover(bounds, recovered)
    }

    /// The content of the disk after all waiting steps are synced.
    pub(super) fn written(&self) -> Durable<u8> {
        let mut durable = self.durable.clone();
        for write in self.waiting.iter().flat_map(|step| &step.writes) {
            durable.replay(write.clone());
        }
        durable
    }

    /// The parts of the node that the clauses of the invariant read.
    pub(super) fn state(&self) -> NodeState<'_, u8> {
        NodeState {
            id: self.replica.node(),
            replica: Some(&self.replica),
            applied: &self.applied,
            disk: &self.durable,
            unsynced: self.waiting.iter().flat_map(|step| &step.writes).collect(),
            checkpoint_end: end_of(&self.checkpoint),
            trimmed_end: self.trimmed_end,
        }
    }

    /// The index of the node in the bounds.
    pub(crate) fn index(&self) -> usize {
        self.replica.node().0 as usize - 1
    }
}

pub(super) fn fault(deviation: Deviation) -> Arc<str> {
    format!("P4: {deviation}").into()
}

/// A replica that starts for the first time.
pub(crate) fn started(config: Arc<Config>, membership: Arc<Membership>) -> Replica<u8> {
    let recovered = Recovered {
        durable: Durable::default(),
        state_end: FIRST_SLOT,
        trimmed_end: FIRST_SLOT,
        restarted: false,
        membership: Some(membership),
    };
    let mut replica = Replica::recover(config, recovered);
    let out = replica.step(MonotonicTime::default(), Input::Start);
    assert!(out.sends.is_empty());
    assert!(out.writes.is_empty());
    assert!(out.after_sync.is_empty());
    replica
}

/// Takes a step of a replica, and checks it (P0 to P5). `written` is the content of the disk after all
/// waiting steps are synced.
pub(crate) fn step(
    replica: &mut Replica<u8>,
    written: Durable<u8>,
    now: MonotonicTime,
    input: &Input<u8>,
) -> (Output<u8>, Checked<()>) {
    let mut monitor = Monitor::new(replica, written);
    let out = replica.step(now, input.clone());
    let violation = monitor.violated(input, replica, &out);
    (out, violation.map_or(Ok(()), |violation| Err(violation.to_string().into())))
}

/// The proposals of a leader without other members. It sends them to nobody, but the checks read messages. So each
/// becomes a message that never arrives.
fn unsent_proposals(out: &Output<u8>) -> Vec<Envelope<u8>> {
    let is_sent = |at: Slot| {
        out.sends.iter().any(|sent| matches!(sent.message, Message::Accept { slot, .. } if slot == at))
    };
    let mut proposals = Vec::new();
    for envelope in &out.after_sync {
        let Message::Accepted { ballot, slot } = envelope.message else { continue };
        let entry = out.writes.iter().find_map(|write| match write {
            Write::Accepted { slot: of, entry, .. } if *of == slot => Some(entry.clone()),
            _ => None,
        });
        if let Some(entry) = entry.filter(|_| envelope.to == envelope.from && !is_sent(slot)) {
            let message = Message::Accept { ballot, slot, entry, chosen_end: Slot::default() };
            proposals.push(Envelope { from: envelope.from, to: NodeId(0), message });
        }
    }
    proposals
}

/// Acknowledgements of the leader's heartbeat by all other members, which have applied as much as itself. They
/// confirm no read and no lease. So the leader may ask anybody, and nothing else depends on them.
pub(crate) fn acknowledged(leader: &Replica<u8>) -> Vec<Input<u8>> {
    let me = leader.node();
    let chosen_end = leader.chosen_end();
    let Some(ballot) = leader.leading() else { return Vec::new() };
    let ack = |from| {
        let message = Message::HeartbeatAck { ballot, round: 0, sent_at: None, chosen_end };
        Input::Receive(Envelope { from, to: me, message })
    };
    leader.membership().nodes().filter(|node| *node != me).map(ack).collect()
}

/// Whether a replica would refuse a Prepare only because its sender doesn't know the present members.
pub(crate) fn refuses_as_outdated(replica: &Replica<u8>, sent: &Envelope<u8>) -> bool {
    let Message::Prepare { ballot, chosen_end, .. } = sent.message else { return false };
    if sent.to != replica.node() || ballot <= replica.promised() || chosen_end > replica.membership().since {
        return false;
    }
    let step = || replica.clone().step(MonotonicTime::default(), Input::Receive(sent.clone()));
    // The search reports a failed assertion when it delivers this message.
    let Ok(out) = catch_panic(step) else { return false };
    out.writes.is_empty()
        && out.sends.iter().any(|answer| matches!(answer.message, Message::AlreadyChosen { .. }))
}

/// The value that a node proposes: 11 is the first one of node 1.
pub(crate) fn value(node: NodeId, number: u8) -> u8 {
    u8::try_from(node.0).unwrap_or(u8::MAX) * 10 + number
}

/// Clears the fields that the receiver ignores, so that messages with the same effect are equal.
pub(crate) fn simplify<C>(message: &mut Message<C>) {
    if let Message::PreVote { chosen_end, .. } = message {
        *chosen_end = FIRST_SLOT;
    }
    if let Message::PreVoteResponse { granted, promised, leader, chosen_end, .. } = message {
        *leader = None;
        *chosen_end = Slot::default();
        if *granted {
            *promised = Ballot::ZERO;
        }
    }
}

/// The `applied_end` of a state machine that applied these entries.
pub fn end_of(applied: &[Entry<u8>]) -> Slot {
    Slot(FIRST_SLOT.0 + applied.len() as u64)
}
