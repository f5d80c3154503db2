//! The client that the groups of the cluster use to call each other, and that services use to call the
//! shardmaster.
//!
//! It finds the leader of a group, and retries if there is none yet. Messages about transactions are queued
//! per group and sent in batches. Only a few calls per group are in flight at the same time, so the batches
//! grow with the load, and no timer has to delay messages. Lost messages do no harm: the sender reads from
//! its applied state which messages are still due, and sends them again.
//!
//! The client also detects groups that don't answer. A transaction that needs the vote of such a group would
//! only lock the keys of others until it is aborted. So it is refused, and transactions in progress are
//! aborted at once instead of after `timing.prepare`.

mod leaders;

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use daemon::lifecycle::Phase;
use daemon::refusal::{leader_in, may_be_executed};
use kvstore::command::{Op, Reply, Request, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::handoff::{HandoffCommand, HandoffReply};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use kvstore::txn::TxnAnswer;
use parking_lot::Mutex;
use paxos::ids::{ClientId, GroupId, NodeId, Sequence};
use paxos::rsm::state_machine::RequestId;
use rand::RngExt;
use runtime::api::{Call, CallResult, Sink};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};
use wire::channel::Channel;
use wire::v1;
use wire::v1::group_answer::Result as Answered;
use wire::v1::group_call::Kind;
use wire::v1::groups_client::GroupsClient;

use crate::groups::answer::{Responder, flags_of};
use crate::groups::bundles::{entry_of, join};
use crate::groups::failpoints::{Crash, Point};
use crate::groups::outbox::{OutboundMessage, Queue};
use crate::groups::search::LeaderSearch;
use crate::load::LoadReporter;
use crate::node::context::{NodeContext, cluster_bytes};
use crate::node::directory::{MASTER, NodeEntry};
use crate::node::paths::{Paths, Traffic};
use crate::stats::Stats;
use crate::stats::counters::count;

/// How long the client waits for the answer of a node. A large request and a distant node add to it.
const TRY_TIMEOUT: Duration = Duration::from_millis(1000);
/// Additional time for an answer that has begun to arrive. It may contain a value of the largest size.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum number of tries before a call fails. The caller's timeout may allow for more.
const TRIES: u32 = 6;
/// Maximum number of calls with messages in flight to one group. A message that waits for a call keeps keys locked.
const CALLS_MAX: usize = 8;
/// Time without an answer after which a group counts as down. An election takes less.
const DOWN_AFTER: Duration = Duration::from_millis(1000);
/// How often a group that is down is probed.
const PROBE: Duration = Duration::from_millis(200);
/// Metadata key of a read that the leader may delay until its answer has news.
pub(crate) const LONG_POLL_KEY: &str = "synod-long-poll";
/// Maximum delay of such a read. A longer one would hide a silent leader for longer.
pub(crate) const LONG_POLL_WAIT: Duration = Duration::from_millis(500);

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum GroupClientError {
    /// The call wasn't executed.
    #[error("{0}")]
    NotExecuted(String),
    /// The call may have been executed, or may still be.
    #[error("{0}")]
    Unknown(String),
    /// The group's leader refused the call. The outcome covers all tries.
    #[error("{}", .0.message)]
    Refused(Box<v1::Refusal>),
}

/// Receives the messages that were sent, each with its answer if there was one.
pub(crate) type TakeAnswers = Arc<dyn Fn(Vec<(OutboundMessage, Option<TxnAnswer>)>) + Send + Sync>;

/// The contents of a call to a group. They are the same in every try.
enum GroupCall {
    One(Kind),
    /// A read with [`LONG_POLL_KEY`].
    Poll(Kind),
    Writes(Vec<Bytes>),
}

impl GroupCall {
    fn bytes(&self) -> usize {
        match self {
            GroupCall::One(kind) | GroupCall::Poll(kind) => {
                let (Kind::Write(bytes) | Kind::Read(bytes)) = kind;
                bytes.len()
            }
            GroupCall::Writes(writes) => writes.iter().map(Bytes::len).sum(),
        }
    }
}

/// The reason why a node didn't answer a call.
struct NoAnswer {
    /// Leader of the group, if the node knows it.
    leader: Option<NodeId>,
    may_be_executed: bool,
    why: String,
    /// The refusal, if its reason isn't that the node doesn't lead the group.
    refusal: Option<Box<v1::Refusal>>,
}

/// The client between groups. Each node has one.
pub(crate) struct GroupClient {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) stats: Arc<Stats>,
    /// These two answer the calls that go to this node.
    responder: Responder,
    pub(super) reporter: Arc<LoadReporter>,
    /// Identifies this process in requests between groups. It is only used to match replies.
    client: ClientId,
    last: AtomicU64,
    pub(crate) paths: Arc<Paths>,
    leaders: Mutex<HashMap<GroupId, NodeId>>,
    searches: leaders::Searches,
    queues: Mutex<HashMap<GroupRef, Queue>>,
    pub(super) reachability: Reachability,
}

