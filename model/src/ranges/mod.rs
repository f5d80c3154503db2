//! Reads of one moment, pins and range locks, over two shards in two groups.
//!
//! The groups are [applied states](crate::groups). Some clients write, and one [observer](bounds::Observer) reads the range. A
//! plain map executes each write in the step that first answers it, which is the step of its decision. The observer's result
//! must show a state that this map had during the read.
//!
//! A group answers a query about the range at any time, even if a node would let it wait for a lock. That covers the reads
//! that ignore a new lock. The observer makes one attempt, because the next one would begin afresh.
//!
//! Messages are as in the models of [bundles](crate::bundle): a leader may send any of its duties at any time, the answer may
//! be lost, and the network keeps a few messages for later.

pub mod bounds;
mod machines;
mod observer;
pub mod properties;

use std::fmt;
use std::sync::Arc;

use kvstore::command::{Op, Reply, Request, ShardId};
use kvstore::limits::PIN_FIRST_KEEP_MS;
use kvstore::query::{Answer, Query};
use kvstore::reader::Reader;
use kvstore::txn::{Attempt, TxnCommand, TxnOp};
use paxos::codec;
use paxos::rsm::concerns::{Queries, Time};
use paxos::rsm::state_machine::{RequestId, StateMachine};
use stateright::Property;

use crate::bugs::Bug;
use crate::groups::{self, GROUPS, entry, group, txn_duty};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};
use crate::txn::{format_command, is_retried};
use bounds::{Bounds, Faults, OBSERVER, Observer, PIN, SHARDS, TTL_MS, key, range};
use machines::{Done, Elapsed, FIRST_VALUE, Group, Groups, Machines, pin_query};
use observer::{Progress, Stage, Values};
use properties::PHANTOM;

/// Many times the number of rounds of messages that all transactions take.
const ROUNDS_MAX: usize = 50;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The requests with these numbers arrive in one batch. That of the observer has the highest number.
    Requests(Vec<usize>),
    /// A group answers the reader's query with this number.
    Ask(usize),
    /// The group with this index answers the read of the pin.
    ReadPin(usize),
    /// A message arrives.
    Send(TxnCommand, Answered),
    /// The network keeps a copy of a message.
    Delay(TxnCommand),
    /// The copy with this index arrives.
    Late(usize),
    /// An attempt has taken too long.
    Timeout(Attempt),
    /// The time of a pin's lock passes in the group with this index.
    Wait(usize),
    /// The time of the key that expires passes in the group with this index.
    Expire(usize),
    /// The group with this index continues with a replica that is restored from its pages.
    Restart(usize),
    /// A move begins or continues.
    Move(ShardId),
}

/// The fate of the answer to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answered {
    /// The sender logs it at once.
    Logged,
    /// It is lost.
    Lost,
    /// The network keeps it, and the refusals that became due.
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
    /// The plain map.
    values: Shared<Values>,
    /// The writes, and then the observer's transaction.
    calls: Vec<Call>,
    progress: Shared<Progress>,
    /// The observer's present read, once it has an answer.
    reader: Option<Shared<Reader>>,
    /// With [`Bug::RoundsOverlap`], the state in which each group has answered the first round.
    first_answers: [Option<Shared<Group>>; GROUPS],
    delayed: Vec<Shared<TxnCommand>>,
    /// The faults that may still happen.
    faults: Faults,
    /// Whether the time of the key that expires is still to pass.
    may_expire: bool,
    has_changed_under_lock: bool,
}

impl State {
    /// The index of the group that serves a shard. There is none while the shard is frozen.
    fn owner(&self, shard: ShardId) -> Option<usize> {
        self.groups.iter().position(|group| group.served.contains(&shard))
    }

    /// Whether the observer has sent anything. An earlier restart would have no effect on it.
    fn has_begun(&self) -> bool {
        self.progress.stage != Stage::First || self.progress.is_open()
    }

