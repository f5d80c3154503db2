//! Transactions in bundles, over four shards in two or three groups.
//!
//! The groups are [applied states](crate::groups). A plain map executes each request in the step that first answers it.
//! Replies, reads, changelogs, cluster snapshots and the charges of the tenant must all agree with that map, so the order
//! is strict.
//!
//! A leader may send any of its duties at any time, alone or joined, and the answer may be lost. The network keeps only
//! a few messages for later. In the models of [`crate::txn`] it keeps all, which leaves room for fewer transactions.

pub mod bounds;
mod machines;
pub mod properties;

use std::fmt;
use std::sync::Arc;

use kvstore::command::{Refusal, Reply, Request, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::BUNDLE_WAIT_MS;
use kvstore::txn::{Attempt, Conflict, TxnCommand, TxnDuty};
use paxos::codec;
use paxos::rsm::state_machine::RequestId;
use stateright::Property;

use crate::groups::{self, entry, group, is_answer, txn_duty};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::reference::Reference;
use crate::search::{Search, World};
use crate::steps::Checked;
use crate::txn::bounds::only_reads;
use crate::txn::{format_command, is_retried};
use bounds::{Bounds, Faults, SHARDS, Situation, request, shard};
use machines::{Done, Groups, Machines, role_change};

/// Many times the number of rounds of messages that all transactions take.
const ROUNDS_MAX: usize = 50;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The requests with these numbers arrive in one batch of the group with this index.
    Requests(usize, Vec<usize>),
    /// Messages arrive in one entry.
    Send(Vec<TxnCommand>, Answers),
    /// The network keeps a copy of a message.
    Delay(TxnCommand),
    /// The copy with this index arrives.
    Late(usize),
    /// An attempt has taken too long.
    Timeout(Attempt),
    /// A group's next bundle has waited long enough.
    Overlap(usize),
    /// A group turns bundles on.
    Upgrade(usize),
    /// A move begins or continues.
    Move(ShardId),
    /// A mirror pauses a shard, or resumes it.
    Mirror(ShardId),
}

/// The fate of the answers to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answers {
    /// The sender logs them at once.
    Logged,
    /// They are lost.
    Lost,
    /// The network keeps them, and the votes and refusals that became due.
    Delayed,
}

/// The history of a request.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct Call {
    is_sent: bool,
    /// Number of its log entries without a reply.
    waiting: u8,
    answer: Option<Arc<Reply>>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    groups: Groups,
    reference: Shared<Reference>,
    calls: Vec<Call>,
    delayed: Vec<Shared<TxnCommand>>,
    /// The faults that may still happen.
    faults: Faults,
    /// Number of the mirror's commands since the pairing: 1 while the shard is paused.
    role_changes: usize,
    has_reached: bool,
}

impl State {
    /// The index of the group that owns a shard. There is none while the shard is frozen.
    fn owner(&self, shard: ShardId) -> Option<usize> {
        self.groups.iter().position(|group| group.owned.contains(&shard))
    }
}

/// The model.
pub struct Bundles {
    bounds: Bounds,
    requests: Vec<Request>,
    machines: Machines,
    completions: Memo<Checked<()>>,
    /// The results of the properties that compare the groups with the reference.
    comparisons: Memo<bool>,
}

impl Bundles {
    fn log(&self, state: &mut State, at: usize, entries: &[Vec<u8>], after_ms: u64) -> Checked<Arc<Done>> {
        let done = self.machines.log(at, &state.groups[at], entries, after_ms)?;
        let before = std::mem::replace(&mut state.groups[at], done.group.clone());
        for (_, bundled) in before.bundles.iter().filter(|bundle| !done.group.bundles.contains(bundle)) {
            let replies = || bundled.iter().filter_map(|id| done.replies.iter().find(|(to, _)| to == id));
            let all = replies().count();
            let executed = replies().filter(|(_, reply)| is_answer(reply)).count();
            state.has_reached |= match self.bounds.reaches {
                Situation::Shared => executed > 1,
                Situation::Loser => executed > 0 && executed < all,
                Situation::Deferred => all < bundled.len(),
            };
        }
        done.replies.iter().try_for_each(|(id, reply)| self.on_reply(state, *id, reply))?;
        Ok(done)
    }

