//! Transactions over two groups, while messages are lost, duplicated and late, and while a shard moves.
//!
//! The groups are [applied states](crate::groups). A message that arrives is chosen and applied in one step.
//! The network keeps every message that was ever due, as the shipped `txn_duties` and `due` say. What a
//! leader logs after an answer is what `TxnDuty::take` says. It is in the network too, since leaders change,
//! and may act twice.
//!
//! A transaction stays in its group's queue while an earlier attempt of that group is undecided. Time stands still
//! otherwise, so `Action::EndDelay` lets it begin beside that attempt, as a leader does after `BUNDLE_WAIT_MS`.
//!
//! `TxnDuty::expire` ends an attempt that takes too long. Requests that are refused or answered from the
//! session table may arrive any number of times.
//!
//! For P9, writes that are decided but not installed count as installed. Values, versions and answers are
//! compared with plain maps that execute all orders of all subsets of the operations. A client receives an
//! answer in the step that made it, and a transaction that only reads must return the values of that step.
//! With these operations, a value, a version or an answer shows if a later request is ordered before an
//! earlier one. So the order is strict.

use std::fmt;
use std::sync::Arc;

use kvstore::command::{Refusal, Reply, ShardId};
use kvstore::limits::BUNDLE_WAIT_MS;
use kvstore::txn::{TxnCommand, TxnState, TxnStatus};
use scripted::shard::language;
use scripted::shard::message::{self, Body, Party};
use stateright::Property;

use crate::bugs::Bug;
use crate::groups::{self, GROUPS, group, is_answer, txn_duty};
use crate::hashed::hash_of;
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::reference::Values;
use crate::search::{Search, World};
use crate::steps::Checked;
use crate::txn::bounds::{Bounds, OPS_MAX, SHARDS, first_owner, only_reads};
use crate::txn::completion::Run;
use crate::txn::machines::{Done, Groups, Machines, Message};
use crate::txn::replays::{Replay, Replays};

pub mod bounds;
mod completion;
pub mod machines;
pub(crate) mod moves;
pub mod properties;
pub mod replays;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A message arrives, or a leader logs a command of its own.
    Deliver {
        /// The message.
        message: Message,
        /// Index of the group.
        to: usize,
    },
    /// A request of a client arrives at a group.
    Request {
        /// Index of the request.
        op: usize,
        /// Index of the group.
        to: usize,
    },
    /// The next bundle of a group has waited long enough for an undecided attempt.
    EndDelay(usize),
    /// A move begins or continues.
    Move(ShardId),
    /// The move is cancelled.
    Cancel(ShardId),
    /// A new leader of a group doesn't know the locks: only with [`Bug::LocksLost`].
    LoseLocks(usize),
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The groups.
    pub groups: Groups,
    /// All messages ever sent.
    pub network: Arc<Network<TxnCommand>>,
    /// Number of times that each request had an effect.
    pub tries: [u8; OPS_MAX],
    /// Number of attempts that took too long.
    pub expires: u8,
    /// Number of Prepares that came too late and locked keys all the same.
    pub late: u8,
    /// The shard that moves or has moved.
    pub moves: Option<ShardId>,
    /// The move was cancelled.
    pub cancelled: bool,
    /// The answer to each request.
    pub received: [Option<Arc<Reply>>; OPS_MAX],
}

/// The model.
pub struct Commit {
    /// The bounds.
    pub bounds: Bounds,
    /// The groups.
    pub machines: Machines,
    /// All valid results of the requests.
    pub replays: Replays,
    completions: Memo<Checked<Arc<Vec<Option<Reply>>>>>,
    decided: Memo<Checked<Arc<Values>>>,
    networks: Networks<TxnCommand>,
}

impl Commit {
    /// The values of the keys after all decided transactions.
    pub fn decided(&self, groups: &Groups) -> Checked<Arc<Values>> {
        self.decided.get_or(hash_of(groups), || Run::new(self, groups).decided().map(Arc::new))
    }

    /// The messages that a leader sends before its log has them: only with [`Bug::CommitsEarly`].
    fn early(&self, state: &State, done: &Done) -> Checked<Vec<Message>> {
        let (Some(Bug::CommitsEarly), Some(vote)) = (self.bounds.bug, &done.follow) else {
            return Ok(Vec::new());
        };
        let home = first_owner(vote.to());
        Ok(self.machines.deliver(home, &state.groups[home], vote)?.group.sends.clone())
    }

