//! The states and steps of the groups, which are the shipped state machine.

use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::{Op, Refusal, Reply, Request, ShardId};
use kvstore::handoff::{CopyPhase, CopyStatus};
use kvstore::limits::BUNDLE_WAIT_MS;
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use kvstore::txn::{Access, Attempt, Decision, TxnAnswer, TxnCommand, TxnDuty, TxnState, TxnStatus};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::concerns::{Duties, Queries};
use paxos::rsm::state_machine::{RequestId, StateMachine};

use crate::bugs::Bug;
use crate::groups::{GROUPS, SENDER, check, enter, enter_command, hash_of_store, is_serving, tick, txn_duty};
use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};
use crate::txn::bounds::{Bounds, first_owner, keys, shard_of_key};
use crate::txn::moves;

/// A command on its way to the log of the group that serves its shard.
pub type Message = Shared<TxnCommand>;
/// Both groups.
pub type Groups = [Shared<Group>; GROUPS];
/// Value and version of a key, if it is there.
pub type Found = Option<(Vec<u8>, u64)>;

/// The state of a group.
#[derive(Debug)]
pub struct Group {
    /// The state machine.
    pub store: Store,
    /// The copies that it holds.
    pub copies: Vec<CopyStatus>,
    /// Transactions under way.
    pub txns: Vec<TxnStatus>,
    /// The messages that its duties require.
    pub sends: Vec<Message>,
    /// The commands that its leader logs if a duty takes too long.
    pub expires: Vec<Message>,
    /// The commands that its leader logs if it can't inform a participant of an abort.
    pub forgets: Vec<Message>,
    /// For each key, what a read finds here, unless it waits or the shard isn't served here.
    pub reads: Vec<Option<Found>>,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// A group after a step.
#[derive(Debug)]
pub struct Done {
    /// The group.
    pub group: Shared<Group>,
    /// The answers to clients, by the index of the request.
    pub replies: Vec<(usize, Reply)>,
    /// The command that the leader that sent the message logs after the answer.
    pub follow: Option<Message>,
    /// The messages that became due in this step.
    pub due: Vec<Message>,
}

type Replies = Vec<(RequestId, Reply)>;

/// The steps of both groups.
pub struct Machines {
    bounds: Bounds,
    entries: Steps<Arc<Done>>,
    moves: Steps<Groups>,
    groups: Memo<Shared<Group>>,
}

impl Group {
    /// The phase of its copy of a shard.
    pub fn phase(&self, shard: ShardId) -> Option<CopyPhase> {
        self.copies.iter().find(|copy| copy.shard == shard).map(|copy| copy.phase)
    }

    /// Whether queued transactions wait for an undecided attempt, and would go on if time passed.
    pub fn delays_bundle(&self) -> bool {
        let is_recent = |txn: &TxnStatus| txn.state == TxnState::Undecided && txn.since_ms < BUNDLE_WAIT_MS;
        self.txns.iter().any(is_recent) && !self.store.queued().is_empty()
    }

    /// Whether it serves a shard.
    pub fn serves(&self, shard: ShardId) -> bool {
        self.phase(shard).is_some_and(is_serving)
    }

    /// The lock that an attempt holds.
    pub fn lock_of(&self, of: &Attempt, at: ShardId) -> Option<u64> {
        lock_of(self.sends.iter().map(|message| &message.value), of, at)
    }
}

impl Machines {
    /// No step taken.
    pub fn new(bounds: Bounds) -> Machines {
        Machines { bounds, entries: Steps::default(), moves: Steps::default(), groups: Memo::default() }
    }

    /// Number of different steps taken.
    pub fn count(&self) -> usize {
        self.entries.count() + self.moves.count()
    }

    /// The state of a group.
    pub fn group(&self, at: usize, store: Store) -> Shared<Group> {
        self.groups.share(hash_of_store(at, &store), || {
            let duties = store.txn_duties();
            let mut expires: Vec<TxnCommand> = duties.iter().filter_map(TxnDuty::expire).collect();
            expires.dedup();
            let read = |key: &Vec<u8>| find(&store, key).filter(|_| !store.is_blocked(&query(key), false));
            Group {
                copies: store.copies(),
                txns: store.txns(),
                expires: expires.into_iter().map(Hashed::new).collect(),
                forgets: duties.iter().filter_map(TxnDuty::forget).map(Hashed::new).collect(),
                sends: duties.into_iter().map(|duty| Hashed::new(duty.command)).collect(),
                reads: self.bounds.keys().iter().map(read).collect(),
                fault: check(self.bounds.store(at), &store).err(),
                store,
            }
        })
    }

