//! A mirror between two clusters: rounds, switchovers, failovers and rejoins by rival processes, while clients write and
//! retry, a transaction commits and a shard moves.
//!
//! The groups are [applied states](crate::groups). Plans, rounds and lists of lost writes come from the shipped
//! `kvmirror`. A process may stop at any point. Its commands, and those of transactions, may arrive at any later time,
//! repeatedly or never. A snapshot is one step, and the messages of a move arrive in order; other models check these
//! two. Rounds have no base, so they compare hashes.

pub mod bounds;
mod clusters;
mod process;
pub mod properties;
mod recovery;

use std::fmt;
use std::sync::Arc;

use kvmirror::plan::{Goal, View};
use kvstore::command::{Op, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::HandoffCommand;
use kvstore::mirror::{self, MirrorCommand, Role, Side};
use kvstore::txn::{TxnCommand, TxnState};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use paxos::rsm::concerns::Time;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::Epoch;
use shardmaster::orders::Order;
use stateright::Property;

use crate::cluster_snapshot::bounds::{KEYS, batch_with, entries_with};
use crate::groups::{self, GROUPS, enter_at, entry, group, is_answer, request, tick_of, txn_duty};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};
use crate::txn::format_command;
use bounds::{Bounds, PAUSE_MS};
use clusters::{Clusters, Machines, Replies};
use process::{Command, Process, destination};

/// The source's first log time. The target's is 0.
const LOG_TIME: LogTime = LogTime(5_000);
/// The time to live of a key in shard 0, in ms. The target's led time is ahead by more than that.
const TTL_MS: u64 = 1_500;
/// Maximum number of attempts of a write that leave a trace.
const TRIES_MAX: u8 = 2;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A command of a process reaches its shard.
    Deliver(Shared<(Side, MirrorCommand)>),
    /// A process takes snapshots.
    Read(usize),
    /// A write reaches a cluster.
    Write(usize, Side),
    /// A command of a transaction reaches its shard.
    Txn(Shared<(Side, TxnCommand)>),
    /// The pause of a group ends.
    Timeout(Side, usize),
    /// The move takes its next step.
    Move(Side),
}

/// The history of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Write {
    tries: u8,
    /// The timeline of its client.
    timeline: Option<u64>,
    /// Once it is acknowledged: the bits of the writes that its cluster had then.
    after: Option<u8>,
    is_saved: bool,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    clusters: Clusters,
    processes: Vec<Shared<Process>>,
    commands: Arc<Network<(Side, MirrorCommand)>>,
    txns: Arc<Network<(Side, TxnCommand)>>,
    writes: Vec<Write>,
    timeouts: u8,
    /// Whether a Prepare has locked keys for an attempt that was over.
    was_late: bool,
}

/// The model.
pub struct Mirror {
    /// The bounds.
    pub bounds: Bounds,
    machines: Machines,
    /// The empty clusters.
    first: Clusters,
    commands: Networks<(Side, MirrorCommand)>,
    txns: Networks<(Side, TxnCommand)>,
    /// Each process after a reply or after its snapshots, and the values that it saved.
    decisions: Steps<(Shared<Process>, Vec<u8>)>,
    recoveries: Memo<Checked<()>>,
}

/// The key that expires.
fn lease_key() -> Vec<u8> {
    format!("{{{}}}lease", KEYS[0]).into()
}

/// The bits of the writes whose bytes are in a value.
fn bits(value: &[u8]) -> u8 {
    value.iter().fold(0, |bits, byte| bits | 1 << (byte - b'0'))
}

impl Mirror {
    fn add_process(&self, state: &mut State, goal: Goal, ballot: u64) {
        let shards = Side::BOTH.map(|side| self.first.reports(side).copied().collect());
        let process = Hashed::new(Process::new(
            goal,
            ballot,
            View { ids: [Some(1), Some(2)], shards, is_saved: false },
        ));
        state.commands = self.commands.send(&state.commands, process.sent());
        state.processes.push(process);
    }