    fn on_reply(&self, state: &mut State, id: RequestId, reply: &Reply) -> Checked<()> {
        let Some(number) = self.requests.iter().position(|request| request.client == id.client) else {
            return Ok(());
        };
        let request = &self.requests[number];
        let call = &mut state.calls[number];
        call.waiting = call.waiting.checked_sub(1).ok_or("P9: a log entry gets two replies")?;
        // A further attempt may meet the locks of its first one.
        let is_first_attempt = state.faults.retries == self.bounds.faults.retries;
        match (reply, call.answer.as_deref().filter(|_| !only_reads(request))) {
            (Reply::Refused(Refusal::Conflict(Conflict::Older)), _) if number == 0 && is_first_attempt => {
                Err("P10: the oldest transaction loses".into())
            }
            _ if is_retried(reply) => Ok(()),
            (Reply::Refused(Refusal::Quota(_)), None)
                if properties::needs_room(self, &state.reference, request) =>
            {
                Ok(())
            }
            (_, Some(first)) if first == reply => Ok(()),
            (_, Some(_)) => Err(format!("P9: the retry of operation {number} gets another reply").into()),
            (_, None) => {
                let mut reference = state.reference.value.clone();
                if reference.execute(&request.op) != *reply {
                    return Err(
                        format!("P7: operation {number} gets a reply that a plain map doesn't give").into()
                    );
                }
                call.answer = Some(Arc::new(reply.clone()));
                state.reference = Hashed::new(reference);
                Ok(())
            }
        }
    }

    fn request(&self, state: &mut State, at: usize, numbers: &[usize]) -> Checked<Arc<Done>> {
        for number in numbers {
            state.calls[*number].is_sent = true;
            state.calls[*number].waiting += 1;
        }
        let entries: Vec<_> = numbers.iter().map(|number| codec::encode(&self.requests[*number])).collect();
        self.log(state, at, &entries, 0)
    }

    /// Delivers messages to the group of the first one's shard.
    fn send(&self, state: &mut State, commands: &[TxnCommand], fate: Answers) -> Checked<()> {
        let Some(at) = commands.first().and_then(|first| state.owner(first.to())) else { return Ok(()) };
        let command = if let [single] = commands {
            single.clone().into()
        } else {
            GroupCommand::Txns(commands.to_vec())
        };
        let done = self.log(state, at, &[entry(command)], 0)?;
        let answers = done.replies.iter().flat_map(|(_, reply)| match reply {
            Reply::CrossGroup(answer) => std::slice::from_ref(&**answer),
            Reply::CrossGroupEach(answers) => answers,
            _ => &[],
        });
        let next = commands
            .iter()
            .zip(answers)
            .filter_map(|(command, answer)| txn_duty(command).take(answer.clone()));
        match fate {
            Answers::Logged => self.send(state, &next.collect::<Vec<_>>(), Answers::Lost)?,
            Answers::Lost => {}
            Answers::Delayed => {
                let due = done.due.iter().filter(|duty| !done.group.duties.contains(duty));
                state.delayed.extend(next.chain(due.map(|duty| duty.command.clone())).map(Hashed::new));
                state.faults.delays -= 1;
            }
        }
        Ok(())
    }