    fn change_progress<T>(&mut self, change: impl FnOnce(&mut Progress) -> T) -> T {
        let mut progress = self.progress.value.clone();
        let result = change(&mut progress);
        self.progress = Hashed::new(progress);
        result
    }

    /// Notes that the observer's read has begun.
    fn begin(&mut self) {
        let values = self.values.clone();
        self.change_progress(|progress| progress.begin(&values));
    }

    /// Changes the plain map in one step.
    fn change_values(&mut self, change: impl FnOnce(&mut Values)) {
        let mut values = self.values.value.clone();
        change(&mut values);
        if self.progress.is_open() {
            self.change_progress(|progress| progress.moments.insert(values.clone()));
        }
        self.values = Hashed::new(values);
    }
}

/// The model.
pub struct Ranges {
    bounds: Bounds,
    /// The writes, each with the number of the one whose reply it waits for.
    writes: Vec<(Request, Option<usize>)>,
    machines: Machines,
    /// The reader after an answer. `None` if its attempt has failed.
    answers: Steps<Option<Shared<Reader>>>,
    completions: Memo<Checked<()>>,
}

impl Ranges {
    /// The request with this number, if its client may send it now.
    fn request(&self, state: &State, number: usize) -> Option<Request> {
        let Some((request, earlier)) = self.writes.get(number) else {
            return state.progress.log_request(&self.bounds);
        };
        earlier.is_none_or(|earlier| state.calls[earlier].answer.is_some()).then(|| request.clone())
    }

    /// The observer's present read. It begins with the present owners of the shards.
    fn reader(&self, state: &State) -> Option<Shared<Reader>> {
        state.reader.clone().or_else(|| {
            let request = state.progress.read(&self.bounds)?;
            let owners: Vec<_> =
                (0..SHARDS).map(|shard| Some(group(state.owner(ShardId(shard))?).group)).collect();
            Reader::new(request, &owners).ok().map(Hashed::new)
        })
    }

    fn take(&self, state: &mut State, action: &Action) -> Checked<()> {
        match action {
            Action::Requests(numbers) => {
                state.faults.retries -=
                    numbers.iter().filter(|number| state.calls[**number].is_sent).count() as u8;
                self.send_requests(state, numbers)
            }
            Action::Ask(number) => self.ask(state, *number),
            Action::ReadPin(at) => self.read_pin(state, *at),
            Action::Send(command, fate) => self.send(state, command, *fate),
            Action::Delay(command) => {
                state.faults.delays -= 1;
                state.delayed.push(Hashed::new(command.clone()));
                Ok(())
            }
            Action::Late(index) => {
                let command = state.delayed.remove(*index);
                self.send(state, &command, Answered::Lost)
            }
            Action::Timeout(attempt) => {
                state.faults.timeouts -= 1;
                self.send(state, &TxnCommand::Expire { attempt: *attempt }, Answered::Lost)
            }
            Action::Wait(at) => {
                state.faults.waits -= 1;
                self.wait(state, *at)
            }
            Action::Expire(at) => {
                state.may_expire = false;
                self.log(state, *at, &[], Elapsed { led_ms: TTL_MS, log_ms: 0 }).map(drop)
            }
            Action::Restart(at) => {
                state.faults.restarts -= 1;
                state.groups[*at] = self.machines.restart(*at, &state.groups[*at])?;
                Ok(())
            }
            Action::Move(shard) => {
                let (groups, replies) = self.machines.advance_move(&state.groups, *shard)?;
                state.groups = groups;
                replies.iter().try_for_each(|(id, reply)| self.on_reply(state, *id, reply))
            }
        }
    }