    /// A group takes a step, and clients receive the answers. For all others, later would be the same.
    fn take(&self, next: &mut State, at: usize, done: &Done) -> Checked<()> {
        let before = next.groups.clone();
        next.groups[at] = done.group.clone();
        for (op, reply) in &done.replies {
            if !is_answer(reply) {
                if !is_retried(reply) {
                    return Err(format!("P9: operation {op} is refused permanently: {reply:?}").into());
                }
                continue;
            }
            let received = &mut next.received[*op];
            if only_reads(&self.bounds.ops[*op]) {
                // Others that waited may have continued in the same step, before it and after it.
                let first = self.decided(&before)?;
                let last = self.decided(&next.groups)?;
                let found = |replay: &Replay| replay.next(&self.bounds.ops[*op]) == *reply;
                if !self.replays.between(&first, &last).any(found) {
                    return Err(format!("P9: operation {op} reads {reply:?}, which isn't there").into());
                }
            } else if let Some(received) = received.as_ref().filter(|received| ***received != *reply) {
                return Err(format!("P9: operation {op} is answered {received:?}, then {reply:?}").into());
            }
            received.get_or_insert_with(|| Arc::new(reply.clone()));
        }
        Ok(())
    }

    fn receivers(&self, shard: ShardId) -> impl Iterator<Item = usize> + '_ {
        (0..GROUPS).filter(move |at| self.bounds.strays() || *at == first_owner(shard))
    }
}

impl World for Commit {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Commit {
        assert!(bounds.ops.len() <= OPS_MAX, "a state has room for {OPS_MAX} operations");
        Commit {
            machines: Machines::new(bounds.clone()),
            replays: Replays::new(&bounds),
            bounds,
            completions: Memo::default(),
            decided: Memo::default(),
            networks: Networks::default(),
        }
    }