    fn take(&self, state: &mut State, action: &Action) -> Checked<()> {
        match action {
            Action::Requests(at, numbers) => {
                state.faults.retries -=
                    numbers.iter().filter(|number| state.calls[**number].is_sent).count() as u8;
                self.request(state, *at, numbers).map(drop)
            }
            Action::Send(commands, fate) => self.send(state, commands, *fate),
            Action::Delay(command) => {
                state.faults.delays -= 1;
                state.delayed.push(Hashed::new(command.clone()));
                Ok(())
            }
            Action::Late(index) => {
                let command = state.delayed.remove(*index);
                self.send(state, std::slice::from_ref(&command.value), Answers::Lost)
            }
            Action::Timeout(attempt) => {
                state.faults.timeouts -= 1;
                self.send(state, &[TxnCommand::Expire { attempt: *attempt }], Answers::Lost)
            }
            Action::Overlap(at) => {
                state.faults.overlaps -= 1;
                self.log(state, *at, &[], BUNDLE_WAIT_MS).map(drop)
            }
            Action::Upgrade(at) => self.log(state, *at, &[entry(GroupCommand::StartBundles)], 0).map(drop),
            Action::Move(shard) => {
                let replies = self.machines.advance_move(&mut state.groups, *shard)?;
                replies.iter().try_for_each(|(id, reply)| self.on_reply(state, *id, reply))
            }
            Action::Mirror(shard) => {
                state.role_changes += 1;
                self.log(
                    state,
                    self.bounds.first_owner(*shard),
                    &[role_change(*shard, state.role_changes)],
                    0,
                )
                .map(drop)
            }
        }
    }

    /// Each set of unanswered requests that may arrive together.
    fn batches(&self, state: &State, at: usize) -> impl Iterator<Item = Vec<usize>> {
        let count = self.requests.len();
        let sets =
            (1..1 << count).map(move |bits| (0..count).filter(|number| bits & 1 << number != 0).collect());
        sets.filter(move |numbers: &Vec<usize>| {
            let is_due = |number: &usize| {
                state.calls[*number].answer.is_none() && state.owner(self.requests[*number].shard) == Some(at)
            };
            let retries = numbers.iter().filter(|number| state.calls[**number].is_sent).count();
            numbers.iter().all(is_due) && retries <= usize::from(state.faults.retries)
        })
    }

    /// Carries out all duties, without losses and timeouts.
    fn settle(&self, state: &mut State) -> Checked<()> {
        for _ in 0..ROUNDS_MAX {
            let before = state.groups.clone();
            for duty in before.iter().flat_map(|group| &group.duties) {
                self.send(state, std::slice::from_ref(&duty.command), Answers::Logged)?;
            }
            if let Some(name) = self.bounds.moves {
                self.take(state, &Action::Move(shard(name)))?;
            }
            if state.groups == before {
                break;
            }
        }
        let is_idle = state.groups.iter().all(|group| group.store.is_idle());
        if is_idle && state.calls.iter().all(|call| call.waiting == 0) {
            Ok(())
        } else {
            Err("a transaction never ends".into())
        }
    }

    /// Sends each request once more to groups at rest.
    fn retry_all(&self, mut state: State) -> Checked<()> {
        for (number, request) in self.requests.iter().enumerate() {
            let at = state.owner(request.shard).ok_or("a move never ends")?;
            self.request(&mut state, at, &[number])?;
            self.settle(&mut state)?;
            if state.calls[number].answer.is_none()
                && !properties::needs_room(self, &state.reference, request)
            {
                return Err(format!("operation {number} is never answered").into());
            }
        }
        if properties::has_changes(&state) { Ok(()) } else { Err("a write is missing or repeated".into()) }
    }
}

impl World for Bundles {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Bundles {
        Bundles {
            requests: bounds.ops.iter().enumerate().map(|(number, op)| request(number, op)).collect(),
            machines: Machines::new(&bounds),
            bounds,
            completions: Memo::default(),
            comparisons: Memo::default(),
        }
    }

