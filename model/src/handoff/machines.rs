//! The states and steps of the groups and the shardmaster, which are the shipped state machines.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::Reply;
use kvstore::handoff::{CopyPhase, CopyStatus, Duty, HandoffCommand, Item};
use kvstore::store::Store;
use paxos::ids::{ClientId, LogTime, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use scripted::shard::message::{self, Body, Party};
use shardmaster::command::{Command, Request};
use shardmaster::ids::{Epoch, Owner};
use shardmaster::master::Master;
use shardmaster::orders::{Order, Report};

use crate::bugs::Bug;
use crate::groups::{apply, ask, check, group, hash_of_store, index, is_serving, tick};
use crate::handoff::bounds::{Bounds, SHARD, late};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};

/// A message on its way to the log of a group or of the shardmaster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// To a group.
    Command {
        /// Index of the group.
        to: usize,
        /// The command.
        command: HandoffCommand,
    },
    /// To the shardmaster.
    Report {
        /// Index of the group.
        from: usize,
        /// The report.
        report: Report,
    },
}

/// The state of a group.
#[derive(Debug)]
pub struct Group {
    /// The state machine.
    pub store: Store,
    /// Its copy of the shard.
    pub copy: Option<CopyStatus>,
    /// The digest of a copy that serves or served.
    pub digest: Option<u128>,
    duties: Vec<Duty>,
    /// The messages that its duties require, except pulls.
    pub sends: Vec<Shared<Message>>,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// The state of the shardmaster.
#[derive(Debug)]
pub struct Shardmaster {
    /// The state machine.
    pub master: Master,
    /// The owner of the shard.
    pub owner: Option<Owner>,
    /// The messages that its duties require.
    pub sends: Vec<Shared<Message>>,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// A group after a step.
#[derive(Debug)]
pub struct Done {
    /// The group.
    pub group: Shared<Group>,
    /// The answer to the client.
    pub reply: Option<Reply>,
    /// The report to the shardmaster.
    pub report: Option<Shared<Message>>,
}

/// The steps of all state machines.
pub struct Machines {
    bounds: Bounds,
    entries: Steps<Arc<Done>>,
    commands: Steps<Shared<Shardmaster>>,
    pulls: Memo<Option<Shared<Message>>>,
    groups: Memo<Shared<Group>>,
    masters: Memo<Shared<Shardmaster>>,
}

impl Group {
    /// The epoch of a copy that serves or served.
    pub fn owned(&self) -> Option<Epoch> {
        self.copy.as_ref().filter(|copy| copy.phase != CopyPhase::Staging).map(|copy| copy.epoch)
    }

    /// Whether the copy may serve.
    pub fn serves(&self) -> bool {
        self.phase().is_some_and(is_serving)
    }

    /// The phase of the copy.
    pub fn phase(&self) -> Option<CopyPhase> {
        self.copy.as_ref().map(|copy| copy.phase)
    }
}

impl Machines {
    /// No step taken.
    pub fn new(bounds: Bounds) -> Machines {
        Machines {
            bounds,
            entries: Steps::default(),
            commands: Steps::default(),
            pulls: Memo::default(),
            groups: Memo::default(),
            masters: Memo::default(),
        }
    }

    /// Number of different steps taken.
    pub fn count(&self) -> usize {
        self.entries.count() + self.commands.count()
    }

    /// The state of a group.
    pub fn group(&self, at: usize, store: Store) -> Shared<Group> {
        self.groups.share(hash_of_store(at, &store), || {
            let duties = store.duties();
            let messages =
                duties.iter().filter_map(|duty| Some((index(duty.from)?, duty.messages(group(at)))));
            let commands = messages.flat_map(|(to, all)| all.into_iter().map(move |command| (to, command)));
            let sends = commands.filter_map(|(to, command)| self.send(to, command)).collect();
            let status = thawed(&store).as_ref().unwrap_or(&store).shard_status(SHARD);
            Group {
                copy: store.copies().pop(),
                digest: status.map(|status| status.digest),
                duties,
                sends,
                fault: check(self.bounds.store(at), &store).err(),
                store,
            }
        })
    }

    /// The state of the shardmaster. `before` is a state from which it came.
    pub fn master(&self, master: Master, before: Option<&Master>) -> Shared<Shardmaster> {
        self.masters.share(hash_of(&master.state_hash()), || {
            let orders = master.duties().into_iter().filter_map(|duty| Some((index(duty.to)?, duty.order)));
            let since = before.map_or(Ok(()), |before| master.check_since(before));
            Shardmaster {
                owner: master.owner(SHARD),
                sends: orders.filter_map(|(to, order)| self.send(to, HandoffCommand::Order(order))).collect(),
                fault: master.check().and(since).err().map(Into::into),
                master,
            }
        })
    }

    /// The message with a command for a group, unless a bug suppresses it.
    fn send(&self, to: usize, mut command: HandoffCommand) -> Option<Shared<Message>> {
        match (self.bounds.bug, &mut command) {
            (Some(Bug::SessionsLost), HandoffCommand::Chunk(chunk)) => {
                chunk.items.retain(|item| matches!(item, Item::Key { .. }));
            }
            (Some(Bug::TimeLeftBehind), HandoffCommand::Chunk(chunk)) => {
                if let Some(seal) = &mut chunk.seal {
                    seal.log_time = LogTime(0);
                }
            }
            (Some(Bug::NeverFreezes), HandoffCommand::Freeze { .. })
            | (Some(Bug::NeverReleases), HandoffCommand::Order(Order::Release { .. })) => return None,
            _ => {}
        }
        Some(Hashed::new(Message::Command { to, command }))
    }