impl GroupClient {
    pub(crate) fn new(responder: Responder, reporter: Arc<LoadReporter>) -> Arc<GroupClient> {
        let context = responder.context.clone();
        Arc::new(GroupClient {
            client: ClientId(context.env.rng().random()),
            paths: Paths::new(context.clone(), Traffic::Groups),
            context,
            stats: responder.stats.clone(),
            responder,
            reporter,
            last: AtomicU64::new(0),
            leaders: Mutex::default(),
            searches: leaders::Searches::default(),
            queues: Mutex::default(),
            reachability: Reachability::default(),
        })
    }

    // -------------------------------------------------------------------------------------- calls to a group

    /// Submits a command to the shardmaster's log. The command is executed once, even if it is sent several
    /// times. Retries until `time_limit` is over, and at least a few times.
    ///
    /// # Errors
    /// [`GroupClientError`].
    pub(crate) async fn submit(
        &self,
        command: shardmaster::command::Command,
        time_limit: Duration,
    ) -> Result<shardmaster::command::Reply, GroupClientError> {
        let request = shardmaster::command::Request { id: self.next_id(), command };
        match self.write(MASTER, request.encode(), time_limit).await? {
            Some(machine::Reply::Master(reply)) => Ok(reply),
            Some(machine::Reply::Store(_)) | None => Err(GroupClientError::Unknown(unreadable())),
        }
    }

    /// Reads the shardmaster's state, linearizably.
    ///
    /// # Errors
    /// [`GroupClientError::NotExecuted`].
    pub(crate) async fn query(
        &self,
        query: shardmaster::query::Query,
        time_limit: Duration,
    ) -> Result<shardmaster::query::Answer, GroupClientError> {
        match self.read(MASTER, &machine::Query::Master(query), time_limit).await? {
            Some(machine::Answer::Master(answer)) => Ok(answer),
            _ => Err(GroupClientError::NotExecuted(unreadable())),
        }
    }

    /// Submits a command to the log of a group of shards.
    ///
    /// # Errors
    /// [`GroupClientError`].
    pub(crate) async fn command(
        &self,
        to: GroupRef,
        command: GroupCommand,
    ) -> Result<Reply, GroupClientError> {
        match self.write(to, self.request(command).encode_for_retries(), Duration::ZERO).await? {
            Some(machine::Reply::Store(reply)) => Ok(reply),
            Some(machine::Reply::Master(_)) | None => Err(GroupClientError::Unknown(unreadable())),
        }
    }

    /// Submits a command about a move to the log of `to`.
    ///
    /// # Errors
    /// [`GroupClientError`].
    pub(crate) async fn hand_off(
        &self,
        to: GroupRef,
        command: HandoffCommand,
    ) -> Result<HandoffReply, GroupClientError> {
        match self.command(to, command.into()).await? {
            Reply::Handoff(reply) => Ok(reply),
            _ => Err(GroupClientError::Unknown(unreadable())),
        }
    }

    /// Makes a group record the changes of these shards for a while.
    ///
    /// # Errors
    /// [`GroupClientError`].
    pub(crate) async fn watch(
        &self,
        to: GroupRef,
        shards: Vec<ShardId>,
        previous: bool,
    ) -> Result<(), GroupClientError> {
        match self.command(to, GroupCommand::Watch { shards, previous }).await? {
            Reply::Acked => Ok(()),
            _ => Err(GroupClientError::Unknown(unreadable())),
        }
    }

    /// Reads the state of a group of shards, linearizably.
    ///
    /// # Errors
    /// [`GroupClientError::NotExecuted`].
    pub(crate) async fn query_store(&self, to: GroupRef, query: Query) -> Result<Answer, GroupClientError> {
        match self.read(to, &machine::Query::Store(query), Duration::ZERO).await? {
            Some(machine::Answer::Store(answer)) => Ok(answer),
            _ => Err(GroupClientError::NotExecuted(unreadable())),
        }
    }

    /// Like [`GroupClient::query_store`], but the leader may delay its answer until it has news.
    pub(crate) async fn poll_store(&self, to: GroupRef, query: Query) -> Result<Answer, GroupClientError> {
        let call = GroupCall::Poll(Kind::Read(machine::Query::Store(query).encode().into()));
        match found_in(to.group, self.call(to, &call, Duration::ZERO).await?) {
            Some(machine::Answer::Store(answer)) => Ok(answer),
            _ => Err(GroupClientError::NotExecuted(unreadable())),
        }
    }