    fn start(&self) -> State {
        let mut reference = Reference::new(SHARDS);
        for op in &self.bounds.before {
            reference.execute(op);
        }
        State {
            groups: (0..self.bounds.groups)
                .map(|at| self.machines.first(at).unwrap_or_else(|why| panic!("{why}")))
                .collect(),
            reference: Hashed::new(reference),
            calls: vec![Call::default(); self.requests.len()],
            delayed: Vec::new(),
            faults: self.bounds.faults,
            role_changes: 0,
            has_reached: false,
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let Faults { delays, timeouts, overlaps, .. } = state.faults;
        for (at, group) in state.groups.iter().enumerate() {
            actions.extend(self.batches(state, at).map(|numbers| Action::Requests(at, numbers)));
            let joins =
                |a: &TxnDuty, b: &TxnDuty| a.command.attempt() == b.command.attempt() && a.urgent && b.urgent;
            let joined = group.duties.chunk_by(joins).filter(|duties| duties.len() > 1);
            for duties in group.duties.chunks(1).chain(joined) {
                let commands: Vec<_> = duties.iter().map(|duty| duty.command.clone()).collect();
                if let [command] = &commands[..]
                    && delays > 0
                    && duties[0].urgent
                {
                    actions.extend([
                        Action::Delay(command.clone()),
                        Action::Send(commands.clone(), Answers::Delayed),
                    ]);
                }
                actions.extend(
                    [Answers::Logged, Answers::Lost].map(|fate| Action::Send(commands.clone(), fate)),
                );
            }
            actions.extend(
                group.bundles.iter().filter(|_| timeouts > 0).map(|(attempt, _)| Action::Timeout(*attempt)),
            );
            let is_waiting = !group.bundles.is_empty() && !group.store.queued().is_empty();
            actions.extend((overlaps > 0 && is_waiting).then_some(Action::Overlap(at)));
            actions.extend((!group.store.has_bundles()).then_some(Action::Upgrade(at)));
        }
        actions.extend((0..state.delayed.len()).map(Action::Late));
        actions.extend(self.bounds.moves.map(shard).map(Action::Move));
        actions.extend(self.bounds.pauses.filter(|_| state.role_changes < 2).map(shard).map(Action::Mirror));
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        self.take(&mut next, action).map(|()| Some(next))
    }

    /// The delayed messages are lost, and the pause ends.
    fn completes(&self, state: &State) -> Checked<()> {
        let name = |state: &State, is_at_rest: bool| {
            hash_of(&(&state.groups, &state.reference, &state.calls, is_at_rest))
        };
        self.completions.get_or(name(state, false), || {
            let mut state = state.clone();
            if let Some(name) = self.bounds.pauses.filter(|_| state.role_changes == 1) {
                self.take(&mut state, &Action::Mirror(shard(name)))?;
            }
            self.settle(&mut state)?;
            self.completions.get_or(name(&state, true), || self.retry_all(state))
        })
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Requests(at, numbers) => format!("{} <- operations {numbers:?}", group(*at).group),
            Action::Send(commands, fate) => {
                format!(
                    "{}; answers: {fate:?}",
                    commands.iter().map(format_command).collect::<Vec<_>>().join(" + ")
                )
            }
            Action::Delay(command) => format!("the network keeps {}", format_command(command)),
            Action::Late(index) => format!("delayed message {index} arrives"),
            Action::Timeout(attempt) => format_command(&TxnCommand::Expire { attempt: *attempt }),
            Action::Overlap(at) => format!("{BUNDLE_WAIT_MS} ms pass in {}", group(*at).group),
            Action::Upgrade(at) => format!("{} turns bundles on", group(*at).group),
            Action::Move(shard) => format!("{shard} moves"),
            Action::Mirror(shard) => format!("a mirror pauses or resumes {shard}"),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Bundles>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.batches.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answers: Vec<_> = self.calls.iter().map(|call| call.answer.as_ref()).collect();
        groups::write(f, self.groups.iter().map(|group| &group.store), &answers)?;
        self.delayed.iter().try_for_each(|command| writeln!(f, "delayed: {}", format_command(command)))
    }
}
