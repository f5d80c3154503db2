//! Keys that expire: a key is written, renewed, locked and moved, while leaders count the time and are replaced.
//!
//! All clocks follow the true time. A leader reads its clock when it builds a batch. The time since its last reading is
//! lost when another leader takes over, and a batch of a leader that was deposed may be chosen late.
//!
//! The next leader but one may then adopt that batch, with time that others have counted already. A renewal
//! that arrives before the key is removed is in time, and doesn't change the version.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::{Op, Reply, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use kvstore::txn::{self, Access, Age, Attempt, Changes, Decision, TxnCommand};
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::rsm::concerns::Time;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::Epoch;
use shardmaster::orders::Order;
use stateright::Property;

use crate::expiry::bounds::{Bounds, KEY, SHARD, TTL};
use crate::groups::{GROUPS, check, enter_at, entry, group, hash_of_store, tick_of};
use crate::hashed::Shared;
use crate::memo::Memo;
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};

pub mod bounds;
pub mod properties;

/// Epoch of the copy in the other group.
const EPOCH: Epoch = Epoch(2);
/// More messages than a move takes.
const MESSAGES_MAX: usize = 100;

/// An action of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A millisecond passes.
    Pass,
    /// The leader proposes an empty batch.
    Batch,
    /// A request is chosen and applied: the first try, a retry or a duplicate.
    Arrive(usize),
    /// Another leader takes over.
    Elect {
        /// Whether it first adopts a batch of the leader before the last one.
        late: bool,
    },
    /// A transaction locks the key.
    Lock,
    /// The transaction is decided.
    Unlock,
    /// The shard moves to the other group.
    Move,
}

/// A leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// The round of its ballot.
    pub round: u64,
    /// Time since the last reading of its clock, in ms.
    pub unread: u64,
}

/// The expected state of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Expected {
    /// The version of the value.
    pub version: u64,
    /// When its time began.
    pub since: u64,
    /// The time that leaders have counted since then, in ms.
    pub counted: u64,
}

/// The state of a group, with values derived from it.
#[derive(Debug)]
pub struct Group {
    store: Store,
    /// The version of the key.
    pub version: Option<u64>,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The groups.
    pub groups: [Shared<Group>; GROUPS],
    /// The present leader of each group.
    pub leaders: [Leader; GROUPS],
    /// The leader before, in the group that began with the shard. It goes on.
    pub deposed: Option<Leader>,
    /// The group that serves the shard.
    pub owner: usize,
    /// The true time, in ms.
    pub now: u64,
    /// The key. `None` if it is absent.
    pub expected: Option<Expected>,
    /// The requests that were executed.
    pub executed: Vec<bool>,
    /// Whether the key is locked now, and whether it ever was.
    pub locked: (bool, bool),
}

/// The groups after a step, and the last reply.
type Done = Arc<([Shared<Group>; GROUPS], Option<Reply>)>;

/// The model.
pub struct Expiry {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<Done>,
    groups: Memo<Shared<Group>>,
}

fn attempt() -> Attempt {
    let age = Age { sent_at: LogTime(0), client: ClientId(9), sequence: Sequence(1) };
    // No group serves the home shard, so only this model ends the attempt.
    Attempt { home: ShardId(1), number: 1, age }
}

fn two_appends() -> Decision {
    let append = |value: &str| Changes {
        writes: vec![(KEY.into(), Some(value.into()))],
        expiries: vec![(KEY.into(), txn::Expiry::Unchanged)],
    };
    Decision::Series { lock: 1, steps: vec![append("12"), append("123")] }
}

/// Moves the shard from group 0 to group 1, with the shipped commands of the handoff. All entries are logged at the
/// same time.
fn move_shard(stores: &mut [Store; GROUPS], rounds: [u64; GROUPS]) {
    let log = |stores: &mut [Store; GROUPS], at: usize, command: HandoffCommand| {
        enter_at(&mut stores[at], tick_of(rounds[at], Some(0)), Some(&entry(command)));
    };
    log(stores, 1, HandoffCommand::Order(Order::Stage { shard: SHARD, epoch: EPOCH, from: group(0) }));
    for _ in 0..MESSAGES_MAX {
        let Some(duty) = stores[1].duties().into_iter().find(|duty| duty.shard == SHARD) else { break };
        for command in duty.messages(group(1)) {
            log(stores, 0, command);
        }
        if let Some(chunk) = duty.take(stores[0].query(&duty.pull())) {
            log(stores, 1, chunk);
        }
    }
    log(stores, 0, HandoffCommand::Order(Order::Release { shard: SHARD, epoch: EPOCH }));
}