    /// Reads a cluster snapshot or a pin from any replica that has it, if possible from the one on this node. `lacks` says
    /// which answers come from a replica that hasn't. Returns `None` if the group was removed, or if the leader and a majority
    /// answer, and no replica has it.
    ///
    /// # Errors
    /// [`GroupClientError::NotExecuted`].
    pub(crate) async fn read_any_replica(
        &self,
        to: GroupRef,
        query: Query,
        lacks: impl Fn(&Answer) -> bool,
    ) -> Result<Option<Answer>, GroupClientError> {
        let query = machine::Query::Store(query);
        let call = GroupCall::One(Kind::Read(query.encode().into()));
        let members = self.members(to);
        let mut nodes = self.candidates(to);
        let leader = self.last_leader(to.group);
        nodes.sort_by_key(|node| (*node != self.context.directory.node, Some(*node) != leader));
        let read_at = async |node| match self.call_node(node, to, &call).await {
            Ok(answers) => match found_in(to.group, answers) {
                Some(machine::Answer::Store(answer)) => Ok(Some(answer).filter(|answer| !lacks(answer))),
                _ => Err(unreadable()),
            },
            Err(failure) => Err(format!("{node}: {}", failure.why)),
        };
        let mut without = 0;
        let mut why = format!("{to} isn't known here");
        for node in nodes {
            match read_at(node).await {
                Ok(Some(answer)) => return Ok(Some(answer)),
                Ok(None) => without += usize::from(members.contains(&node)),
                Err(failure) => why = failure,
            }
        }
        // These nodes may have lagged, or be former members. A leader that has answered a read has applied all earlier entries.
        let at_leader = match self.find_leader(to).await {
            Some(leader) => read_at(leader).await,
            None => Err(format!("{to} has no leader")),
        };
        if matches!(at_leader, Ok(Some(_))) || 2 * without > members.len() {
            return at_leader.map_err(GroupClientError::NotExecuted);
        }
        // This node's routing table may be too old to tell.
        match self.query(shardmaster::query::Query::Routing { newer_than: 0 }, Duration::ZERO).await {
            Ok(shardmaster::query::Answer::Routing(table))
                if table.groups.iter().all(|group| group.group_ref != to) =>
            {
                Ok(None)
            }
            Ok(_) | Err(_) => Err(GroupClientError::NotExecuted(why)),
        }
    }

    async fn write(
        &self,
        to: GroupRef,
        request: Vec<u8>,
        time_limit: Duration,
    ) -> Result<Option<machine::Reply>, GroupClientError> {
        let answers = self.call(to, &GroupCall::One(Kind::Write(request.into())), time_limit).await?;
        Ok(answers.into_iter().next().and_then(|answer| reply_in(to.group, answer)))
    }

    async fn read(
        &self,
        to: GroupRef,
        query: &machine::Query,
        time_limit: Duration,
    ) -> Result<Option<machine::Answer>, GroupClientError> {
        let answers = self.call(to, &GroupCall::One(Kind::Read(query.encode().into())), time_limit).await?;
        Ok(found_in(to.group, answers))
    }

    /// Calls the leader of a group. Returns one answer, or one for each write.
    async fn call(
        &self,
        to: GroupRef,
        call: &GroupCall,
        time_limit: Duration,
    ) -> Result<Vec<v1::GroupAnswer>, GroupClientError> {
        let until = Instant::now() + time_limit;
        let mut search = self.search(to);
        let tries_min = TRIES.max(search.member_count() + 1);
        let mut may_be_executed = false;
        let mut why = format!("{to} isn't known here");
        let mut tries = 0;
        let mut refusal = None;
        while tries < tries_min || Instant::now() < until {
            tries += 1;
            let Some(node) = search.next_node() else { break };
            match self.call_node(node, to, call).await {
                Ok(answers) => {
                    self.remember_leader(to.group, node);
                    return Ok(answers);
                }
                Err(failure) => {
                    may_be_executed |= failure.may_be_executed;
                    why = format!("{node}: {}", failure.why);
                    // The leader's reason says more than that the next node doesn't lead.
                    refusal = failure.refusal.or(refusal);
                    // These refusals last, and the caller must get their reason before its own timeout.
                    let code = refusal.as_ref().map(|refusal| refusal.code());
                    if matches!(code, Some(v1::Code::TooLarge | v1::Code::GroupUnreachable)) {
                        break;
                    }
                    self.forget_leader(to.group);
                    search.redirect(failure.leader).await;
                }
            }
        }
        if refusal.is_none() {
            self.context.directory.on_silence(to.group);
        }
        Err(match refusal {
            Some(mut refusal) => {
                refusal.set_outcome(if may_be_executed {
                    v1::Outcome::Unknown
                } else {
                    v1::Outcome::NotExecuted
                });
                GroupClientError::Refused(refusal)
            }
            None if may_be_executed => GroupClientError::Unknown(why),
            None => GroupClientError::NotExecuted(why),
        })
    }