    /// Logs a batch in a group, and records the writes that it acknowledges.
    fn log(
        &self,
        state: &mut State,
        (side, at): (Side, usize),
        entries: &[Vec<u8>],
        step_ms: u64,
    ) -> Checked<Replies> {
        let replies = self.machines.log(&mut state.clusters, (side, at), entries, step_ms)?;
        for (id, _) in replies.iter().filter(|(id, reply)| *id != groups::SENDER && is_answer(reply)) {
            let is_its = |number: &usize| {
                self.bounds.ops[*number].request(*number).is_some_and(|it| it.client == id.client)
            };
            let Some(number) = (0..state.writes.len()).find(is_its) else { continue };
            let served = state
                .clusters
                .served(side)
                .filter(|(_, report, _)| Some(report.state.era.timeline) == state.writes[number].timeline);
            let present = served.fold(0, |all, (.., value)| all | bits(value));
            state.writes[number].after.get_or_insert(present);
        }
        let duties = state.clusters.of(side)[at].store.txn_duties();
        self.send_txns(state, side, duties.into_iter().map(|duty| duty.command));
        Ok(replies)
    }

    fn send_txns(&self, state: &mut State, side: Side, commands: impl IntoIterator<Item = TxnCommand>) {
        let commands: Vec<_> = commands.into_iter().map(|command| Hashed::new((side, command))).collect();
        state.txns = self.txns.send(&state.txns, &commands);
    }

    fn deliver(&self, state: &mut State, command: &Command) -> Checked<()> {
        let (side, shard) = destination(command);
        let Some((at, before)) = state.clusters.owner(side, shard) else { return Ok(()) };
        let displaces = before.state.role != Role::Unpaired && before.state.ballot < command.1.ballot;
        let replies = self.log(state, (side, at), &[entry(GroupCommand::Mirror(command.1.clone()))], 0)?;
        let reply = replies
            .iter()
            .find_map(|(_, reply)| if let Reply::Mirror(reply) = reply { Some(reply) } else { None });
        let reply = reply.ok_or("a command of a mirror is invalid")?;
        if let Some(number) = state.processes.iter().position(|process| process.pending.contains(command)) {
            self.decide(state, number, hash_of(&(command, reply)), |process| {
                process.on_reply(command, reply).map(|()| Vec::new())
            })?;
        }
        if displaces && !mutants::is_on(Mutant::MirrorBallotIgnored) {
            self.forget_refused(state, command);
        }
        Ok(())
    }

    /// Drops the commands that a shard refuses after this one, and stops the processes that wait for them.
    fn forget_refused(&self, state: &mut State, claim: &Command) {
        let is_refused = |other: &(Side, MirrorCommand)| {
            let needs_ballot = !matches!(
                other.1.actions[0].1,
                mirror::Action::Depose(_) | mirror::Action::Change(_, mirror::RoleChange::Pair(..))
            );
            destination(other) == destination(claim) && other.1.ballot < claim.1.ballot && needs_ballot
        };
        state.commands = self.commands.lose(&state.commands, is_refused);
        for process in &mut state.processes {
            // A process with unsent parts for another shard still sends them.
            if process.pending.iter().any(|command| is_refused(command))
                && process.sent().count() == process.pending.len()
            {
                let mut stopped = process.value.clone();
                stopped.stop();
                *process = Hashed::new(stopped);
            }
        }
    }

    /// Lets a process handle an input with this hash.
    fn decide(
        &self,
        state: &mut State,
        number: usize,
        input: u64,
        handle: impl FnOnce(&mut Process) -> Checked<Vec<u8>>,
    ) -> Checked<()> {
        let before = &state.processes[number];
        let (after, saved) = self.decisions.take(&(before, input), || {
            let mut process = before.value.clone();
            handle(&mut process).map(|saved| (Hashed::new(process), saved))
        })?;
        state.commands = self.commands.send(&state.commands, after.sent());
        state.processes[number] = after;
        for (number, write) in state.writes.iter_mut().enumerate() {
            write.is_saved |= bits(&saved) & 1 << number != 0;
        }
        Ok(())
    }