    fn start(&self) -> State {
        State {
            groups: std::array::from_fn(|at| self.machines.group(at, self.bounds.store(at))),
            network: Arc::default(),
            tries: [0; OPS_MAX],
            expires: 0,
            late: 0,
            moves: None,
            cancelled: false,
            received: [const { None }; OPS_MAX],
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for message in state.network.iter() {
            let to = self.receivers(message.to());
            actions.extend(to.map(|to| Action::Deliver { message: message.clone(), to }));
        }
        for op in (0..self.bounds.ops.len()).filter(|op| state.tries[*op] < self.bounds.tries[*op]) {
            actions.extend(self.receivers(self.bounds.ops[op].shard).map(|to| Action::Request { op, to }));
        }
        for (to, group) in state.groups.iter().enumerate() {
            let expires = group.expires.iter().filter(|_| state.expires < self.bounds.expires);
            let own = expires.chain(group.forgets.iter().filter(|_| self.bounds.forgets));
            actions.extend(own.cloned().map(|message| Action::Deliver { message, to }));
            actions.extend(group.delays_bundle().then_some(Action::EndDelay(to)));
        }
        let moves = self.bounds.moves.iter().filter(|shard| state.moves.is_none_or(|moves| moves == **shard));
        actions.extend(moves.filter(|_| !state.cancelled).copied().map(Action::Move));
        actions.extend(state.moves.filter(|_| self.bounds.cancels).map(Action::Cancel));
        if self.bounds.bug == Some(Bug::LocksLost) {
            let locks = |at: &usize| state.groups[*at].txns.iter().any(|txn| txn.state == TxnState::Prepared);
            actions.extend((0..GROUPS).filter(locks).map(Action::LoseLocks));
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        let mut sent = Vec::new();
        match action {
            Action::Deliver { message, to } => {
                let done = self.machines.deliver(*to, &state.groups[*to], message)?;
                let changes = done.group != state.groups[*to];
                let known = done.follow.iter().chain(&done.due).all(|sent| state.network.has(sent));
                // Most messages change nothing.
                if !changes && done.replies.is_empty() && known && self.bounds.bug.is_none() {
                    return Ok(None);
                }
                next.late += u8::from(changes && is_late(state, message));
                next.expires += u8::from(changes && matches!(message.value, TxnCommand::Expire { .. }));
                sent = self.early(state, &done)?;
                self.take(&mut next, *to, &done)?;
                sent.extend(done.follow.iter().chain(&done.due).cloned());
            }
            Action::Request { op, to } => {
                let done = self.machines.request(*to, &state.groups[*to], *op)?;
                next.tries[*op] += u8::from(done.group != state.groups[*to]);
                self.take(&mut next, *to, &done)?;
                sent.clone_from(&done.due);
            }
            Action::EndDelay(at) => {
                let done = self.machines.end_delay(*at, &state.groups[*at])?;
                self.take(&mut next, *at, &done)?;
                sent.clone_from(&done.due);
            }
            Action::LoseLocks(at) => {
                let done = self.machines.lose_locks(*at, &state.groups[*at])?;
                self.take(&mut next, *at, &done)?;
                sent.clone_from(&done.due);
            }
            Action::Move(shard) => {
                next.groups = self.machines.advance_move(&state.groups, *shard)?;
                next.moves = Some(*shard);
            }
            Action::Cancel(shard) => {
                next.groups = self.machines.cancel(&state.groups, *shard)?;
                let at = first_owner(*shard);
                next.cancelled |= next.groups[at] != state.groups[at];
            }
        }
        if next.late > self.bounds.late {
            return Ok(None);
        }
        let pending = next.groups.iter().flat_map(|group| &group.sends);
        next.network = self.networks.send(&state.network, sent.iter().chain(pending));
        Ok(Some(next))
    }

    /// Carries out the duties of the shipped code, and compares the answers. The messages in the network
    /// don't matter for this, so it is done once for each state of the groups.
    fn completes(&self, state: &State) -> Checked<()> {
        let rest = || Run::new(self, &state.groups).complete().map(Arc::new);
        let last = self.completions.get_or(hash_of(&state.groups), rest)?;
        for (n, (received, last)) in state.received.iter().zip(last.iter()).enumerate() {
            if received.is_some() && received.as_deref() != last.as_ref() && !only_reads(&self.bounds.ops[n])
            {
                return Err(format!("operation {n} was answered {received:?}, then {last:?}").into());
            }
        }
        Ok(())
    }

    fn describe(&self, action: &Action) -> String {
        let name = |at: usize| group(at).group;
        match action {
            Action::Deliver { message, to } => format!("{} <- {}", name(*to), format_command(message)),
            Action::Request { op, to } => {
                let request = &self.bounds.ops[*op];
                format!("{} <- operation {op}: {}", name(*to), language::request(&request.op, SHARDS))
            }
            Action::EndDelay(at) => format!("{BUNDLE_WAIT_MS} ms pass in {}", name(*at)),
            Action::Move(shard) => format!("{shard} moves to {}", name(1 - first_owner(*shard))),
            Action::Cancel(shard) => format!("the move of {shard} is cancelled"),
            Action::LoseLocks(at) => format!("{}: a new leader doesn't know the locks", name(*at)),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Commit>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.count()
    }
}

/// Whether a message is a Prepare of an attempt that is already over.
fn is_late(state: &State, command: &TxnCommand) -> bool {
    let TxnCommand::Prepare { attempt, .. } = command else { return false };
    let undecided = |txn: &TxnStatus| txn.attempt == *attempt && txn.state == TxnState::Undecided;
    !state.groups.iter().any(|group| group.txns.iter().any(undecided))
}

/// Whether a reply asks the client to try again.
pub(crate) fn is_retried(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Refused(
            Refusal::Conflict(_) | Refusal::Busy(_) | Refusal::WrongGroup { .. } | Refusal::Awaiting
        )
    )
}

/// A command in the words of golden scripts.
pub(crate) fn format_command(command: &TxnCommand) -> String {
    let body = Body::Txn(txn_duty(command));
    message::Message { from: Party::Master, to: Party::Master, body }.to_string()
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        groups::write(f, self.groups.iter().map(|group| &group.store), &self.received)?;
        self.network.iter().try_for_each(|message| writeln!(f, "sent: {}", format_command(message)))?;
        write!(f, "tries {:?}, {} too long, {} too late", self.tries, self.expires, self.late)
    }
}
