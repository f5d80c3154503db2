//! Cluster snapshots of two groups, while clients write and read, a transaction commits, a group joins and a
//! shard moves.
//!
//! The groups are [applied states](crate::groups), and the coordinators are the shipped ones. The network
//! keeps every message that was ever due. An operation begins when it first has an effect, and ends when its
//! answer leaves the group. No client can see it take less time, so a cluster snapshot that fits this history
//! fits every slower one.
//!
//! A leader is assumed to send no reply that `Store::withholds`, and to answer no read that
//! `Store::is_blocked`. The shardmaster is reduced to its list of active groups and the two orders of a move.
//! If the coordinators die, all groups must open, drop their clones, finish their duties and answer every
//! operation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use kvstore::cluster_snapshot::{self, ClusterSnapshotCommand, Coordinator, Entry};
use kvstore::command::ShardId;
use kvstore::handoff::HandoffCommand;
use kvstore::query::{Answer, Query};
use kvstore::txn::TxnCommand;
use paxos::rsm::concerns::Time;
use paxos::rsm::led_time::STEP_MS_MAX;
use paxos::rsm::state_machine::StateMachine;
use scripted::shard::cluster_snapshot::KeptClusterSnapshot;
use scripted::shard::message::{self, Body, Party};
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;
use stateright::Property;

use crate::cluster_snapshot::bounds::{Bounds, HOLD_MS, KEYS, batch_with};
use crate::cluster_snapshot::history::{Call, History, Set, answered};
use crate::cluster_snapshot::machines::{Group, Input, Machines, Message, snapshot_id};
use crate::groups::{self, GROUPS, group, index};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::search::{Search, World};
use crate::steps::Checked;
use crate::txn::{self, bounds::SHARDS};

pub mod bounds;
pub mod history;
pub mod machines;
pub mod properties;

/// More rounds of messages, and more empty batches, than the groups need to come to rest.
const ROUNDS_MAX: usize = 100;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// An input reaches a group.
    Deliver(Message),
    /// A command of a coordinator reaches a group, and the reply is lost.
    DeliverUnanswered(Message),
    /// The next coordinator asks which groups there are.
    Begin,
    /// A coordinator asks again which groups there are.
    ReadGroups(usize),
    /// The second group becomes active.
    Join,
}

/// One attempt to take a cluster snapshot.
#[derive(Clone, PartialEq, Hash)]
struct Attempt {
    coordinator: Coordinator,
    /// Number of groups that take part.
    groups: usize,
    /// The operations that were answered when it began.
    after: Set,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    groups: [Shared<Group>; GROUPS],
    /// Number of groups that the shardmaster names as active.
    active: usize,
    network: Arc<Network<(usize, Input)>>,
    attempts: Vec<Shared<Attempt>>,
    calls: Vec<Call>,
    /// Number of Prepares that locked keys for a transaction that was already decided.
    late: u8,
}

impl State {
    /// Reads a cluster snapshot.
    fn entries(&self, number: usize) -> Result<Vec<Entry>, String> {
        let stores =
            (0..self.attempts[number].groups).map(|at| (group(at), &self.groups[at].store)).collect();
        KeptClusterSnapshot { id: snapshot_id(number), shards: SHARDS, stores }
            .entries()
            .map_err(|text| format!("P14: {text}"))
    }
}

/// The model.
pub struct ClusterSnapshot {
    /// The bounds.
    pub bounds: Bounds,
    machines: Machines,
    /// Each operation, for each group that may serve its shard.
    operations: Vec<Message>,
    networks: Networks<(usize, Input)>,
    completions: Memo<Checked<()>>,
}

impl ClusterSnapshot {
    /// A group takes a step. `None` if the step changes nothing or leaves the bounds.
    fn deliver(&self, state: &State, message: &Message, is_answered: bool) -> Checked<Option<State>> {
        let (at, input) = &message.value;
        let done = self.machines.step(&state.groups[*at], message)?;
        let (after, out) = &*done;
        let changes = *after != state.groups[*at];
        let reply = out.to_coordinator.filter(|_| is_answered);
        let network = self.networks.send(&state.network, out.sent.iter().chain(&after.sends));
        if !changes && network == state.network && out.answers.is_empty() && reply.is_none() {
            return Ok(None);
        }
        let mut next = State { network, ..state.clone() };
        next.groups[*at] = after.clone();
        match (input, reply) {
            (Input::Operation(number), _) => {
                let call = &next.calls[*number];
                // A retry may only fetch the answer. The models of transactions have further attempts.
                if call.answer.is_some() || (changes && call.after.is_some()) {
                    return Ok(None);
                }
                for number in batch_with(self.bounds.ops, *number) {
                    next.calls[number].after.get_or_insert(answered(&state.calls));
                }
            }
            (Input::Txn(TxnCommand::Prepare { .. }), _) => {
                next.late += u8::from(changes && !state.groups.iter().any(|group| group.is_undecided));
            }
            (Input::ClusterSnapshot(number, _), Some(reply)) => {
                self.coordinate(&mut next, *number, |coordinator| coordinator.on_reply(group(*at), reply))?;
            }
            _ => {}
        }
        for (number, answer) in &out.answers {
            next.calls[*number].answer = Some(answer.clone());
        }
        Ok((next.late <= self.bounds.late).then_some(next))
    }

