//! The states and steps of one group, with the messages that each step sends. The shipped `Store` decides
//! what a closed group keeps back.
//!
//! A reply that is kept back is lost, as if the leader had changed. Every request may arrive again, also right after
//! the group has opened, so this includes a leader that sends the reply then.

use std::sync::Arc;

use kvstore::cluster_snapshot::{ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotReply};
use kvstore::command::{Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::{Duty, HandoffCommand};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use kvstore::txn::{TxnCommand, TxnState};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Duties, Queries, Replies};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::orders::{Order, Report};

use crate::cluster_snapshot::bounds::{Bounds, KEYS, entries_with};
use crate::groups::{
    apply_batch, batch_of, check, enter_at, entry, group, hash_of_store, is_answer, tick_of, txn_duty,
};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};

/// An input of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// The operation of a client, by its number.
    Operation(usize),
    /// A command of a coordinator, with the coordinator's number.
    ClusterSnapshot(usize, ClusterSnapshotCommand),
    /// A command about a transaction.
    Txn(TxnCommand),
    /// A command about the move.
    Handoff(HandoffCommand),
    /// A pull of the other group.
    Pull(Duty),
    /// Led time passes, in ms.
    Pass(u64),
}

/// An input, and the index of its group.
pub type Message = Shared<(usize, Input)>;

/// The state of a group, with values derived from it.
#[derive(Debug)]
pub struct Group {
    pub(super) store: Store,
    /// The messages that its duties ask for.
    pub(super) sends: Vec<Message>,
    /// Whether it coordinates a transaction that isn't decided.
    pub(super) is_undecided: bool,
}

/// The messages and answers that a group sends in a step.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) sent: Vec<Message>,
    /// The answers to operations, by their numbers.
    pub(super) answers: Vec<(usize, Vec<u8>)>,
    pub(super) to_coordinator: Option<ClusterSnapshotReply>,
}

/// A group after a step, and what left it.
type Done = Arc<(Shared<Group>, Output)>;

/// All states and steps of groups in a search.
pub(super) struct Machines {
    bounds: Bounds,
    steps: Steps<Done>,
    groups: Memo<Checked<Shared<Group>>>,
}

/// The id that a coordinator gives to its cluster snapshot.
pub(super) fn snapshot_id(coordinator: usize) -> ClusterSnapshotId {
    ClusterSnapshotId(coordinator as u128)
}

impl Machines {
    pub(super) fn new(bounds: Bounds) -> Machines {
        Machines { bounds, steps: Steps::default(), groups: Memo::default() }
    }

    /// A group whose leader has begun to count time.
    pub(super) fn first(&self, at: usize) -> Shared<Group> {
        let mut store = self.bounds.store(at);
        enter_at(&mut store, tick_of(1, None), None);
        self.group(at, store).expect("P5: an empty group equals its snapshot")
    }

    pub(super) fn step(&self, before: &Shared<Group>, message: &Message) -> Checked<Done> {
        self.steps.take(&(before, message), || {
            let ((at, input), mut store, mut out) = (&message.value, before.store.clone(), Output::default());
            for (id, reply) in self.handle(&mut store, *at, input, &mut out) {
                if !store.withholds(&reply) {
                    self.on_reply(*at, input, id, reply, &mut out);
                }
            }
            let due = store.due();
            // The messages that became due in a closed group aren't part of its state. The duties after the
            // opening replace them.
            if store.is_closed() || !before.store.is_closed() {
                out.sent.extend(due.into_iter().flat_map(|duty| self.addressed(duty.command)));
            }
            Ok(Arc::new((self.group(*at, store)?, out)))
        })
    }

    pub(super) fn count(&self) -> usize {
        self.steps.count()
    }