    /// The refusal to pass on to the caller, unless it only means that the node doesn't lead the group.
    fn reason_in(refusal: &v1::Refusal) -> Option<v1::Refusal> {
        match refusal.code() {
            v1::Code::Busy
            | v1::Code::DiskFull
            | v1::Code::TooLarge
            | v1::Code::OldRelease
            | v1::Code::GroupUnreachable => Some(refusal.clone()),
            _ => None,
        }
    }

    /// The leader of a group that has a replica on this node. If that replica knows none, the other members are asked in
    /// the background, and a later call returns the result.
    pub(crate) fn leader_of(self: &Arc<GroupClient>, group: GroupId) -> Option<NodeId> {
        let leader = self.context.leader_of(group).or_else(|| self.distant_leader(group));
        leader.filter(|_| self.context.has_replica(group))
    }

    /// Like [`GroupClient::leader_of`], but only if the replica on this node doesn't know that leader.
    pub(crate) fn distant_leader(self: &Arc<GroupClient>, group: GroupId) -> Option<NodeId> {
        let generation =
            self.context.node.generation(group).filter(|_| self.context.leader_of(group).is_none())?;
        leaders::recent(self, GroupRef { group, generation })
    }

    /// Asks all members of a group at once. Returns its leader, if that answers.
    pub(crate) async fn find_leader(&self, to: GroupRef) -> Option<NodeId> {
        leaders::find(self, to, self.candidates(to)).await
    }