    fn begin(&self, state: &mut State) -> Checked<()> {
        let mut counts = BTreeMap::new();
        for at in 0..state.active {
            let Answer::ClusterSnapshotCount(count) =
                state.groups[at].store.query(&Query::ClusterSnapshotCount)
            else {
                return Err("a group doesn't report the number of its snapshots".into());
            };
            counts.insert(group(at), count);
        }
        let number = state.attempts.len();
        let coordinator = Coordinator::new(snapshot_id(number), counts, HOLD_MS, false);
        state.attempts.push(Hashed::new(Attempt {
            coordinator,
            groups: state.active,
            after: answered(&state.calls),
        }));
        self.act(state, number)
    }

    /// Passes an event to a coordinator, and carries out its next action.
    fn coordinate(
        &self,
        state: &mut State,
        number: usize,
        notify: impl FnOnce(&mut Coordinator),
    ) -> Checked<()> {
        let mut attempt = state.attempts[number].value.clone();
        notify(&mut attempt.coordinator);
        if attempt == state.attempts[number].value {
            return Ok(());
        }
        state.attempts[number] = Hashed::new(attempt);
        self.act(state, number)
    }

    fn act(&self, state: &mut State, number: usize) -> Checked<()> {
        let attempt = &state.attempts[number];
        let commands = match attempt.coordinator.action() {
            cluster_snapshot::Action::Send(commands) => commands,
            cluster_snapshot::Action::Failed(_) => (0..attempt.groups)
                .map(|at| (group(at), ClusterSnapshotCommand::Release(snapshot_id(number))))
                .collect(),
            cluster_snapshot::Action::ReadGroups => return Ok(()),
            cluster_snapshot::Action::Done => return self.check_snapshot(state, number),
        };
        let sent = commands.into_iter().filter_map(|(to, command)| {
            Some(Hashed::new((index(to)?, Input::ClusterSnapshot(number, command))))
        });
        state.network = self.networks.send(&state.network, &sent.collect::<Vec<_>>());
        Ok(())
    }

    /// Checks a cluster snapshot that has just been completed.
    fn check_snapshot(&self, state: &State, number: usize) -> Checked<()> {
        let entries = state.entries(number)?;
        let snapshot = KEYS.map(|key| {
            let found = entries.iter().find(|entry| entry.key == key.as_bytes());
            found.map(|entry| entry.value.clone()).unwrap_or_default()
        });
        let history = History {
            ops: self.bounds.ops,
            calls: &state.calls,
            before_snapshot: state.attempts[number].after,
            snapshot: &snapshot,
        };
        if history.is_linearizable() {
            return Ok(());
        }
        let values = snapshot.map(|value| value.escape_ascii().to_string());
        Err(format!("P14: the snapshot has {values:?} for {KEYS:?}, which was so at no moment").into())
    }

    /// The shardmaster's order that begins the move.
    fn stage(&self) -> Option<Message> {
        let shard = self.bounds.moves?;
        let from = self.bounds.first_owner(shard);
        let order = Order::Stage { shard: ShardId(shard as u16), epoch: Epoch(2), from: group(from) };
        Some(Hashed::new((1 - from, Input::Handoff(HandoffCommand::Order(order)))))
    }

    /// Lets time pass until the groups have dropped their cluster snapshots.
    fn wait(&self, mut groups: [Shared<Group>; GROUPS]) -> Checked<[Shared<Group>; GROUPS]> {
        for _ in 0..ROUNDS_MAX {
            let wakes = (0..GROUPS).find_map(|at| {
                Some((at, Input::Pass(groups[at].store.wakes_in_ms()?.min(STEP_MS_MAX.into()))))
            });
            let Some(pass @ (at, _)) = wakes else { break };
            groups[at] = self.machines.step(&groups[at], &Hashed::new(pass))?.0.clone();
        }
        let keeps = |group: &Shared<Group>| {
            (0..self.bounds.coordinators)
                .any(|number| group.store.cluster_snapshot_state(snapshot_id(number)).is_some())
        };
        if groups.iter().any(keeps) { Err("a group keeps a snapshot forever".into()) } else { Ok(groups) }
    }

    /// Delivers the pending messages of the groups, and the operations of clients, until none is left.
    fn come_to_rest(&self, mut groups: [Shared<Group>; GROUPS]) -> Checked<()> {
        let mut answered = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            let mut queue: Vec<Message> = groups.iter().flat_map(|group| &group.sends).cloned().collect();
            if queue.is_empty() && answered.len() == self.bounds.ops.len() {
                return Ok(());
            }
            if queue.is_empty() {
                queue.clone_from(&self.operations);
            }
            for _ in 0..ROUNDS_MAX {
                for message in std::mem::take(&mut queue) {
                    let done = self.machines.step(&groups[message.0], &message)?;
                    groups[message.0] = done.0.clone();
                    queue.extend(done.1.sent.iter().cloned());
                    answered.extend(done.1.answers.iter().map(|(number, _)| *number));
                }
            }
        }
        Err(format!("the groups don't come to rest; the operations {answered:?} are answered").into())
    }
}