    fn log(&self, state: &mut State, at: usize, entries: &[Vec<u8>], elapsed: Elapsed) -> Checked<Arc<Done>> {
        let done = self.machines.log(at, &state.groups[at], entries, elapsed)?;
        let before = std::mem::replace(&mut state.groups[at], done.group.clone());
        state.has_changed_under_lock |= has_changed_under_lock(&before, &done.group);
        done.replies.iter().try_for_each(|(id, reply)| self.on_reply(state, *id, reply))?;
        // A batch removes expired keys after its requests.
        if let Some(key) = self.bounds.expires.filter(|_| !state.may_expire).map(key)
            && state.values.contains_key(&key)
            && done.group.keys.iter().any(|stored| stored.key == key && stored.found.is_none())
        {
            state.change_values(|values| drop(values.remove(&key)));
        }
        Ok(done)
    }

    fn send_requests(&self, state: &mut State, numbers: &[usize]) -> Checked<()> {
        let requests: Vec<_> = numbers.iter().filter_map(|number| self.request(state, *number)).collect();
        let at = requests.first().and_then(|first| state.owner(first.shard)).ok_or("a move never ends")?;
        for number in numbers {
            state.calls[*number].is_sent = true;
            state.calls[*number].waiting += 1;
        }
        if numbers.contains(&self.writes.len()) {
            state.begin();
        }
        self.log(state, at, &Vec::from_iter(requests.iter().map(codec::encode)), Elapsed::default()).map(drop)
    }

    fn on_reply(&self, state: &mut State, id: RequestId, reply: &Reply) -> Checked<()> {
        let of_write = self.writes.iter().position(|(request, _)| request.client == id.client);
        let Some(number) = of_write.or((id.client.0 == OBSERVER).then_some(self.writes.len())) else {
            return Ok(());
        };
        let call = &mut state.calls[number];
        call.waiting = call.waiting.checked_sub(1).ok_or("P9: a log entry gets two replies")?;
        match call.answer.as_deref() {
            _ if is_retried(reply) => return Ok(()),
            Some(first) if first == reply => return Ok(()),
            Some(_) => return Err(format!("P9: the retry of operation {number} gets another reply").into()),
            None if matches!(reply, Reply::Refused(_) | Reply::TxnFailed { .. }) => {
                return Err(format!("operation {number} gets {reply:?}").into());
            }
            None => call.answer = Some(Arc::new(reply.clone())),
        }
        let has_held = !matches!(reply, Reply::Txn(reply) if !reply.held);
        let request = self.request(state, number).ok_or("a request is answered before it is sent")?;
        match &state.progress.stage {
            _ if of_write.is_some() => {}
            Stage::Commit(seen) if seen.is_current(&state.values) != has_held => return Err(PHANTOM.into()),
            Stage::Commit(_) => {}
            _ => state.change_progress(|progress| progress.enter(Stage::Pinned(Default::default()))),
        }
        if has_held {
            state.change_values(|values| execute(values, request.op));
        }
        Ok(())
    }

    /// A group answers a query of the observer's read.
    fn ask(&self, state: &mut State, number: usize) -> Checked<()> {
        let reader = self.reader(state).ok_or("no read is under way")?;
        let queries = reader.queries();
        let (_, id, query) = queries.iter().find(|(open, ..)| *open == number).ok_or("no such query")?;
        let at = id.0 as usize - 1;
        let mut asked = state.groups[at].clone();
        if self.bounds.bug == Some(Bug::RoundsOverlap) {
            asked = state.first_answers[at].get_or_insert(asked).clone();
        }
        let next = self.answers.take(&(&reader, number, &asked), || {
            let mut next = reader.value.clone();
            Ok(next.on_answer(number, asked.store.query(query)).ok().map(|()| Hashed::new(next)))
        })?;
        state.begin();
        state.reader = None;
        let Some(next) = next else {
            state.change_progress(|progress| progress.enter(Stage::Failed));
            return Ok(());
        };
        let Some(found) = next.value.clone().finish() else {
            state.reader = Some(next);
            return Ok(());
        };
        let request = state.progress.read(&self.bounds).ok_or("no read is under way")?;
        let values = state.values.clone();
        state.change_progress(|progress| {
            progress.on_found(&self.bounds, &request, found)?;
            // The function's next read may find the present state.
            progress.moments.extend(progress.is_open().then(|| values.value.clone()));
            Ok(())
        })
    }

