//! The state machine of group 0: applies commands from the log, and answers queries.
//!
//! `apply` is total and deterministic (P5): any bytes give the same result on every replica.

use paxos::ids::{LogTime, NodeId, Slot};
use paxos::rsm::batch::BatchView;
use paxos::rsm::concerns::{Counts, Description, Integrity, Snapshots};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use xxhash_rust::xxh3::xxh3_64;

use crate::command::{Command, NOBODY, Policy, Reply, Request};
use crate::master::Master;
use crate::query::{Answer, Query};
use crate::refusal::Refusal;
use crate::snapshot;

/// Approximate memory size of a shard, a move or another small entry, in bytes.
const ENTRY_BYTES: u64 = 128;

impl Master {
    /// Applies a request. If it needs newer formats than its batch declares, it is invalid: the releases that
    /// wrote such batches couldn't read it either.
    fn apply_request(&mut self, bytes: &[u8], formats: Formats) -> (RequestId, Reply) {
        let request = Request::decode(bytes).ok().filter(|request| request.command.formats() <= formats);
        let Some(request) = request else {
            return (Request::id_of(bytes), Reply::Refused(Refusal::Invalid));
        };
        // A retry gets the stored reply. Executing a swap twice, for example, would undo it (P9).
        let request_hash = xxh3_64(bytes);
        if let Some(reply) = self.memory.reply(request.id, request_hash, &self.history) {
            return (request.id, reply);
        }
        let is_remembered = !self.is_repeated_by_itself(&request.command);
        let reply = self.execute(&request.command);
        if is_remembered {
            self.memory.remember(request.id, request_hash, &reply, self.limits.requests_remembered);
        }
        (request.id, reply)
    }

    fn refuse_unreadable(&mut self) -> (RequestId, Reply) {
        self.unreadable = self.unreadable.saturating_add(1);
        (NOBODY, Reply::Refused(Refusal::Invalid))
    }

    /// Whether nodes repeat this command regularly: reports, the leader's own commands about moves, and
    /// registrations that change nothing. Executing them again is harmless, and storing them would only displace the changes.
    fn is_repeated_by_itself(&self, command: &Command) -> bool {
        match command {
            Command::Report { .. }
            | Command::ReportMembers { .. }
            | Command::Suspend(_)
            | Command::StartMoves(_) => true,
            Command::Register(info) => self.nodes.get(&info.node) == Some(info),
            Command::Join { .. }
            | Command::Leave { .. }
            | Command::Move { .. }
            | Command::Swap { .. }
            | Command::SetPaused(_)
            | Command::SetPolicy(_)
            | Command::SetDrained { .. }
            | Command::ChangeMembers { .. }
            | Command::ReplaceNode { .. }
            | Command::Place { .. }
            | Command::Tenants(_)
            | Command::SetPinned { .. } => false,
        }
    }

    /// Executes a command that isn't a duplicate.
    pub(crate) fn execute(&mut self, command: &Command) -> Reply {
        let result = match command {
            Command::Join { group, nodes } => self.join(*group, nodes),
            Command::Leave { group } => self.leave(*group),
            Command::Move { shards, to } => self.move_shards(shards, *to),
            Command::Swap { a, b } => self.swap(*a, *b),
            Command::Register(info) => self.register(info),
            Command::Report { from, report } => {
                self.on_report(*from, report);
                Ok(Reply::Done)
            }
            Command::Suspend(group_ref) => {
                self.suspend(*group_ref);
                Ok(Reply::Done)
            }
            Command::StartMoves(shards) => {
                self.start_small_moves(shards);
                Ok(Reply::Done)
            }
            Command::SetPaused(paused) => {
                self.paused = *paused;
                Ok(Reply::Done)
            }
            Command::Tenants(command) => {
                self.tenancy.execute(command).map(|()| Reply::Done).map_err(Refusal::Tenants)
            }
            Command::SetPolicy(policy) => self.set_policy(policy),
            Command::SetDrained { node, drained } => self.set_drained(*node, *drained),
            Command::ChangeMembers { group, add, remove } => self.change_members(*group, add, remove),
            Command::ReplaceNode { old, new } => self.replace_node(*old, *new),
            Command::Place { changes, removes } => self.place(changes, *removes),
            Command::SetPinned { group, pinned } => self.set_pinned(*group, *pinned),
            Command::ReportMembers { group_ref, present, saved } => {
                self.on_members(*group_ref, present, *saved);
                Ok(Reply::Done)
            }
        };
        match result {
            Ok(reply) => {
                // Any command may leave a shard at the wrong group, so start and cancel moves in the same step.
                self.settle();
                reply
            }
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    fn set_policy(&mut self, policy: &Policy) -> Result<Reply, Refusal> {
        if !(1..=1_000).contains(&policy.tolerance_percent) {
            return Err(Refusal::Tolerance);
        }
        self.policy = *policy;
        Ok(Reply::Done)
    }

    fn set_drained(&mut self, node: NodeId, drained: bool) -> Result<Reply, Refusal> {
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::UnknownNode(node));
        }
        if drained {
            self.drained.insert(node);
        } else {
            self.drained.remove(&node);
        }
        Ok(Reply::Done)
    }
}