    /// The node that answered the last call to a group.
    pub(crate) fn last_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.lock().get(&group).copied()
    }

    pub(crate) fn remember_leader(&self, group: GroupId, node: NodeId) {
        self.leaders.lock().insert(group, node);
    }

    pub(crate) fn forget_leader(&self, group: GroupId) {
        self.leaders.lock().remove(&group);
    }

    /// Begins a search for the leader of a group, at the node that most likely leads it.
    pub(super) fn search(&self, to: GroupRef) -> LeaderSearch {
        let leader = self.last_leader(to.group).or_else(|| self.context.leader_of(to.group));
        let mut nodes = self.candidates(to);
        // Since the last report to the shardmaster, a standby may have taken over and removed all other members (P10).
        for known in self.context.directory.members().groups.iter().filter(|known| known.group_ref == to) {
            for standby in known.present.members.standbys.iter() {
                if !nodes.contains(&standby) {
                    nodes.push(standby);
                }
            }
        }
        LeaderSearch::new(nodes, leader)
    }

    /// The nodes that may lead a group.
    fn candidates(&self, to: GroupRef) -> Vec<NodeId> {
        self.context.directory.with_named_leaders(to, self.members(to))
    }

    pub(super) fn members(&self, to: GroupRef) -> Vec<NodeId> {
        if to.group == SHARDMASTER {
            let masters = self.context.directory.masters();
            // After a restart, this node may know only members that are gone. All other nodes know better ones.
            let others = self.context.node.peers().into_iter().filter(|node| !masters.contains(node));
            return masters.iter().copied().chain(others).collect();
        }
        let table = self.context.directory.table();
        table.group(to).map_or(Vec::new(), |group| group.members.iter().map(|(node, _)| *node).collect())
    }

    async fn call_node(
        &self,
        node: NodeId,
        to: GroupRef,
        call: &GroupCall,
    ) -> Result<Vec<v1::GroupAnswer>, NoAnswer> {
        let lost = |why: &str| NoAnswer {
            leader: None,
            may_be_executed: !matches!(call, GroupCall::One(Kind::Read(_)) | GroupCall::Poll(_)),
            why: why.to_string(),
            refusal: None,
        };
        let is_arriving = Arc::new(AtomicBool::new(false));
        let mut answers = pin!(self.answers_of(node, to, call, &is_arriving));
        let wait = if matches!(call, GroupCall::Poll(_)) { LONG_POLL_WAIT } else { Duration::ZERO };
        let time_limit = wait + TRY_TIMEOUT + self.paths.latency(node) + wire::transfer_time(call.bytes());
        let mut result = timeout(time_limit, &mut answers).await;
        if result.is_err() && is_arriving.load(Ordering::Relaxed) {
            result = timeout(DOWNLOAD_TIMEOUT, answers).await;
        }
        let answers = match result {
            Ok(None) => return Err(NoAnswer { may_be_executed: false, ..lost("it can't be reached") }),
            Ok(Some(Ok(answers))) => answers,
            Ok(Some(Err(status))) => return Err(lost(status.message())),
            Err(_) => return Err(lost("it doesn't answer")),
        };
        if answers.iter().any(|answer| answer.result.is_none()) {
            return Err(lost("it sent no answer"));
        }
        let refusals = answers.iter().filter_map(|answer| match &answer.result {
            Some(Answered::Refusal(refusal)) => Some(refusal),
            Some(Answered::Reply(_) | Answered::Found(_)) | None => None,
        });
        let refusals: Vec<&v1::Refusal> = refusals.collect();
        if let Some(leader) = refusals.first().and_then(|first| leader_in(first))
            && !answers[0].leader_peer.is_empty()
        {
            self.paths.suggest_address(leader, answers[0].leader_peer.clone());
        }
        match refusals.first() {
            // If only some writes are refused, the node leads the group.
            Some(first) if refusals.len() == answers.len() => Err(NoAnswer {
                leader: leader_in(first),
                may_be_executed: refusals.iter().any(|refusal| may_be_executed(refusal)),
                why: first.message.clone(),
                refusal: GroupClient::reason_in(first).map(Box::new),
            }),
            Some(_) | None => Ok(answers),
        }
    }

    /// Calls one node. Returns as many answers as there are requests; `None` if the node can't be reached.
    async fn answers_of(
        &self,
        node: NodeId,
        to: GroupRef,
        call: &GroupCall,
        is_arriving: &Arc<AtomicBool>,
    ) -> Option<Result<Vec<v1::GroupAnswer>, Status>> {
        let context = &*self.context;
        let group = to.group.0;
        let generation = to.generation.0;
        let from = context.directory.node.0;
        let cluster = cluster_bytes(context.node.cluster());
        let mut remote = if node == context.directory.node {
            None
        } else {
            Some(groups_at(self.paths.reach(node).await?.flag_response(is_arriving.clone())))
        };
        let (expected, answers) = match call {
            GroupCall::One(kind) | GroupCall::Poll(kind) => {
                let is_poll = matches!(call, GroupCall::Poll(_));
                let call = v1::GroupCall { group, generation, from, cluster, kind: Some(kind.clone()) };
                let answer = match &mut remote {
                    None => Ok(self.responder.answer(call).await),
                    Some(remote) => {
                        let mut request = tonic::Request::new(call);
                        if is_poll {
                            request.metadata_mut().insert(LONG_POLL_KEY, MetadataValue::from_static("true"));
                        }
                        remote.submit(request).await.map(Response::into_inner)
                    }
                };
                (1, answer.map(|answer| vec![answer]))
            }
            GroupCall::Writes(writes) => {
                let calls = v1::GroupCalls { group, generation, from, cluster, writes: writes.clone() };
                let answers = match &mut remote {
                    None => Ok(self.responder.answer_all(calls).await),
                    Some(remote) => {
                        count(&self.stats.traffic.group_calls, 1);
                        count(&self.stats.traffic.group_entries, writes.len() as u64);
                        remote.submit_many(calls).await.map(|answers| answers.into_inner().answers)
                    }
                };
                (writes.len(), answers)
            }
        };
        Some(answers.and_then(|answers| {
            if answers.len() == expected {
                Ok(answers)
            } else {
                Err(Status::internal("the number of answers doesn't match the number of requests"))
            }
        }))
    }

    // ------------------------------------------------------------------------------------------- other nodes

    /// Returns a client for one call to the groups on another node; `None` if there is no route. See [`Paths::reach`].
    pub(crate) async fn reach(&self, node: NodeId) -> Option<GroupsClient<Channel>> {
        self.paths.reach(node).await.map(groups_at)
    }

    /// Returns the load of a node; `None` if the node doesn't answer.
    pub(crate) async fn load_of(&self, node: NodeId) -> Option<v1::LoadResponse> {
        self.load_and_save(node, Vec::new()).await
    }

    /// Like `load_of`. The node also writes a checkpoint if its last one doesn't contain the present members of
    /// the groups in `unsaved`.
    pub(crate) async fn load_and_save(&self, node: NodeId, unsaved: Vec<u32>) -> Option<v1::LoadResponse> {
        let from = self.context.directory.node;
        if node == from {
            return self.reporter.report(&unsaved).await;
        }
        let cluster = cluster_bytes(self.context.node.cluster());
        let request = v1::LoadRequest { cluster, from: from.0, unsaved };
        let load =
            groups_at(self.paths.reach_despite_faults(node).await?).load(request).await.ok()?.into_inner();
        // After a change of addresses, another node may answer. Its checkpoints must not count as those of `node` (P6).
        let table = self.context.directory.table();
        let has_answered = |entry: &NodeEntry| {
            load.node.as_ref().is_some_and(|health| health.incarnation == entry.incarnation.0)
        };
        let is_other =
            table.nodes.values().any(has_answered) && !table.nodes.get(&node).is_some_and(has_answered);
        (!is_other).then_some(load)
    }

    /// Asks the leader of a group to transfer the leadership to `to`. Returns before the transfer is complete.
    ///
    /// # Errors
    /// The reason if the transfer didn't start.
    pub(crate) async fn transfer_leader(
        &self,
        of: GroupRef,
        leader: NodeId,
        to: NodeId,
    ) -> Result<(), String> {
        let context = &*self.context;
        let from = context.directory.node;
        if leader == from {
            return context.node.transfer(of.group, Some(to)).await.map_err(|error| error.to_string());
        }
        let group = of.group.0;
        let generation = of.generation.0;
        let cluster = cluster_bytes(context.node.cluster());
        let request = v1::GroupTransferRequest { group, generation, to: to.0, from: from.0, cluster };
        let mut node = self.reach(leader).await.ok_or("its leader can't be reached")?;
        let answer = node.transfer_leader(request).await;
        let answer = answer.map_err(|status| status.message().to_string())?.into_inner();
        if answer.started { Ok(()) } else { Err(answer.message) }
    }

    // --------------------------------------------------------------------------- messages about transactions

    /// Sends messages to the groups that currently serve their shards, and passes the answers to `take`.
    /// Messages without an answer must be sent again.
    pub(crate) fn send(self: &Arc<GroupClient>, messages: Vec<OutboundMessage>, take: &TakeAnswers) {
        let led = self.context.led();
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        let mut here = Vec::new();
        let mut unsent = Vec::new();
        for message in messages {
            match self.context.directory.owner(message.duty.to) {
                Some(owner) => by_group.entry(owner.group).or_default().push(message),
                None => unsent.push((message, None)),
            }
        }
        for (to, messages) in by_group {
            let entries = join(messages, |message| &message.duty.command);
            if led.contains(&to.group) && self.context.node.generation(to.group) == Some(to.generation) {
                here.extend(entries.into_iter().map(|messages| (to.group, messages)));
                continue;
            }
            for messages in entries {
                let request = self.request(command_of(&messages)).encode_for_retries().into();
                if let Err(messages) = self.queues.lock().entry(to).or_default().push(messages, request) {
                    unsent.extend(with_answers(messages, None));
                }
            }
            self.send_queue(to, take);
        }
        self.submit_here(here, take);
        take(unsent);
    }

    /// Starts a call with the messages that are queued for a group, unless enough calls are in flight. When a
    /// call ends, the next one takes further messages from the queue.
    fn send_queue(self: &Arc<GroupClient>, to: GroupRef, take: &TakeAnswers) {
        match self.queues.lock().get_mut(&to) {
            Some(queue) if queue.calls < CALLS_MAX => queue.calls += 1,
            Some(_) | None => return,
        }
        let client = self.clone();
        let take = take.clone();
        self.context.env.spawn(async move {
            while let Some((entries, requests)) = client.next_batch(to) {
                let mut replies = client.exchange(to, requests).await.into_iter();
                let answered =
                    entries.into_iter().flat_map(|entry| with_answers(entry, replies.next().flatten()));
                take(learn_owners(&client.context, to.group, answered));
            }
        });
    }

    /// Returns the messages of the next call; `None` if the queue is empty, which ends the series of calls.
    fn next_batch(&self, to: GroupRef) -> Option<(Vec<Vec<OutboundMessage>>, Vec<Bytes>)> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&to)?;
        let batch = queue.next_batch();
        if batch.is_none() {
            queue.calls -= 1;
            if queue.calls == 0 {
                queues.remove(&to);
            }
        }
        batch
    }

    /// Sends requests to a group. Returns their answers in order, or nothing if the group doesn't answer.
    async fn exchange(
        self: &Arc<GroupClient>,
        to: GroupRef,
        requests: Vec<Bytes>,
    ) -> Vec<Option<machine::Reply>> {
        self.reachability.asked(to, Instant::now());
        match self.call(to, &GroupCall::Writes(requests), Duration::ZERO).await {
            Ok(answers) => {
                self.reachability.answered(to);
                answers.into_iter().map(|answer| reply_in(to.group, answer)).collect()
            }
            Err(error) => {
                tracing::debug!(%to, %error, "a group doesn't answer");
                self.probe(to);
                Vec::new()
            }
        }
    }

    /// Submits messages to the logs of groups that this node leads. The answers are passed to `take`.
    fn submit_here(self: &Arc<GroupClient>, entries: Vec<LocalEntry>, take: &TakeAnswers) {
        if entries.is_empty() {
            return;
        }
        let mut calls = Vec::new();
        let mut waiting = Vec::new();
        for ((to, messages), number) in entries.into_iter().zip(0..) {
            self.responder.crash.reached(Point::received(&messages[0].duty.command));
            calls.push((to, self.write_call(command_of(&messages)), number));
            waiting.push(Some((to, messages)));
        }

        let sink: Arc<dyn Sink<Machine>> = Arc::new(MessageSink {
            context: self.context.clone(),
            crash: self.responder.crash.clone(),
            waiting: Mutex::new(waiting),
            take: take.clone(),
        });
        self.context.node.submit(&mut calls, &sink);
    }

    // ---------------------------------------------------------------------------------------------- requests

    /// Returns a unique request id.
    fn next_id(&self) -> RequestId {
        let sequence = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        RequestId { client: self.client, sequence: Sequence(sequence) }
    }

    fn request(&self, command: impl Into<GroupCommand>) -> GroupRequest {
        let RequestId { client, sequence } = self.next_id();
        GroupRequest { client, sequence, command: command.into() }
    }

    /// Creates a write to a group that this node leads.
    pub(crate) fn write_call(&self, command: GroupCommand) -> Call<Machine> {
        let mut request = self.request(command);
        let bytes = request.encode_for_retries();
        let flags = flags_of(&request);
        Call::Write { id: request.id(), request: bytes.into(), sent_at: 0, flags }
    }

    // ------------------------------------------------------------------------------ groups that don't answer

    /// Whether a group is down: a majority of its members has failed or can't be reached.
    pub(crate) fn is_down(&self, group: GroupRef, now: Instant) -> bool {
        self.reachability.is_down(group, now)
    }

    /// Returns a group that is down and whose vote a client's call needs, if there is one.
    pub(crate) fn unreachable(&self, call: &Call<Machine>) -> Option<GroupId> {
        let Call::Write { request, .. } = call else { return None };
        if !self.reachability.is_any_down(Instant::now) {
            return None;
        }
        let now = Instant::now();
        let (Op::Txn(txn) | Op::TxnSince(_, txn)) = Request::read(request).ok()?.op else { return None };
        let directory = &self.context.directory;
        let shards = directory.shards();
        let owners = txn.shards(shards).filter_map(|shard| directory.owner(shard));
        let down = owners.map(|owner| owner.group).find(|group| self.is_down(*group, now))?;
        count(&self.stats.outcomes.unreachable, 1);
        Some(down.group)
    }

    /// Probes a group that is down until it answers or is removed. Otherwise, if there are no messages for
    /// the group, nothing would show that it is back.
    fn probe(self: &Arc<GroupClient>, to: GroupRef) {
        if !self.reachability.begin_probe(to) {
            return;
        }
        let client = self.clone();
        self.context.env.spawn(async move {
            let context = &client.context;
            while context.lifecycle.phase() == Phase::Serving && context.directory.table().group(to).is_some()
            {
                sleep(PROBE).await;
                if client.query_store(to, Query::Duties).await.is_ok() {
                    break;
                }
            }
            client.reachability.answered(to);
        });
    }
}