impl World for ClusterSnapshot {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> ClusterSnapshot {
        let operations = bounds.ops.iter().enumerate().flat_map(|(number, op)| {
            bounds.owners(op.shard()).map(move |to| Hashed::new((to, Input::Operation(number))))
        });
        ClusterSnapshot {
            operations: operations.collect(),
            machines: Machines::new(bounds.clone()),
            bounds,
            networks: Networks::default(),
            completions: Memo::default(),
        }
    }

    fn start(&self) -> State {
        State {
            groups: std::array::from_fn(|at| self.machines.first(at)),
            active: if self.bounds.joins { 1 } else { GROUPS },
            network: self.networks.send(&Arc::default(), &self.stage().filter(|_| !self.bounds.joins)),
            attempts: Vec::new(),
            calls: vec![Call::default(); self.bounds.ops.len()],
            late: 0,
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut ended = 0;
        for (number, attempt) in state.attempts.iter().enumerate() {
            match attempt.coordinator.action() {
                cluster_snapshot::Action::Send(_) => {}
                cluster_snapshot::Action::ReadGroups => actions.push(Action::ReadGroups(number)),
                cluster_snapshot::Action::Done | cluster_snapshot::Action::Failed(_) => ended += 1,
            }
        }
        if ended == self.bounds.coordinators {
            return;
        }
        actions.extend((state.attempts.len() < self.bounds.coordinators).then_some(Action::Begin));
        actions.extend((state.active < GROUPS).then_some(Action::Join));
        actions.extend(self.operations.iter().chain(state.network.iter()).cloned().map(Action::Deliver));
        let commands = state.network.iter().filter(|message| matches!(message.1, Input::ClusterSnapshot(..)));
        actions.extend(commands.cloned().map(Action::DeliverUnanswered));
        let closed = (0..GROUPS).filter(|at| self.bounds.timeouts && state.groups[*at].store.is_closed());
        actions.extend(closed.map(|at| Action::Deliver(Hashed::new((at, Input::Pass(HOLD_MS))))));
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        match action {
            Action::Deliver(message) => self.deliver(state, message, true),
            Action::DeliverUnanswered(message) => self.deliver(state, message, false),
            Action::Begin => {
                let mut next = state.clone();
                self.begin(&mut next).map(|()| Some(next))
            }
            Action::ReadGroups(number) => {
                let mut next = state.clone();
                let active = (0..state.active).map(group).collect::<BTreeSet<GroupRef>>();
                self.coordinate(&mut next, *number, |coordinator| coordinator.on_groups(&active))
                    .map(|()| Some(next))
            }
            Action::Join => {
                let network = self.networks.send(&state.network, &self.stage());
                Ok(Some(State { active: GROUPS, network, ..state.clone() }))
            }
        }
    }

    /// The coordinators die, and all messages in the network are lost.
    fn completes(&self, state: &State) -> Checked<()> {
        self.completions
            .get_or(hash_of(&state.groups), || self.come_to_rest(self.wait(state.groups.clone())?))
    }

    fn describe(&self, action: &Action) -> String {
        let (message, lost) = match action {
            Action::Deliver(message) => (message, ""),
            Action::DeliverUnanswered(message) => (message, ", and the reply is lost"),
            Action::Begin => return "a coordinator begins".to_string(),
            Action::ReadGroups(number) => {
                return format!("coordinator {number} asks again which groups there are");
            }
            Action::Join => return "g2 becomes active".to_string(),
        };
        let text = |body| message::Message { from: Party::Master, to: Party::Master, body }.to_string();
        let what = match &message.1 {
            Input::Operation(number) => format!("operation {number}: {:?}", self.bounds.ops[*number]),
            Input::ClusterSnapshot(_, command) => format!("{command:?}"),
            Input::Txn(command) => txn::format_command(command),
            Input::Handoff(command) => text(Body::Command(command.clone())),
            Input::Pull(duty) => text(Body::Pull(duty.clone())),
            Input::Pass(ms) => format!("an empty batch after {ms} ms"),
        };
        format!("{} <- {what}{lost}", group(message.0).group)
    }

    fn properties(&self) -> Vec<Property<Search<ClusterSnapshot>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answers: Vec<_> =
            self.calls.iter().map(|call| call.answer.as_deref().map(String::from_utf8_lossy)).collect();
        groups::write(f, self.groups.iter().map(|group| &group.store), &answers)?;
        for (at, state) in self.groups.iter().enumerate() {
            writeln!(
                f,
                "{} is {}",
                group(at).group,
                if state.store.is_closed() { "closed" } else { "open" }
            )?;
        }
        let mut attempts = self.attempts.iter().enumerate();
        attempts.try_for_each(|(number, attempt)| {
            writeln!(f, "coordinator {number}: {:?}", attempt.coordinator.action())
        })
    }
}