    /// Returns whether the write is within the bounds, and has an effect.
    fn write(&self, state: &mut State, number: usize, side: Side) -> Checked<bool> {
        let Some(request) = self.bounds.ops[number].request(number) else { return Ok(false) };
        let Some((at, report)) = state.clusters.owner(side, request.shard) else { return Ok(false) };
        // An unpaired target is a store of its own.
        let timeline = if side == Side::Target && report.state.round.is_none() {
            u64::MAX
        } else {
            report.state.era.timeline
        };
        let write = &mut state.writes[number];
        let before = state.clusters.clone();
        write.tries += 1;
        let is_waiting =
            before.of(side)[at].store.txns().iter().any(|txn| txn.attempt.age.client == request.client);
        if write.tries > TRIES_MAX || *write.timeline.get_or_insert(timeline) != timeline || is_waiting {
            return Ok(false);
        }
        let Write { tries, timeline, .. } = *write;
        for other in batch_with(self.bounds.ops, number) {
            state.writes[other] = Write { tries, timeline, ..state.writes[other] };
        }
        self.log(state, (side, at), &entries_with(self.bounds.ops, number), 0)?;
        Ok(state.clusters != before)
    }

    /// Returns whether the step is within the bounds.
    fn commit(&self, state: &mut State, (side, command): &(Side, TxnCommand)) -> Checked<bool> {
        let Some((at, _)) = state.clusters.owner(*side, command.to()) else { return Ok(false) };
        let before = state.clusters.clone();
        for (_, reply) in self.log(state, (*side, at), &[entry(command.clone())], 0)?.iter() {
            if let Reply::CrossGroup(answer) = reply {
                self.send_txns(state, *side, txn_duty(command).take((**answer).clone()));
            }
        }
        let mut txns = before.of(*side).iter().flat_map(|group| group.store.txns());
        let is_late = matches!(command, TxnCommand::Prepare { .. })
            && state.clusters != before
            && !txns.any(|txn| txn.attempt == command.attempt() && txn.state == TxnState::Undecided);
        Ok(!is_late || !std::mem::replace(&mut state.was_late, true))
    }

    /// Sends the next message of the move that has an effect. The frozen copy is never released.
    fn move_on(&self, state: &mut State, side: Side) -> Checked<()> {
        let before = state.clusters.clone();
        let [to, from] = before.of(side);
        for duty in to.store.duties() {
            let chunk = duty.take(from.store.query(&duty.pull())).map(|chunk| (0, chunk));
            for (at, command) in duty.messages(group(0)).into_iter().map(|command| (1, command)).chain(chunk)
            {
                if state.clusters == before {
                    self.log(state, (side, at), &[entry(command)], 0)?;
                }
            }
        }
        Ok(())
    }

    fn first_state(&self) -> Checked<State> {
        let mut state = State::new(self.first.clone(), vec![Write::default(); self.bounds.ops.len()]);
        if self.bounds.paired {
            let lease = request(99, 1, Op::PutFor { key: lease_key(), value: Vec::new(), ttl_ms: TTL_MS });
            self.log(&mut state, (Side::Source, 0), &[codec::encode(&lease)], 0)?;
            state = self.run_alone(&state, Goal::Start, 1)?.ok_or("the first copy fails")?.1;
        }
        if let Some(side) = self.bounds.moves {
            let order = Order::Stage { shard: ShardId(1), epoch: Epoch(2), from: group(1) };
            self.log(&mut state, (side, 0), &[entry(HandoffCommand::Order(order))], 0)?;
        }
        for (ballot, goal) in (2..).zip(self.bounds.processes) {
            self.add_process(&mut state, *goal, ballot);
        }
        Ok(state)
    }
}

impl State {
    /// A state without processes and messages.
    fn new(clusters: Clusters, writes: Vec<Write>) -> State {
        let (processes, commands, txns, timeouts, was_late) = Default::default();
        State { clusters, processes, commands, txns, writes, timeouts, was_late }
    }
}