fn groups_at(channel: Channel) -> GroupsClient<Channel> {
    let max = wire::MESSAGE_BYTES_MAX;
    GroupsClient::new(channel).max_decoding_message_size(max).max_encoding_message_size(max)
}

fn unreadable() -> String {
    "an answer that can't be read".to_string()
}

fn found_in(group: GroupId, answers: Vec<v1::GroupAnswer>) -> Option<machine::Answer> {
    match answers.into_iter().next()?.result? {
        Answered::Found(bytes) => machine::Answer::decode(group, &bytes),
        Answered::Reply(_) | Answered::Refusal(_) => None,
    }
}

fn reply_in(group: GroupId, answer: v1::GroupAnswer) -> Option<machine::Reply> {
    match answer.result {
        Some(Answered::Reply(bytes)) => machine::Reply::decode(group, &bytes),
        Some(Answered::Found(_) | Answered::Refusal(_)) | None => None,
    }
}

fn command_of(messages: &[OutboundMessage]) -> GroupCommand {
    entry_of(messages.iter().map(|message| message.duty.command.clone()).collect())
}

/// Pairs the messages of an entry with the answers in its reply.
fn with_answers(
    messages: Vec<OutboundMessage>,
    reply: Option<machine::Reply>,
) -> impl Iterator<Item = (OutboundMessage, Option<TxnAnswer>)> {
    let answers = match reply {
        Some(machine::Reply::Store(Reply::CrossGroup(answer))) => vec![*answer],
        Some(machine::Reply::Store(Reply::CrossGroupEach(answers))) => answers,
        Some(_) | None => Vec::new(),
    };
    let mut answers = answers.into_iter();
    messages.into_iter().map(move |message| (message, answers.next()))
}

