//! Watches: a client follows the changes of a shard, while its keys are written, old changes are dropped, and the
//! shard moves.
//!
//! Any replica may answer a watcher, however far behind it is. So each question may go to any state that either group
//! has ever had.
//!
//! The owner begins to record changes at any time. The client watches one key or both, from now or from the
//! start. After a gap it reads the shard page by page, and the shipped `kvstore::resync` selects the changes
//! that it then needs. After the move, the new owner must still have the last changes, unless they were
//! dropped faster than the move copied them.
//!
//! The model itself drops the oldest change, since the real limit is 64 MiB. The loop that asks for changes
//! and pages is the model's own, written after the one in the node.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::Request;
use kvstore::entry::GroupCommand;
use kvstore::handoff::{CopyPosition, HandoffCommand};
use kvstore::store::Store;
use paxos::ids::Sequence;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::Epoch;
use shardmaster::orders::Order;
use stateright::Property;

use crate::groups::{self, GROUPS, apply, ask, check, enter_command, group, hash_of_store, request};
use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};
use crate::watch::bounds::{Bounds, KEYS, SHARD, Scope, Write};
use crate::watch::replica::Replica;
use crate::watch::watcher::{Phase, Watcher, writes_of};

pub mod bounds;
pub mod properties;
pub mod replica;
pub mod watcher;

/// More steps than a move takes, and more questions than a watcher needs.
const STEPS_MAX: usize = 30;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The next write of a key is applied.
    Write(usize),
    /// The owner begins to record the changes of the shard.
    Record,
    /// The other group pulls the next chunk of the shard.
    Pull,
    /// The client begins to watch.
    Begin(Watcher),
    /// The watcher asks a replica.
    Ask(Shared<Replica>),
}

/// The state of a group, with its responses to watch queries.
#[derive(Debug)]
pub struct Group {
    store: Store,
    replica: Shared<Replica>,
    /// The version up to which the changelog is copied, while the shard moves here.
    copied: Option<u64>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    groups: [Shared<Group>; GROUPS],
    /// All states that a replica may be in.
    replicas: Arc<Network<Replica>>,
    log: Vec<(usize, Write)>,
    /// The version after which the owner must have all changes, once it records them.
    floor: Option<u64>,
    /// Whether the source dropped a change before the move had copied it. The move may then leave the
    /// changelog behind.
    outrun: bool,
    watcher: Option<Watcher>,
}

impl State {
    /// The group that serves the shard.
    fn owner(&self) -> Option<usize> {
        self.groups.iter().position(|group| group.replica.revision.is_some())
    }

    fn revision(&self) -> u64 {
        self.log.len() as u64
    }
}

/// The model.
pub struct Watch {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<[Shared<Group>; GROUPS]>,
    groups: Memo<Checked<Shared<Group>>>,
    replicas: Networks<Replica>,
}

impl Watch {
    fn group(&self, at: usize, store: Store) -> Checked<Shared<Group>> {
        let hash = hash_of_store(at, &store);
        self.groups.get_or(hash, || {
            check(self.bounds.store(at), &store)?;
            let copied = store.duties().pop().and_then(|duty| match duty.at.base {
                CopyPosition::Changelog(version) => Some(version),
                CopyPosition::Keys(_) | CopyPosition::Sessions(_) | CopyPosition::Done => None,
            });
            let replica = Hashed::new(Replica::of(&store, &self.bounds));
            Ok(Arc::new(Hashed { hash, value: Group { store, replica, copied } }))
        })
    }

    fn step(
        &self,
        state: &mut State,
        event: impl Hash,
        step: impl FnOnce(&mut [Store; GROUPS]),
    ) -> Checked<()> {
        state.groups = self.steps.take(&(&state.groups, event), || {
            let mut stores = state.groups.each_ref().map(|group| group.store.clone());
            step(&mut stores);
            let [first, second] = stores;
            Ok([self.group(0, first)?, self.group(1, second)?])
        })?;
        state.replicas = self.replicas.send(&state.replicas, state.groups.iter().map(|group| &group.replica));
        Ok(())
    }

    /// Applies the next write of a key. If the changelog is full, its oldest change is dropped.
    fn write(&self, state: &mut State, key: usize) -> Checked<()> {
        let next = self.bounds.writes[key].get(writes_of(&state.log, key).count() - 1);
        let (Some(at), Some(&write)) = (state.owner(), next) else { return Ok(()) };
        let version = state.revision() + 1;
        let floor = version.saturating_sub(self.bounds.kept);
        let is_full = state.floor.is_some_and(|before| before < floor);
        self.step(state, (key, write, is_full), |stores| {
            if groups::is_answer(&ask(&mut stores[at], &writing(key, write, version))) && is_full {
                stores[at].forget_changes(SHARD, 1);
            }
        })?;
        // A shard that is about to freeze may refuse the write.
        if state.groups[at].replica.revision == Some(version) {
            state.log.push((key, write));
            state.floor = state.floor.map(|before| before.max(floor));
            state.outrun |= state.groups[1].copied.is_some_and(|copied| copied < floor);
        }
        Ok(())
    }