impl Expiry {
    fn group(&self, at: usize, store: Store) -> Shared<Group> {
        self.groups.share(hash_of_store(at, &store), || Group {
            version: match store.query(&Query::Get { shard: SHARD, key: KEY.into() }) {
                Answer::Value(found) => found.map(|(_, version)| version),
                _ => None,
            },
            fault: check(self.bounds.store(at), &store).err(),
            store,
        })
    }

    fn step(
        &self,
        groups: &[Shared<Group>; GROUPS],
        event: impl Hash,
        step: impl FnOnce(&mut [Store; GROUPS]) -> Option<Reply>,
    ) -> Checked<Done> {
        self.steps.take(&(groups, event), || {
            let mut stores = groups.each_ref().map(|group| group.store.clone());
            let reply = step(&mut stores);
            let mut at = 0..;
            let groups = stores.map(|store| self.group(at.next().unwrap_or_default(), store));
            Ok(Arc::new((groups, reply)))
        })
    }

    /// A group applies an entry of its present leader, which reads its clock.
    fn log(&self, state: &mut State, at: usize, bytes: Option<&[u8]>) -> Checked<Option<Reply>> {
        let Leader { round, unread } = state.leaders[at];
        let done = self.step(&state.groups, (at, round, unread, bytes), |stores| {
            enter_at(&mut stores[at], tick_of(round, Some(unread)), bytes)
        })?;
        state.leaders[at].unread = 0;
        state.groups = done.0.clone();
        if at == state.owner
            && let Some(expected) = &mut state.expected
        {
            expected.counted += unread;
        }
        Ok(done.1.clone())
    }

    /// Another leader of the owner begins. Batches of the deposed one don't count, whenever they come.
    fn elect(&self, state: &mut State, late: bool) -> Checked<()> {
        let at = state.owner;
        let last = state.leaders[state.owner];
        let next = Leader { round: last.round + 1, unread: 0 };
        let adopted = state.deposed.filter(|_| late);
        let done = self.step(&state.groups, ("elected", at, next.round, adopted), |stores| {
            if let Some(Leader { round, unread }) = adopted {
                enter_at(&mut stores[at], tick_of(round, Some(unread)), None);
            }
            enter_at(&mut stores[at], tick_of(next.round, None), None)
        })?;
        state.groups = done.0.clone();
        state.leaders[at] = next;
        state.deposed = Some(last);
        Ok(())
    }

    /// Updates the expected state of the key, if a request is executed now for the first time.
    fn update_expected(&self, state: &mut State, n: usize, reply: Option<&Reply>) -> Checked<()> {
        if std::mem::replace(&mut state.executed[n], true) {
            return Ok(());
        }
        let begin = |version| Some(Expected { version, since: state.now, counted: 0 });
        state.expected = match (&self.bounds.requests[n].op, reply, state.expected) {
            (Op::PutFor { .. }, Some(Reply::Written { version, .. }), _) => begin(*version),
            (Op::Expire { .. }, Some(Reply::Expires { exists: true }), Some(expected)) => {
                begin(expected.version)
            }
            (Op::Expire { .. }, Some(Reply::Expires { exists: false }), None) => None,
            (op, reply, expected) => {
                return Err(format!("P12: {op:?} is answered {reply:?}, with {expected:?}").into());
            }
        };
        Ok(())
    }

    /// Removes the key from what is expected, if its time is over, and compares it with the group.
    fn compare(&self, state: &mut State) -> Checked<()> {
        let is_due = |expected: &Expected| expected.counted >= TTL && !state.locked.0;
        state.expected = state.expected.filter(|expected| !is_due(expected));
        let found = state.groups[state.owner].version;
        if found == state.expected.map(|expected| expected.version) {
            return Ok(());
        }
        Err(format!("P12: at {} ms the key has version {found:?}, not {:?}", state.now, state.expected)
            .into())
    }
}

impl World for Expiry {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Expiry {
        Expiry { bounds, steps: Steps::default(), groups: Memo::default() }
    }