/// Collects the answers of the group `by`, and lets the directory learn from those that refuse a shard.
fn learn_owners(
    context: &NodeContext,
    by: GroupId,
    answered: impl Iterator<Item = (OutboundMessage, Option<TxnAnswer>)>,
) -> Vec<(OutboundMessage, Option<TxnAnswer>)> {
    let answered: Vec<_> = answered.collect();
    for (message, answer) in &answered {
        let owner = match answer {
            Some(TxnAnswer::WrongGroup(owner)) => *owner,
            Some(TxnAnswer::Later) => None,
            Some(_) | None => continue,
        };
        context.directory.on_refusal(message.duty.to, by, owner);
    }
    answered
}

/// The messages of a log entry, with their group.
type LocalEntry = (GroupId, Vec<OutboundMessage>);

/// Receives the answers of groups that this node leads, and passes them on at once, so that the resulting
/// commands are logged without delay.
struct MessageSink {
    context: Arc<NodeContext>,
    crash: Arc<Crash>,
    waiting: Mutex<Vec<Option<LocalEntry>>>,
    take: TakeAnswers,
}

impl Sink<Machine> for MessageSink {
    fn answer(&self, call: u64, result: CallResult<Machine>, _log_time: u64) {
        let at = usize::try_from(call).ok();
        let messages = at.and_then(|at| self.waiting.lock().get_mut(at).and_then(Option::take));
        let Some((group, messages)) = messages else { return };
        let reply = match result {
            CallResult::Reply(reply) => Some(reply),
            CallResult::Found(_) | CallResult::Refused(_) => None,
        };
        if reply.is_some() {
            self.crash.reached(Point::logged(&messages[0].duty.command));
        }
        (self.take)(learn_owners(&self.context, group, with_answers(messages, reply)));
    }
}