    fn read_pin(&self, state: &mut State, at: usize) -> Checked<()> {
        let asked = state.groups[at].clone();
        state.change_progress(|progress| progress.on_pin(at, &asked.pin))?;
        let is_undisturbed = state.faults.waits == self.bounds.faults.waits
            && state.faults.restarts == self.bounds.faults.restarts
            && state.faults.delays == self.bounds.faults.delays;
        if state.progress.stage == Stage::Failed && is_undisturbed {
            return Err("P10: a pin lacks a shard, although no lock has lapsed".into());
        }
        Ok(())
    }

    /// Delivers a message to the group of its shard.
    fn send(&self, state: &mut State, command: &TxnCommand, fate: Answered) -> Checked<()> {
        let Some(at) = state.owner(command.to()) else { return Ok(()) };
        let done = self.log(state, at, &[entry(command.clone())], Elapsed::default())?;
        let next = done.replies.iter().find_map(|(_, reply)| match reply {
            Reply::CrossGroup(answer) => txn_duty(command).take((**answer).clone()),
            _ => None,
        });
        match (fate, next) {
            (Answered::Logged, Some(next)) => self.send(state, &next, Answered::Lost)?,
            (Answered::Logged | Answered::Lost, _) => {}
            (Answered::Delayed, next) => {
                let due = done.due.iter().filter(|duty| !done.group.duties.contains(duty));
                state
                    .delayed
                    .extend(next.into_iter().chain(due.map(|duty| duty.command.clone())).map(Hashed::new));
                state.faults.delays -= 1;
            }
        }
        Ok(())
    }

    /// Lets the locks of a pin lapse. That needs no message, so a dead coordinator can't prevent it (P10).
    fn wait(&self, state: &mut State, at: usize) -> Checked<()> {
        let before = state.groups[at].clone();
        let done = self.log(state, at, &[], Elapsed { log_ms: PIN.lapse_ms, led_ms: 0 })?;
        if self.bounds.observer != Observer::Pin || before.range_locks.is_empty() {
            return Ok(());
        }
        let wakes = before.store.wakes_in_ms().is_some_and(|ms| ms <= PIN.lapse_ms);
        let is_kept = before.range_locks.iter().any(|lock| done.group.range_locks.contains(lock));
        if wakes && !is_kept { Ok(()) } else { Err("P10: the lock of a pin outlasts its time".into()) }
    }

    /// Each request that may arrive, and each write that may arrive in one batch with the observer's transaction.
    fn batches(&self, state: &State) -> Vec<Vec<usize>> {
        let observer = self.writes.len();
        let group_of = |number: usize| {
            // Other models check the retry of a write after its reply.
            let call = &state.calls[number];
            let may_repeat = state.faults.retries > 0 && (number == observer || call.answer.is_none());
            state.owner(self.request(state, number).filter(|_| !call.is_sent || may_repeat)?.shard)
        };
        let groups: Vec<_> = (0..=observer).map(group_of).collect();
        let due = (0..=observer).filter(|number| groups[*number].is_some());
        let is_new = |number: usize| !state.calls[number].is_sent;
        let joins = |number: &usize| {
            *number != observer && groups[*number] == groups[observer] && is_new(*number) && is_new(observer)
        };
        let joined = due.clone().filter(joins).map(|number| vec![number, observer]);
        due.map(|number| vec![number]).chain(joined).collect()
    }

    /// The queries of the observer that a group may answer.
    fn queries(&self, state: &State, actions: &mut Vec<Action>) {
        for (number, id, query) in self.reader(state).map(|reader| reader.queries()).unwrap_or_default() {
            let store = &state.groups[id.0 as usize - 1].store;
            if matches!(query, Query::Range(_)) || !store.is_blocked(&query, false) {
                actions.push(Action::Ask(number));
            }
        }
        if let Stage::Pinned(parts) = &state.progress.stage {
            let is_due =
                |at: &usize| parts[*at].is_none() && !state.groups[*at].store.is_blocked(&pin_query(), false);
            actions.extend((0..GROUPS).filter(is_due).map(Action::ReadPin));
        }
    }