    fn start(&self) -> State {
        let mut stores = [0, 1].map(|at| self.bounds.store(at));
        for store in &mut stores {
            enter_at(store, tick_of(1, None), None);
        }
        enter_at(&mut stores[1], tick_of(1, Some(self.bounds.ahead)), None);
        let mut at = 0..;
        State {
            groups: stores.map(|store| self.group(at.next().unwrap_or_default(), store)),
            leaders: [Leader { round: 1, unread: 0 }; GROUPS],
            deposed: None,
            owner: 0,
            now: 0,
            expected: None,
            executed: vec![false; self.bounds.requests.len()],
            locked: (false, false),
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((state.now < self.bounds.last_time).then_some(Action::Pass));
        actions.push(Action::Batch);
        // A request for a locked key would have to wait. The models of transactions have that.
        let requests = if state.locked.0 { 0 } else { self.bounds.requests.len() };
        actions.extend((0..requests).map(Action::Arrive));
        if state.leaders[state.owner].round <= self.bounds.elections {
            actions.push(Action::Elect { late: false });
            actions.extend(state.deposed.map(|_| Action::Elect { late: true }));
        }
        match state.locked {
            (true, _) => actions.push(Action::Unlock),
            (false, true) => {}
            (false, false) => actions.extend(self.bounds.locks.then_some(Action::Lock)),
        }
        actions.extend((self.bounds.moves && state.owner == 0 && !state.locked.0).then_some(Action::Move));
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        let at = state.owner;
        match *action {
            Action::Pass => {
                next.now += 1;
                for leader in next.leaders.iter_mut().chain(&mut next.deposed) {
                    leader.unread += 1;
                }
                return Ok(Some(next));
            }
            Action::Batch => {
                self.log(&mut next, at, None)?;
            }
            Action::Arrive(n) => {
                let reply = self.log(&mut next, at, Some(&codec::encode(&self.bounds.requests[n])))?;
                self.update_expected(&mut next, n, reply.as_ref())?;
            }
            Action::Elect { late } => self.elect(&mut next, late)?,
            Action::Lock => {
                let keys =
                    vec![(KEY.into(), if self.bounds.commits { Access::READ_WRITE } else { Access::READ })];
                self.log(
                    &mut next,
                    at,
                    Some(&entry(TxnCommand::Prepare { attempt: attempt(), shard: SHARD, keys })),
                )?;
                next.locked = (true, true);
            }
            Action::Unlock => {
                let mut decision = Decision::Abort;
                if let Some(expected) = next.expected.as_mut().filter(|_| self.bounds.commits) {
                    expected.version += 2;
                    decision = two_appends();
                }
                self.log(
                    &mut next,
                    at,
                    Some(&entry(TxnCommand::Decide { attempt: attempt(), shard: SHARD, decision })),
                )?;
                next.locked.0 = false;
            }
            Action::Move => {
                self.log(&mut next, 0, None)?;
                self.log(&mut next, 1, None)?;
                self.compare(&mut next)?;
                let rounds = next.leaders.map(|leader| leader.round);
                let done = self.step(&next.groups, ("moves", rounds), |stores| {
                    move_shard(stores, rounds);
                    None
                })?;
                next.groups = done.0.clone();
                next.owner = 1;
                next.deposed = None;
            }
        }
        self.compare(&mut next)?;
        Ok(Some(next))
    }

    /// Once the key is unlocked, it goes when its time is over, and the group rests.
    fn completes(&self, state: &State) -> Checked<()> {
        let mut state = state.clone();
        if state.locked.0 {
            let Ok(Some(next)) = self.after(&state, &Action::Unlock) else { return Ok(()) };
            state = next;
        }
        for leader in &mut state.leaders {
            leader.unread += TTL;
        }
        // A fault on the way is one of another property.
        let at = state.owner;
        if self.log(&mut state, at, None).and_then(|_| self.compare(&mut state)).is_err() {
            return Ok(());
        }
        match (state.expected, state.groups[state.owner].store.wakes_in_ms()) {
            (None, None) => Ok(()),
            (expected, wakes) => {
                Err(format!("{expected:?} is left, and the group wakes in {wakes:?} ms").into())
            }
        }
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Pass => "1 ms passes".to_string(),
            Action::Batch => "the leader proposes an empty batch".to_string(),
            Action::Arrive(n) => format!("{:?} arrives", self.bounds.requests[*n].op),
            Action::Elect { late: false } => "another leader begins".to_string(),
            Action::Elect { late: true } => {
                "another leader begins, and adopts a late batch of a deposed one".to_string()
            }
            Action::Lock => "a transaction locks the key".to_string(),
            Action::Unlock => "the transaction is decided".to_string(),
            Action::Move => "the shard moves to the other group".to_string(),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Expiry>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} ms, {} serves the key: ", self.now, group(self.owner).group)?;
        match self.expected {
            None => write!(f, "absent"),
            Some(Expected { version, since, counted }) => {
                write!(f, "version {version}, since {since} ms, {counted} ms counted")
            }
        }?;
        let Leader { round, unread } = self.leaders[self.owner];
        write!(f, "\nleader {round} has {unread} ms to count")
    }
}