/// Groups that haven't answered the last messages.
#[derive(Default)]
pub(super) struct Reachability(Mutex<BTreeMap<GroupRef, Silence>>);

struct Silence {
    /// When the first unanswered message was sent.
    since: Instant,
    is_probed: bool,
}

impl Reachability {
    pub(super) fn asked(&self, group: GroupRef, now: Instant) {
        self.0.lock().entry(group).or_insert(Silence { since: now, is_probed: false });
    }

    pub(super) fn answered(&self, group: GroupRef) {
        self.0.lock().remove(&group);
    }

    /// Marks a group without an answer as being probed. Returns whether it wasn't being probed before.
    fn begin_probe(&self, group: GroupRef) -> bool {
        let mut silent = self.0.lock();
        silent.get_mut(&group).is_some_and(|silence| !std::mem::replace(&mut silence.is_probed, true))
    }

    /// Whether any group is down. `now` is only called if a group hasn't answered, which is rare.
    fn is_any_down(&self, now: impl FnOnce() -> Instant) -> bool {
        let silent = self.0.lock();
        !silent.is_empty() && {
            let now = now();
            silent.values().any(|silence| silence.is_long(now))
        }
    }

    fn is_down(&self, group: GroupRef, now: Instant) -> bool {
        self.0.lock().get(&group).is_some_and(|silence| silence.is_long(now))
    }
}

impl Silence {
    fn is_long(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= DOWN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use paxos::ids::Generation;

    use super::*;

    #[test]
    fn a_group_is_down_once_it_was_silent_for_a_while_and_until_it_answers() {
        let reachability = Reachability::default();
        let began = Instant::now();
        let [one, two] = [1, 2].map(|group| GroupRef { group: GroupId(group), generation: Generation(1) });
        assert!(!reachability.begin_probe(one), "nobody asked it");
        reachability.asked(one, began);
        reachability.asked(one, began + DOWN_AFTER / 2);
        assert!(!reachability.is_down(one, began + DOWN_AFTER / 2));
        assert!(reachability.is_down(one, began + DOWN_AFTER), "since the first message");
        assert!(!reachability.is_down(two, began + DOWN_AFTER));
        assert!(reachability.begin_probe(one), "one is enough");
        assert!(!reachability.begin_probe(one), "one is enough");
        reachability.answered(one);
        assert!(!reachability.is_any_down(|| began + DOWN_AFTER));
    }

    #[tokio::test]
    async fn the_search_for_a_leader_includes_standbys() {
        use paxos::quorum::{Membership, Voters};

        let parts = crate::fake::FakeNode::parts(&Arc::default(), |_| {});
        let group_ref = parts.context.directory.table().owner(ShardId(0)).unwrap().group;
        let mut nodes = parts.groups.members(group_ref);
        let mut present = Membership::first(Voters::new(nodes.clone()));
        present.members.standbys.insert(NodeId(9));
        let known = shardmaster::members::GroupMembers {
            group_ref,
            request_number: 1,
            desired: Vec::new(),
            present,
            saved: false,
        };
        parts
            .context
            .directory
            .set_members(crate::node::directory::AllMembers { groups: vec![known], ..Default::default() });
        nodes.push(NodeId(9));
        let mut search = parts.groups.search(group_ref);
        assert_eq!(
            nodes.iter().filter_map(|_| search.next_node()).collect::<BTreeSet<_>>(),
            BTreeSet::from_iter(nodes)
        );
    }
}