    /// A message arrives at a group.
    pub fn deliver(&self, at: usize, group: &Shared<Group>, message: &Shared<Message>) -> Checked<Arc<Done>> {
        self.entry(at, group, message, |store| {
            let Message::Command { command, .. } = &message.value else { return (None, None) };
            let taken = self.inject_command_bugs(at, store, command.clone());
            let report = match (self.bounds.bug, command, apply(store, taken).report) {
                (Some(Bug::MovedTooEarly), HandoffCommand::Order(Order::Stage { shard, epoch, .. }), _) => {
                    Some(Report::Moved { shard: *shard, epoch: *epoch })
                }
                (_, _, report) => report,
            };
            (None, report)
        })
    }

    /// Applies the bugs in how a group understands a command.
    fn inject_command_bugs(
        &self,
        at: usize,
        store: &mut Store,
        mut command: HandoffCommand,
    ) -> HandoffCommand {
        let Some(copy) = store.copies().pop() else { return command };
        match (self.bounds.bug, &mut command) {
            (Some(Bug::NoExpectedPosition), HandoffCommand::Chunk(chunk)) => {
                if let Some(duty) = store.duties().into_iter().find(|duty| duty.epoch == chunk.epoch) {
                    chunk.from = duty.at;
                }
            }
            // A copy that serves is given away first.
            (Some(Bug::ReleasesAnyCopy), HandoffCommand::Order(Order::Release { shard, epoch }))
                if copy.phase == CopyPhase::Serving && copy.epoch >= *epoch =>
            {
                *epoch = Epoch(copy.epoch.0 + 1);
                let shard = *shard;
                let epoch = *epoch;
                apply(store, HandoffCommand::Start { shard, epoch, to: group(1 - at) });
                apply(store, HandoffCommand::Freeze { shard, epoch, staged: u64::MAX });
            }
            (Some(Bug::CancelThaws), HandoffCommand::Order(order)) => {
                if let Order::Cancel { shard, epoch } = *order {
                    *order = Order::Thaw { shard, epoch };
                }
            }
            _ => {}
        }
        command
    }

    /// A request of a client arrives at a group.
    pub fn request(&self, at: usize, group: &Shared<Group>, n: usize) -> Checked<Arc<Done>> {
        self.entry(at, group, n, |store| {
            let answers_frozen = self.bounds.bug == Some(Bug::FrozenAnswers);
            let mut thawed = if answers_frozen { thawed(store) } else { None };
            (Some(ask(thawed.as_mut().unwrap_or(store), &self.bounds.ops[n])), None)
        })
    }

    /// Time passes at a group.
    pub fn age(&self, at: usize, group: &Shared<Group>) -> Checked<Arc<Done>> {
        self.entry(at, group, "time passes", |store| {
            tick(store, late());
            (None, None)
        })
    }

    fn entry(
        &self,
        at: usize,
        group: &Shared<Group>,
        event: impl Hash,
        step: impl FnOnce(&mut Store) -> (Option<Reply>, Option<Report>),
    ) -> Checked<Arc<Done>> {
        self.entries.take(&(group, event), || {
            let mut store = group.store.clone();
            let (reply, report) = step(&mut store);
            let report = report.map(|report| Hashed::new(Message::Report { from: at, report }));
            Ok(Arc::new(Done { group: self.group(at, store), reply, report }))
        })
    }

    /// The shardmaster applies a command. The number identifies the request: the shardmaster remembers it.
    pub fn apply_to_master(
        &self,
        before: &Shared<Shardmaster>,
        number: u64,
        command: Command,
    ) -> Checked<Shared<Shardmaster>> {
        self.commands.take(&(before, number), || {
            let id = RequestId { client: ClientId(1), sequence: Sequence(number.saturating_add(1)) };
            let mut batch = BatchBuilder::default();
            batch.push(&Request { id, command }.encode());
            let mut master = before.master.clone();
            master.apply(Slot::default(), &batch.finish(LogTime(0)), &mut Vec::new());
            Ok(self.master(master, Some(&before.master)))
        })
    }

    /// The chunk that the destination `to` gets if it pulls now.
    pub fn pull(&self, to: usize, groups: &[Shared<Group>]) -> Option<Shared<Message>> {
        let destination = &groups[to];
        let source = &groups[1 - to];
        let duty = destination.duties.first()?;
        self.pulls.get_or(hash_of(&(destination, source)), || {
            self.send(to, duty.take(source.store.query(&duty.pull()))?)
        })
    }
}

/// The same group with its frozen copy thawed; `None` if it has none.
pub(crate) fn thawed(store: &Store) -> Option<Store> {
    let copy = store.copies().pop().filter(|copy| copy.phase == CopyPhase::Frozen)?;
    let (epoch, _) = copy.other?;
    let mut store = store.clone();
    apply(&mut store, HandoffCommand::Order(Order::Thaw { shard: SHARD, epoch }));
    Some(store)
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let party = |at: usize| Party::Group(group(at));
        let (from, to, body) = match self {
            Message::Report { from, report } => (party(*from), Party::Master, Body::Report(*report)),
            Message::Command { to, command } => {
                let is_order = matches!(command, HandoffCommand::Order(_));
                let from = if is_order { Party::Master } else { party(1 - to) };
                (from, party(*to), Body::Command(command.clone()))
            }
        };
        let message = message::Message { from, to, body };
        write!(f, "{to} <- {from} {message}")
    }
}