impl StateMachine for Master {
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;
    type Due = ();

    fn apply(&mut self, _slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Reply)>) {
        let Ok(view) = BatchView::new(batch) else {
            replies.push(self.refuse_unreadable());
            return;
        };
        self.log_time = self.log_time.max(view.time);
        let formats = view.formats;
        replies.extend(view.map(|request| match request {
            Ok(bytes) => self.apply_request(bytes, formats),
            Err(_) => self.refuse_unreadable(),
        }));
    }

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Map(config) => {
                Answer::Map(self.history.map(config.unwrap_or_else(|| self.history.latest())))
            }
            Query::History { from, limit } => Answer::History(self.history_lines(*from, *limit)),
            Query::Routing { newer_than } if self.routing_version <= *newer_than => Answer::Unchanged,
            Query::Routing { newer_than: _ } => Answer::Routing(self.routing()),
            Query::Migrations => Answer::Migrations(self.migrations()),
            Query::Nodes => Answer::Nodes(self.nodes.values().cloned().collect()),
            Query::Duties => Answer::Duties(self.duties()),
            Query::Rebalance => {
                let (view, policy) = self.rebalance_view();
                Answer::Rebalance { view, policy }
            }
            Query::Policy => Answer::Policy { paused: self.paused, policy: self.policy },
            Query::DryRun(command) => Answer::DryRun(self.clone().execute(command)),
            Query::Drained => Answer::Drained(self.drained.iter().copied().collect()),
            Query::Members => Answer::Members { groups: self.members(), replaced: self.replaced().collect() },
            Query::Tenants => Answer::Tenants(self.tenancy.clone(), self.groups.values().cloned().collect()),
            Query::Layout => Answer::Layout(self.layout()),
        }
    }

    fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Computed on demand, in time linear in the number of shards. The history maintains its own hash.
    fn state_hash(&self) -> u128 {
        snapshot::state_hash(self)
    }

    fn state_bytes(&self) -> u64 {
        let entries = self.rows.len() + self.groups.len() + self.nodes.len() + self.moves.len();
        let entries = entries
            + self.remnants.len()
            + self.drained.len()
            + self.pins.len()
            + self.tenancy.table.tenants.len();
        let entries = (entries + self.members.len() + self.former.len()) as u64 + self.memory.len();
        self.history.bytes() + entries * ENTRY_BYTES
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(snapshot::pages(self))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Master, RestoreError> {
        snapshot::restore(self, pages)
    }
}

impl Snapshots for Master {}
impl Integrity for Master {
    fn trouble(&self) -> Option<String> {
        (self.unreadable > 0).then(|| {
            format!("{} batches of the log have a version that this release can't read", self.unreadable)
        })
    }
}

impl Description for Master {
    /// `keys` is the number of ShardMaps, and `sessions` the number of stored requests.
    fn counts(&self) -> Counts {
        Counts {
            keys: self.history.latest().0,
            sessions: self.memory.len(),
            shards: u64::from(self.shard_count()),
        }
    }
}