    fn record(&self, state: &mut State) -> Checked<()> {
        let (Some(at), None) = (state.owner(), state.floor) else { return Ok(()) };
        state.floor = Some(state.revision());
        self.step(state, "record", |stores| {
            enter_command(&mut stores[at], GroupCommand::Watch { shards: vec![SHARD], previous: false });
        })
    }

    fn pull(&self, state: &mut State) -> Checked<()> {
        self.step(state, "pull", |[source, destination]| {
            apply(
                destination,
                HandoffCommand::Order(Order::Stage { shard: SHARD, epoch: Epoch(2), from: group(0) }),
            );
            for duty in destination.duties() {
                for command in duty.messages(group(1)) {
                    apply(source, command);
                }
                if let Some(chunk) = duty.take(source.query(&duty.pull())) {
                    apply(destination, chunk);
                }
            }
        })?;
        if state.owner() == Some(1) && std::mem::take(&mut state.outrun) {
            state.floor = Some(state.revision());
        }
        Ok(())
    }

    fn may_pull(&self, state: &State) -> bool {
        self.bounds.moves && state.owner() != Some(1)
    }
}

/// The request for the write with this version. It acknowledges all earlier ones.
fn writing(key: usize, write: Write, version: u64) -> Request {
    Request { ack_through: Sequence(version - 1), ..request(2, version, write.op(key, version)) }
}

impl World for Watch {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Watch {
        Watch { bounds, steps: Steps::default(), groups: Memo::default(), replicas: Networks::default() }
    }

    fn start(&self) -> State {
        let log: Vec<_> = (0..KEYS.len()).map(|key| (key, Write::Put)).collect();
        let groups = [0, 1].map(|at| {
            let mut store = self.bounds.store(at);
            for (version, (key, write)) in (1..).zip(&log) {
                ask(&mut store, &writing(*key, *write, version));
            }
            self.group(at, store).expect("P5: a group with two keys equals its snapshot")
        });
        let replicas = self.replicas.send(&Arc::default(), groups.iter().map(|group| &group.replica));
        State { groups, replicas, log, floor: None, outrun: false, watcher: None }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((0..KEYS.len()).map(Action::Write));
        actions.push(Action::Record);
        actions.extend(self.may_pull(state).then_some(Action::Pull));
        if state.watcher.is_some() {
            actions.extend(state.replicas.iter().cloned().map(Action::Ask));
        } else {
            actions.extend(Scope::ALL.map(Watcher::from_now).map(Action::Begin));
            actions.extend(Scope::ALL.map(Watcher::from_start).map(Action::Begin));
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match action {
            Action::Write(key) => self.write(&mut next, *key)?,
            Action::Record => self.record(&mut next)?,
            Action::Pull => self.pull(&mut next)?,
            Action::Begin(watcher) => next.watcher = Some(watcher.clone()),
            Action::Ask(replica) => {
                next.watcher.iter_mut().try_for_each(|watcher| watcher.ask(replica, &state.log))?
            }
        }
        Ok(Some(next))
    }

    /// A fault on the way is one of another property.
    fn completes(&self, state: &State) -> Checked<()> {
        let mut state = state.clone();
        let mut watcher = state.watcher.take().unwrap_or_else(|| Watcher::from_now(Scope::Both));
        for _ in 0..STEPS_MAX {
            let done = match state.owner().filter(|_| !self.may_pull(&state)) {
                None => self.pull(&mut state),
                Some(_) if state.floor.is_none() => self.record(&mut state),
                Some(_) if watcher.phase == Phase::Following(state.revision()) => return Ok(()),
                Some(at) => watcher.ask(&state.groups[at].replica, &state.log),
            };
            if done.is_err() {
                return Ok(());
            }
        }
        Err(format!(
            "the owner is {:?}, and the watcher stays at {:?}",
            state.owner().map(group),
            watcher.phase
        )
        .into())
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Write(key) => format!("{} is written", KEYS[*key]),
            Action::Record => "the owner begins to record changes".to_string(),
            Action::Pull => "g2 pulls a chunk".to_string(),
            Action::Begin(_) => "the client begins to watch".to_string(),
            Action::Ask(replica) => {
                format!("the watcher asks a replica at v{}", replica.revision.unwrap_or(0))
            }
        }
    }

    fn properties(&self) -> Vec<Property<Search<Watch>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (version, (key, write)) in (1..).zip(&self.log) {
            writeln!(f, "v{version}: {write:?} {}", KEYS[*key])?;
        }
        if let Some(at) = self.owner() {
            let floor = self.groups[at].replica.floor();
            let kept = floor.map_or("no changes".to_string(), |floor| format!("the changes after v{floor}"));
            writeln!(f, "{} serves the shard, and has {kept}", group(at).group)?;
        }
        self.watcher.as_ref().map_or(Ok(()), |watcher| write!(f, "{watcher:?}"))
    }
}