    /// A message arrives at a group, or its own leader logs a command.
    pub fn deliver(&self, at: usize, group: &Shared<Group>, message: &Message) -> Checked<Arc<Done>> {
        self.entry(at, group, message, |store| {
            let command = &message.value;
            let replies = enter_txn(store, self.inject_command_bugs(store, command));
            let answer = own_answer(&replies).map(|answer| self.inject_answer_bugs(store, command, answer));
            (replies, answer.and_then(|answer| txn_duty(command).take(answer)))
        })
    }

    /// Applies the bugs in how a group understands a message.
    fn inject_command_bugs(&self, store: &Store, command: &TxnCommand) -> TxnCommand {
        let mut taken = command.clone();
        match (self.bounds.bug, &mut taken) {
            (
                Some(Bug::LockIgnored),
                TxnCommand::Decide { attempt, shard, decision: Decision::Commit { lock, .. } },
            ) => {
                let duties = store.txn_duties();
                *lock = lock_of(duties.iter().map(|duty| &duty.command), attempt, *shard).unwrap_or(*lock);
            }
            (Some(Bug::WritersShare), TxnCommand::Prepare { keys, .. }) => {
                for (_, access) in keys.iter_mut() {
                    access.writes = false;
                }
            }
            (Some(Bug::LocksOneKey), TxnCommand::Prepare { attempt, shard, keys }) => {
                let grants = |keys: &[(Vec<u8>, Access)]| {
                    let prepare =
                        TxnCommand::Prepare { attempt: *attempt, shard: *shard, keys: keys.to_vec() };
                    let replies = enter_txn(&mut store.clone(), prepare);
                    matches!(own_answer(&replies), Some(TxnAnswer::Granted(_)))
                };
                let alone = keys.iter().find(|key| grants(std::slice::from_ref(key))).cloned();
                if let Some(alone) = alone.filter(|_| !grants(keys)) {
                    *keys = vec![alone];
                }
            }
            _ => {}
        }
        taken
    }

    /// Applies the bugs in how a group answers a message.
    fn inject_answer_bugs(&self, store: &Store, command: &TxnCommand, answer: TxnAnswer) -> TxnAnswer {
        let is_stranger = matches!(answer, TxnAnswer::WrongGroup(_) | TxnAnswer::Later);
        match (self.bounds.bug, command, answer) {
            (Some(Bug::StrangerAcknowledges), TxnCommand::Decide { .. }, _) if is_stranger => TxnAnswer::Done,
            (Some(Bug::StrangerAborts), TxnCommand::Vote { .. }, _) if is_stranger => {
                TxnAnswer::Decided(Decision::Abort)
            }
            (Some(Bug::LocksOneKey), TxnCommand::Prepare { keys, .. }, TxnAnswer::Granted(mut grant)) => {
                let read = |(key, access): &(Vec<u8>, Access)| find(store, key)?.filter(|_| access.reads);
                grant.found = keys.iter().map(read).collect();
                TxnAnswer::Granted(grant)
            }
            (_, _, answer) => answer,
        }
    }

    /// A request of a client arrives at a group.
    pub fn request(&self, at: usize, group: &Shared<Group>, n: usize) -> Checked<Arc<Done>> {
        self.entry(at, group, n, |store| (enter(store, &codec::encode(&self.bounds.ops[n])), None))
    }

    /// The leader of a group proposes an empty batch, because the next bundle has waited long enough.
    pub fn end_delay(&self, at: usize, group: &Shared<Group>) -> Checked<Arc<Done>> {
        self.entry(at, group, "delay ends", |store| {
            let time = LogTime(store.log_time().0 + BUNDLE_WAIT_MS);
            (tick(store, time), None)
        })
    }

    /// A new leader of a group doesn't know the locks: only with [`Bug::LocksLost`].
    pub fn lose_locks(&self, at: usize, group: &Shared<Group>) -> Checked<Arc<Done>> {
        self.entry(at, group, "locks lost", |store| {
            let locks = group.txns.iter().filter(|txn| txn.state == TxnState::Prepared);
            let abort = |lock: &TxnStatus| {
                let attempt = lock.attempt;
                let shard = lock.shard;
                enter_txn(store, TxnCommand::Decide { attempt, shard, decision: Decision::Abort })
            };
            (locks.flat_map(abort).collect(), None)
        })
    }