    /// Carries out all duties, without losses and timeouts.
    fn settle(&self, state: &mut State) -> Checked<()> {
        for _ in 0..ROUNDS_MAX {
            let before = state.groups.clone();
            for duty in before.iter().flat_map(|group| &group.duties) {
                self.send(state, &duty.command, Answered::Logged)?;
            }
            if let Some(shard) = self.bounds.moves {
                self.take(state, &Action::Move(shard))?;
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

    /// Sends each request once more to groups at rest, and then abandons the pin.
    fn finish(&self, mut state: State) -> Checked<()> {
        for number in 0..state.calls.len() {
            if self.request(&state, number).is_none() {
                continue;
            }
            self.send_requests(&mut state, &[number])?;
            self.settle(&mut state)?;
            if state.calls[number].answer.is_none() {
                return Err(format!("operation {number} is never answered").into());
            }
        }
        for at in 0..GROUPS {
            self.log(&mut state, at, &[], Elapsed { log_ms: PIN_FIRST_KEEP_MS, led_ms: 0 })?;
        }
        if state.groups.iter().any(|group| group.store.pins() > 0) {
            return Err("a pin remains".into());
        }
        if properties::has_values(&state) { Ok(()) } else { Err("a write is missing or repeated".into()) }
    }
}

impl World for Ranges {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Ranges {
        let mut writes = Vec::new();
        for (position, write) in bounds.writers.iter().flat_map(|writes| writes.iter().enumerate()) {
            let number = writes.len();
            writes.push((write.request(number), (position > 0).then(|| number - 1)));
        }
        Ranges {
            bounds,
            writes,
            machines: Machines::default(),
            answers: Steps::default(),
            completions: Memo::default(),
        }
    }

    fn start(&self) -> State {
        let first = |at| self.machines.first(at, &self.bounds).unwrap_or_else(|why| panic!("{why}"));
        State {
            groups: std::array::from_fn(first),
            values: Hashed::new(
                self.bounds.present.chars().map(|name| (key(name), FIRST_VALUE.into())).collect(),
            ),
            calls: vec![Call::default(); self.writes.len() + 1],
            progress: Hashed::new(Progress::new()),
            reader: None,
            first_answers: Default::default(),
            delayed: Vec::new(),
            faults: self.bounds.faults,
            may_expire: self.bounds.expires.is_some(),
            has_changed_under_lock: false,
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // Other models check the writes by themselves, and `completes` checks the end of a pin.
        if matches!(state.progress.stage, Stage::Shown { .. } | Stage::Failed) {
            return;
        }
        self.queries(state, actions);
        actions.extend(self.batches(state).into_iter().map(Action::Requests));
        let Faults { delays, timeouts, waits, restarts, .. } = state.faults;
        for (at, group) in state.groups.iter().enumerate() {
            for duty in &group.duties {
                let send = |fate| Action::Send(duty.command.clone(), fate);
                actions.extend([Answered::Logged, Answered::Lost].map(send));
                if duty.command.attempt().age.client.0 != OBSERVER {
                    continue;
                }
                if delays > 0 {
                    actions.extend([Action::Delay(duty.command.clone()), send(Answered::Delayed)]);
                }
                if timeouts > 0 && duty.expire().is_some() {
                    actions.push(Action::Timeout(duty.command.attempt()));
                }
            }
            let expires = |name| group.keys.iter().any(|stored| stored.key == key(name));
            actions.extend((waits > 0 && !group.store.is_idle()).then_some(Action::Wait(at)));
            actions.extend(
                (state.may_expire && self.bounds.expires.is_some_and(expires)).then_some(Action::Expire(at)),
            );
            actions.extend((restarts > 0 && state.has_begun()).then_some(Action::Restart(at)));
        }
        actions.extend((0..state.delayed.len()).map(Action::Late));
        actions.extend(self.bounds.moves.map(Action::Move));
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        self.take(&mut next, action).map(|()| Some(next))
    }

    /// The delayed messages are lost, and the observer reads nothing more.
    fn completes(&self, state: &State) -> Checked<()> {
        let name = |state: &State, is_at_rest: bool| {
            let commit = Some(&state.progress).filter(|progress| matches!(progress.stage, Stage::Commit(_)));
            hash_of(&(&state.groups, &state.values, &state.calls, commit, is_at_rest))
        };
        self.completions.get_or(name(state, false), || {
            let mut state = state.clone();
            self.settle(&mut state)?;
            self.completions.get_or(name(&state, true), || self.finish(state))
        })
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Requests(numbers) => format!("operations {numbers:?} arrive"),
            Action::Ask(number) => format!("the reader gets the answer for its part {number}"),
            Action::ReadPin(at) => format!("the pin is read in {}", group(*at).group),
            Action::Send(command, fate) => format!("{}; answer: {fate:?}", format_command(command)),
            Action::Delay(command) => format!("the network keeps {}", format_command(command)),
            Action::Late(index) => format!("delayed message {index} arrives"),
            Action::Timeout(attempt) => format_command(&TxnCommand::Expire { attempt: *attempt }),
            Action::Wait(at) => format!("{} ms of log time pass in {}", PIN.lapse_ms, group(*at).group),
            Action::Expire(at) => format!("{TTL_MS} ms of led time pass in {}", group(*at).group),
            Action::Restart(at) => format!("{} is restored from its pages", group(*at).group),
            Action::Move(shard) => format!("{shard} moves"),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Ranges>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.batches.count() + self.answers.count()
    }
}

/// Whether a key of the range has changed in a shard whose range lock has outlasted the step.
fn has_changed_under_lock(before: &Group, after: &Group) -> bool {
    let mut kept = before.range_locks.iter().filter(|lock| after.range_locks.contains(lock));
    kept.any(|(shard, _)| {
        let [before, after] = [before, after].map(|group| {
            let keys =
                group.keys.iter().filter(|stored| stored.shard == *shard && range().contains(&stored.key));
            keys.map(|stored| &stored.found)
        });
        before.ne(after)
    })
}

/// Executes a write whose compares have held on the plain map.
fn execute(values: &mut Values, op: Op) {
    let ops = match op {
        Op::Put { key, value } => vec![TxnOp::Put { key, value }],
        Op::Delete { key } => vec![TxnOp::Delete { key }],
        Op::Txn(txn) => txn.then,
        other => unreachable!("no model of ranges sends {other:?}"),
    };
    for op in ops {
        match op {
            TxnOp::Put { key, value } => drop(values.insert(key, value)),
            TxnOp::Delete { key } => drop(values.remove(&key)),
            TxnOp::Append { key, value } => values.entry(key).or_default().extend(value),
            other => unreachable!("no model of ranges sends {other:?}"),
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answers: Vec<_> = self.calls.iter().map(|call| call.answer.as_ref()).collect();
        groups::write(f, self.groups.iter().map(|group| &group.store), &answers)?;
        for (at, stored) in self.groups.iter().enumerate().filter(|(_, stored)| stored.store.pins() > 0) {
            let Answer::Pin(pin) = &stored.pin else { continue };
            writeln!(f, "{} has the pin: {pin:?}", group(at).group)?;
        }
        if let Some(found) = self.reader.as_ref().and_then(|reader| reader.found()) {
            writeln!(f, "the first round has found {found:?}")?;
        }
        let pairs =
            self.values.iter().map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
        writeln!(f, "plain map: {}", pairs.collect::<Vec<_>>().join(", "))?;
        writeln!(f, "observer: {:?}", self.progress.stage)?;
        self.delayed.iter().try_for_each(|command| writeln!(f, "delayed: {}", format_command(command)))
    }
}