impl World for Mirror {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Mirror {
        let machines = Machines::new();
        let first = |side, at| {
            let mut store = clusters::empty(at);
            groups::tick(&mut store, if side == Side::Source { LOG_TIME } else { LogTime(0) });
            enter_at(&mut store, tick_of(1, None), None);
            enter_at(&mut store, tick_of(1, Some(if side == Side::Source { 0 } else { TTL_MS + 1 })), None);
            machines.group(at, store).expect("P5: an empty group equals its snapshot")
        };
        let first = Clusters(Side::BOTH.map(|side| std::array::from_fn(|at| first(side, at))));
        let (commands, txns, recoveries) = Default::default();
        Mirror { bounds, machines, first, commands, txns, decisions: Steps::default(), recoveries }
    }

    fn start(&self) -> State {
        self.first_state().unwrap_or_else(|why| panic!("P15: {why}"))
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.commands.iter().cloned().map(Action::Deliver));
        actions.extend(state.txns.iter().cloned().map(Action::Txn));
        actions.extend((0..state.processes.len()).map(Action::Read));
        actions.extend(self.bounds.moves.map(Action::Move));
        for side in Side::BOTH {
            let is_first = |number: &usize| batch_with(self.bounds.ops, *number).next() == Some(*number);
            actions
                .extend((0..state.writes.len()).filter(is_first).map(|number| Action::Write(number, side)));
            let is_due = |at: &usize| state.clusters.of(side)[*at].store.wakes_in_ms() == Some(PAUSE_MS);
            let due = (0..GROUPS).filter(|at| state.timeouts < self.bounds.timeouts && is_due(at));
            actions.extend(due.map(|at| Action::Timeout(side, at)));
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match action {
            Action::Deliver(command) => self.deliver(&mut next, command)?,
            Action::Read(number) => match state.processes[*number].reads {
                // A comparison waits for a shard of the secondary that is frozen.
                Some(kvmirror::plan::Step::Round(from))
                    if state.clusters.reports(from.other()).count() < KEYS.len() => {}
                Some(_) => self.decide(&mut next, *number, hash_of(&state.clusters), |process| {
                    process.read(&state.clusters)
                })?,
                None => {}
            },
            Action::Write(number, side) => return Ok(self.write(&mut next, *number, *side)?.then_some(next)),
            Action::Txn(command) => return Ok(self.commit(&mut next, command)?.then_some(next)),
            Action::Timeout(side, at) => {
                next.timeouts += 1;
                self.log(&mut next, (*side, *at), &[], PAUSE_MS)?;
            }
            Action::Move(side) => self.move_on(&mut next, *side)?,
        }
        Ok(Some(next))
    }

    /// All processes die, and all messages are lost.
    fn completes(&self, state: &State) -> Checked<()> {
        self.recoveries.get_or(hash_of(&(&state.clusters, &state.writes)), || self.recover(state))
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Deliver(command) => {
                let (shard, action) = &command.1.actions[0];
                format!("{} {shard} <- {} with ballot {}", command.0, action.verb(), command.1.ballot)
            }
            Action::Read(number) => format!("process {number} takes a snapshot"),
            Action::Write(number, side) => {
                format!("{side} <- write {number}: {:?}", self.bounds.ops[*number])
            }
            Action::Txn(command) => {
                format!("{} <- {}", command.0, format_command(&command.1))
            }
            Action::Timeout(side, at) => format!("the pause of {side} {} ends", group(*at).group),
            Action::Move(side) => format!("the move in {side} goes on"),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Mirror>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.steps.count() + self.decisions.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for side in Side::BOTH {
            for mirror::ShardReport { shard, state, staged, contents, .. } in self.clusters.reports(side) {
                let role = state.role.name();
                let era = state.era;
                let staged = staged.map_or("", |_| ", and one staged");
                writeln!(
                    f,
                    "{side} {shard}: {role} in {}.{} at v{}; {} rounds{staged}",
                    era.timeline, era.term, contents.revision, state.rounds
                )?;
            }
        }
        self.writes
            .iter()
            .enumerate()
            .try_for_each(|(number, write)| writeln!(f, "write {number}: {write:?}"))
    }
}