    fn entry(
        &self,
        at: usize,
        group: &Shared<Group>,
        event: impl Hash,
        step: impl FnOnce(&mut Store) -> (Replies, Option<TxnCommand>),
    ) -> Checked<Arc<Done>> {
        self.entries.take(&(group, event), || {
            let mut store = group.store.clone();
            let (replies, follow) = step(&mut store);
            let due = store.due().into_iter().map(|duty| Hashed::new(duty.command)).collect();
            if self.bounds.bug == Some(Bug::ForgottenWhenSent) {
                forget_decisions(&mut store, |_| true);
            }
            let op = |id: RequestId| {
                let mut ids = self.bounds.ops.iter().map(|op| (op.client, op.sequence));
                ids.position(|op| op == (id.client, id.sequence))
            };
            let replies: Vec<_> =
                replies.into_iter().filter_map(|(id, reply)| Some((op(id)?, reply))).collect();
            for (n, reply) in &replies {
                if let (Some(Bug::ConflictRecorded), Reply::Refused(Refusal::Conflict(_))) =
                    (self.bounds.bug, reply)
                {
                    record(&mut store, &self.bounds.ops[*n]);
                }
            }
            Ok(Arc::new(Done { group: self.group(at, store), replies, follow: follow.map(Hashed::new), due }))
        })
    }

    /// A move begins or continues, as far as it can.
    pub fn advance_move(&self, groups: &Groups, shard: ShardId) -> Checked<Groups> {
        self.both(groups, ("moves", shard), |stores| {
            if self.bounds.bug == Some(Bug::RecordLeftBehind) {
                forget_decisions(&mut stores[first_owner(shard)], |attempt| attempt.home == shard);
            }
            let ends = [first_owner(shard), 1 - first_owner(shard)];
            moves::advance_move(stores.get_disjoint_mut(ends).expect("there are two groups"), shard, ends);
        })
    }

    /// A move is cancelled.
    pub fn cancel(&self, groups: &Groups, shard: ShardId) -> Checked<Groups> {
        self.both(groups, ("cancelled", shard), |stores| moves::cancel(stores, shard))
    }

    fn both(
        &self,
        groups: &Groups,
        event: (&str, ShardId),
        step: impl FnOnce(&mut [Store; GROUPS]),
    ) -> Checked<Groups> {
        self.moves.take(&(groups, event), || {
            let mut stores = groups.each_ref().map(|group| group.store.clone());
            step(&mut stores);
            let [a, b] = stores;
            Ok([self.group(0, a), self.group(1, b)])
        })
    }
}

fn query(key: &[u8]) -> Query {
    Query::Get { shard: shard_of_key(key), key: key.to_vec() }
}

/// The value of a key, even if it is locked; `None` if its shard isn't served here.
pub(crate) fn find(store: &Store, key: &[u8]) -> Option<Found> {
    match store.query(&query(key)) {
        Answer::Value(found) => Some(found),
        _ => None,
    }
}

fn enter_txn(store: &mut Store, command: TxnCommand) -> Replies {
    enter_command(store, command.into())
}

/// The answer to the command itself.
fn own_answer(replies: &Replies) -> Option<TxnAnswer> {
    replies.iter().find_map(|(id, reply)| match reply {
        Reply::CrossGroup(answer) if *id == SENDER => Some((**answer).clone()),
        _ => None,
    })
}

/// The lock that an attempt holds, according to the pending messages about it.
fn lock_of<'a>(pending: impl IntoIterator<Item = &'a TxnCommand>, of: &Attempt, at: ShardId) -> Option<u64> {
    pending.into_iter().find_map(|command| match command {
        TxnCommand::Vote { attempt, shard, grant } if (attempt, *shard) == (of, at) => Some(grant.lock),
        _ => None,
    })
}

/// Forgets decisions, as if all participants had acknowledged them. For bugs.
fn forget_decisions(store: &mut Store, which: impl Fn(&Attempt) -> bool) {
    for duty in store.txn_duties() {
        if let TxnCommand::Decide { attempt, shard, .. } = duty.command
            && which(&attempt)
        {
            enter_txn(store, TxnCommand::Acked { attempt, shard });
        }
    }
}

/// Keeps a refused request in the session table: another one with its number fails. For bugs.
fn record(store: &mut Store, request: &Request) {
    if let Some(key) = keys(request).into_iter().find(|key| find(store, key).is_some()) {
        let op = Op::Cas { key, expected: Some(b"something else".to_vec()), value: Vec::new() };
        enter(store, &codec::encode(&Request { op, ..request.clone() }));
    }
}