    /// Answers a read, or applies an entry. Returns the replies of the entry.
    fn handle(
        &self,
        store: &mut Store,
        at: usize,
        input: &Input,
        out: &mut Output,
    ) -> Vec<(RequestId, Reply)> {
        let read = |query: Query| (!store.is_blocked(&query, false)).then(|| store.query(&query));
        let mut batch = BatchBuilder::default();
        let mut step_ms = 0;
        match input {
            Input::Operation(number) => {
                let op = self.bounds.ops[*number];
                if op.request(*number).is_none() {
                    let query =
                        Query::Get { shard: ShardId(op.shard() as u16), key: KEYS[op.shard()].into() };
                    if let Some(Answer::Value(found)) = read(query) {
                        out.answers.push((*number, found.unwrap_or_default().0));
                    }
                    return Vec::new();
                }
                batch = batch_of(entries_with(self.bounds.ops, *number));
            }
            Input::Pull(duty) => {
                let chunk = read(duty.pull()).and_then(|answer| duty.take(answer));
                out.sent.extend(chunk.map(|chunk| Hashed::new((1 - at, Input::Handoff(chunk)))));
                return Vec::new();
            }
            Input::ClusterSnapshot(_, command) => batch.push(&entry(GroupCommand::ClusterSnapshot(*command))),
            Input::Txn(command) => batch.push(&entry(command.clone())),
            Input::Handoff(command) => batch.push(&entry(command.clone())),
            Input::Pass(ms) => step_ms = *ms,
        }
        batch.need(Formats::NEWEST);
        batch.tick(tick_of(1, Some(step_ms)));
        apply_batch(store, batch)
    }

    /// Does what the receiver of a reply does.
    fn on_reply(&self, at: usize, input: &Input, id: RequestId, reply: Reply, out: &mut Output) {
        match (reply, input) {
            (Reply::ClusterSnapshot(reply), _) => out.to_coordinator = Some(reply),
            (Reply::CrossGroup(answer), Input::Txn(command)) => {
                let next = txn_duty(command).take(*answer);
                out.sent.extend(next.into_iter().flat_map(|next| self.addressed(next)));
            }
            (Reply::Handoff(reply), _) => {
                if let Some(Report::Moved { shard, epoch }) = reply.report {
                    let release = HandoffCommand::Order(Order::Release { shard, epoch });
                    out.sent.push(Hashed::new((1 - at, Input::Handoff(release))));
                }
            }
            (reply, _) => {
                let mut requests = self.bounds.ops.iter().enumerate().map(|(number, op)| op.request(number));
                let number =
                    requests.position(|request| request.is_some_and(|request| request.client == id.client));
                out.answers.extend(number.filter(|_| is_answer(&reply)).map(|number| (number, Vec::new())));
            }
        }
    }

    /// A command about a transaction, for each group that may serve its shard.
    fn addressed(&self, command: TxnCommand) -> impl Iterator<Item = Message> + use<> {
        self.bounds
            .owners(usize::from(command.to().0))
            .map(move |to| Hashed::new((to, Input::Txn(command.clone()))))
    }

    fn group(&self, at: usize, store: Store) -> Checked<Shared<Group>> {
        // The state hash doesn't cover the clones.
        let clones: Vec<_> = (0..self.bounds.coordinators)
            .map(|number| store.cluster_snapshot_state(snapshot_id(number)))
            .collect();
        let hash = hash_of(&(hash_of_store(at, &store), clones));
        self.groups.get_or(hash, || {
            check(self.bounds.store(at), &store)?;
            let mut sends: Vec<_> =
                store.txn_duties().into_iter().flat_map(|duty| self.addressed(duty.command)).collect();
            for duty in store.duties() {
                let inputs =
                    duty.messages(group(at)).into_iter().map(Input::Handoff).chain([Input::Pull(duty)]);
                sends.extend(inputs.map(|input| Hashed::new((1 - at, input))));
            }
            let is_undecided = store.txns().iter().any(|txn| txn.state == TxnState::Undecided);
            Ok(Arc::new(Hashed { hash, value: Group { store, sends, is_undecided } }))
        })
    }
}
