//! Forwards a client's unary call to the leader of its group, on whichever node that is, and retries until
//! there is an answer. A follower on this node gets the first try at a read.
//!
//! Each try sends the same bytes, so a write is executed only once (P9): the shard recognises retries by
//! their session. A node doesn't forward calls that another node has forwarded, so calls can't go in circles.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use daemon::lifecycle::Phase;
use daemon::refusal::{
    ATTEMPTS_KEY, Rejected, insert_text, leader_in, may_be_executed, old_release, refusal_of, status_of,
    status_of_timeout, unsure,
};
use kvstore::command::{Refusal, Reply, ShardId};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use paxos::codec;
use paxos::ids::{GroupId, NodeId};
use runtime::api::{Call, CallResult, FIRST_START, ReadConsistency};
use shardmaster::ids::{GroupRef, Owner};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use wire::codec::size::message_bytes;
use wire::v1;
use wire::v1::group_answer::Result as Answered;

use crate::clients::admission::{Admitted, admit_query};
use crate::clients::cluster_time::probe;
use crate::clients::executor::Executor;
use crate::clients::forward_queue::{ForwardQueue, Forwarded, Queued};
use crate::extensions::LeaderFinder;
use crate::groups::client::GroupClient;
use crate::node::context::{NodeContext, cluster_bytes};
use crate::node::mirror_role::not_primary;
use crate::stats::calls::Operation;
use crate::stats::cost::Cost;
use crate::stats::lock_call::LockCall;
use crate::stats::spans::CallSpan;

/// Maximum duration of a call. An earlier deadline of the caller takes precedence.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to look for a leader if no try may have been executed. An election takes much less. A leader that is only
/// slow isn't missing, so this doesn't end the wait for it.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the answer of another node. The timeout is longer for large requests, and doubles
/// after each try without an answer.
const TRY: Duration = Duration::from_secs(1);
/// Time between two checks whether the leader has changed, while a read waits longer than that.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the group of a call counts as silent. Its shard may have another owner then.
const SILENCE: Duration = Duration::from_secs(1);
/// First and longest pause after a failed try. The pause doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum size of a unary call that shares a message, in bytes. A larger one gains little, and delays the others.
const SHARED_BYTES_MAX: usize = 4 << 10;
/// Header with the caller's timeout.
const TIMEOUT_KEY: &str = "grpc-timeout";

/// The group that a call is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Destination {
    /// The group that serves this shard. It may change between tries.
    Shard(ShardId),
    /// This group.
    Group(GroupId),
}

/// The answer of a group.
pub(crate) enum GroupAnswer {
    Reply(Reply),
    Found(Answer),
    /// A large value on this node. It is copied when memory has been reserved for it.
    Large {
        group: GroupId,
        query: Query,
        bytes: usize,
    },
}

/// The time limit of a call, and the state of its tries.
#[derive(Clone, Debug)]
pub(crate) struct CallBudget {
    until: Instant,
    /// Whether a try may have been executed, or may still be.
    unsure: bool,
    /// Whether the caller's library sent the same call before, with an unknown outcome.
    sent_before: bool,
    /// The token with which the holder of a lock has marked the call, or 0.
    pub(crate) lock_token: u64,
    /// The queue of the call's batch, if it is part of one.
    queue: Option<Arc<ForwardQueue>>,
}

/// The result of a try.
enum Tried {
    Answered(GroupAnswer),
    /// Not executed, unless the refusal says otherwise.
    Refused(v1::Refusal),
    Silent,
}

/// The time that a call has left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeLeft {
    Enough,
    /// The search for a leader has timed out, and no try was executed.
    SearchOver,
    CallOver,
}

/// The step after a failed try.
enum Next {
    Return(GroupAnswer),
    Fail(v1::Refusal),
    TimeOut,
    /// Try again at this node, or at any one.
    Retry(Option<NodeId>),
}

/// Decides the step after a failed try at `node`. `last` keeps the last answer of a leader, which says more than the
/// redirect or the timeout that happens to come last.
fn decide(tried: Tried, node: NodeId, time: TimeLeft, last: &mut Option<GroupAnswer>) -> Next {
    let gives_up = time != TimeLeft::Enough;
    let next = match tried {
        // The group doesn't serve the shard now. The next try looks up the owner again.
        Tried::Answered(answer) => {
            *last = Some(answer);
            Next::Retry(Some(node))
        }
        // The refusal doesn't point to another node, so the caller gets it.
        Tried::Refused(refused) if !is_for_another(&refused) => return Next::Fail(refused),
        // Follow the redirect, if it names another node.
        Tried::Refused(refused) => {
            if refused.code() == v1::Code::NoLeader {
                *last = None;
            }
            let leader = leader_in(&refused).filter(|leader| *leader != node);
            if gives_up { Next::Fail(refused) } else { Next::Retry(leader) }
        }
        Tried::Silent if time == TimeLeft::CallOver => Next::TimeOut,
        Tried::Silent => Next::Retry(None),
    };
    if gives_up && let Some(answer) = last.take() {
        return Next::Return(answer);
    }
    next
}

impl CallBudget {
    /// Reads the time limit, the number of earlier tries and the token of a lock from the headers of a call.
    pub(crate) fn new(headers: &MetadataMap) -> CallBudget {
        let text = |key| headers.get(key).and_then(|value| value.to_str().ok());
        // The caller should receive the outcome before its own timeout.
        let waits = text(TIMEOUT_KEY).and_then(duration).map_or(CALL_TIMEOUT, |waits| waits / 10 * 9);
        CallBudget {
            until: Instant::now() + waits.min(CALL_TIMEOUT),
            unsure: false,
            sent_before: text(ATTEMPTS_KEY).is_some_and(|attempts| attempts != "0"),
            lock_token: text(wire::LOCK_TOKEN_KEY).and_then(|token| token.parse().ok()).unwrap_or(0),
            queue: None,
        }
    }

    /// The budget of each operation of a batch.
    pub(super) fn of_batch(headers: &MetadataMap, queue: Arc<ForwardQueue>) -> CallBudget {
        CallBudget { queue: Some(queue), ..CallBudget::new(headers) }
    }

    /// Marks the call as part of the caller's own session. Such a call can be repeated, so the outcome of the
    /// caller's earlier tries doesn't matter.
    pub(crate) fn in_a_session(&mut self) {
        self.sent_before = false;
    }

    fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Whether there is no time left for another try after a pause.
    pub(crate) fn is_over_after(&self, pause: Duration) -> bool {
        Instant::now() + pause >= self.until
    }

    /// Whether a try of this node may have been executed, or may still be.
    pub(crate) fn is_unsure(&self) -> bool {
        self.unsure
    }

    /// Whether the request was certainly never sent before.
    pub(crate) fn is_only_try(&self) -> bool {
        !self.unsure && !self.sent_before
    }

    /// Returns the final status of the call: the status of the last try, with an outcome that holds for all
    /// tries.
    pub(crate) fn end(&self, status: Status) -> Status {
        match (self.unsure, self.sent_before) {
            (true, _) => unsure(status, true),
            (false, true) => unsure(status, false),
            (false, false) => status,
        }
    }
}

fn is_stale_read(call: &Call<Machine>) -> bool {
    matches!(call, Call::Read { consistency: ReadConsistency::Stale, .. })
}

/// Parses a duration in the format of gRPC: a number and a unit.
fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

impl GroupAnswer {
    /// Whether another group serves the shard, or will soon.
    fn is_elsewhere(&self) -> bool {
        match self {
            GroupAnswer::Reply(reply) => {
                matches!(reply, Reply::Refused(Refusal::WrongGroup { .. } | Refusal::Awaiting))
            }
            GroupAnswer::Found(answer) => {
                matches!(answer, Answer::WrongGroup { .. } | Answer::Awaiting { .. })
            }
            GroupAnswer::Large { .. } => false,
        }
    }

    /// The shard that the group doesn't serve, with the owner that it names.
    fn refused_shard(&self, to: Destination) -> Option<(ShardId, Option<Owner>)> {
        match (self, to) {
            (GroupAnswer::Found(Answer::WrongGroup { shard, owner }), _) => Some((*shard, *owner)),
            (GroupAnswer::Found(Answer::Awaiting { shard }), _) => Some((*shard, None)),
            (
                GroupAnswer::Reply(Reply::Refused(Refusal::WrongGroup { owner })),
                Destination::Shard(shard),
            ) => Some((shard, *owner)),
            (GroupAnswer::Reply(Reply::Refused(Refusal::Awaiting)), Destination::Shard(shard)) => {
                Some((shard, None))
            }
            (GroupAnswer::Found(_) | GroupAnswer::Reply(_) | GroupAnswer::Large { .. }, _) => None,
        }
    }
}

/// Forwards calls to the node that can answer them.
#[derive(Clone)]
pub(crate) struct Forwarder {
    groups: Arc<GroupClient>,
    executor: Arc<Executor>,
    context: Arc<NodeContext>,
    /// Each kind of call has messages of its own, or small answers would wait behind large values and pages.
    reads: Arc<ForwardQueue>,
    scans: Arc<ForwardQueue>,
    writes: Arc<ForwardQueue>,
    /// Number of searches among the members of a group. Each begins at another member, because a silent one may take all
    /// the time of a call.
    searches: Arc<AtomicUsize>,
}

impl Forwarder {
    pub(crate) fn new(groups: Arc<GroupClient>, executor: Arc<Executor>) -> Forwarder {
        Forwarder {
            context: groups.context.clone(),
            groups,
            executor,
            reads: ForwardQueue::shared(),
            scans: ForwardQueue::shared(),
            writes: ForwardQueue::shared(),
            searches: Arc::default(),
        }
    }

    pub(crate) fn groups(&self) -> &Arc<GroupClient> {
        &self.groups
    }

    /// Returns the answer of the group's leader.
    ///
    /// # Errors
    /// A status that says whether the call may have been executed.
    pub(crate) async fn ask(
        &self,
        to: Destination,
        admitted: &Admitted,
        budget: &mut CallBudget,
    ) -> Result<GroupAnswer, Status> {
        let here = self.context.directory.node;
        let call = &admitted.call;
        let began = Instant::now();
        if let Some(answer) = self.read_as_follower(to, admitted, budget).await {
            return Ok(answer);
        }
        let mut node = self.first_node(to, call);
        // The position in the search among the group's members, once it has begun.
        let mut turn = None;
        let mut pause = PAUSE_MIN;
        let mut time_limit = TRY;
        let mut last_answer = None;
        // The node of the last try at another node, if that try didn't get there.
        let mut unreachable = None;
        // The node of the last try without an answer.
        let mut slow = None;
        let mut asked = Vec::new();
        let mut silent_at = began + SILENCE;
        loop {
            // Look up the group for each try, because the shard may have moved since the last one.
            let group = match to {
                // The group may be removed meanwhile.
                Destination::Group(group) => {
                    Some(group).filter(|_| self.context.directory.table().groups.contains_key(&group))
                }
                Destination::Shard(shard) => self.context.directory.group_of(shard),
            };
            let Some(group) = group else {
                return Err(budget.end(status_of(&refusal_of(&Rejected::UnknownGroup))));
            };

            // Try once. Each try sends the same bytes, so the shard recognises a repeated write (P9).
            let tried = if node == here {
                self.try_here(group, call.clone(), admitted.cost, budget).await
            } else {
                self.try_at(node, group, admitted, time_limit, budget)
                    .await
                    .map_err(|refused| budget.end(status_of(&refused)))?
            };
            if node != here {
                // No node refuses a call and names itself as the leader. `try_at` makes up such a refusal if the call
                // didn't get there.
                let names_itself = |it: &v1::Refusal| it.code() == v1::Code::NotLeader && it.leader == node.0;
                let has_failed = matches!(&tried, Tried::Refused(it) if names_itself(it));
                unreachable = has_failed.then_some(node);
                self.update_leader(group, node, call, &tried);
            }

            let has_new_owner = self.update_owner(group, to, &tried);

            // An answer ends the call, unless it says that the shard is elsewhere. If this try may still execute a
            // write, remember that: a later refusal must not tell the caller that nothing happened.
            match tried {
                Tried::Answered(answer) if answer.is_elsewhere() && self.context.mirror_role.is_passive() => {
                    return Err(budget.end(not_primary()));
                }
                Tried::Answered(answer) if matches!(to, Destination::Group(_)) || !answer.is_elsewhere() => {
                    return Ok(answer);
                }
                Tried::Answered(_) => {}
                Tried::Refused(ref refused) => budget.unsure |= is_write(call) && may_be_executed(refused),
                Tried::Silent => {
                    slow = Some(node);
                    budget.unsure |= is_write(call);
                    // A broken connection fails at once, so there may be a hundred such tries.
                    time_limit = (time_limit * 2).min(CALL_TIMEOUT);
                }
            }

            // Decide whether to try again. If a redirect names the node that was silent, the leader is slow and not
            // missing, so the time limit of the search doesn't apply.
            let has_slow_leader = slow.is_some()
                && slow != unreachable
                && matches!(&tried, Tried::Refused(it) if leader_in(it) == slow);
            let time = match self.time_left(budget, began, pause) {
                TimeLeft::SearchOver if has_slow_leader => TimeLeft::Enough,
                time => time,
            };
            if matches!(tried, Tried::Answered(_)) {
                silent_at = Instant::now() + SILENCE;
            } else if time != TimeLeft::Enough || Instant::now() >= silent_at {
                self.context.directory.on_silence(group);
                silent_at = Instant::now() + SILENCE;
            }
            let next = match decide(tried, node, time, &mut last_answer) {
                Next::Return(answer) => return Ok(answer),
                Next::Fail(refused) => {
                    return Err(budget.end(self.final_status(group, refused, unreachable)));
                }
                Next::TimeOut => return Err(budget.end(timed_out(call))),
                // A replica that lags may never receive the shard.
                Next::Retry(next) => next.filter(|next| *next != node || !is_stale_read(call)),
            };

            // The search begins again in another group.
            if let Destination::Shard(shard) = to
                && self.context.directory.group_of(shard) != Some(group)
            {
                node = self.first_node(to, call);
                asked.clear();
                // The two groups of a frozen shard send a call back and forth.
                if !has_new_owner {
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                continue;
            }

            // Choose the next node. Pause unless this try has brought news, because an election takes time.
            let is_named_here = node == here && next.is_some_and(|next| next != here);
            asked.push(node);
            node = next.unwrap_or_else(|| self.any_of(group, call, &mut turn));
            // A node without a replica learns of the leader only by asking, so it pauses only before it asks a node again.
            let is_news = is_named_here || !(self.context.has_replica(group) || asked.contains(&node));
            if !is_news {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }

    /// Lets a follower on this node answer a read. Returns `None` if the leader must do that.
    async fn read_as_follower(
        &self,
        to: Destination,
        admitted: &Admitted,
        budget: &CallBudget,
    ) -> Option<GroupAnswer> {
        let Call::Read { query, consistency: ReadConsistency::Quorum | ReadConsistency::Lease } =
            &admitted.call
        else {
            return None;
        };
        // The check of a lock's holder must not wait for two nodes in turn.
        if admitted.cost.lock.is_some() || !query.is_for_followers() {
            return None;
        }
        let group = self.group_of(to).filter(|group| self.context.node.reads_as_follower(*group))?;
        let call = Call::Read { query: query.clone(), consistency: ReadConsistency::Follower };
        match self.try_here(group, call, admitted.cost, budget).await {
            Tried::Answered(answer) if !answer.is_elsewhere() => {
                admitted.about.count(&self.groups.stats.follower_loads);
                Some(answer)
            }
            Tried::Answered(_) | Tried::Refused(_) | Tried::Silent => None,
        }
    }

    fn group_of(&self, to: Destination) -> Option<GroupId> {
        match to {
            Destination::Shard(shard) => self.context.directory.group_of(shard),
            Destination::Group(group) => Some(group),
        }
    }

    /// Lets the directory learn from an answer that refuses a shard. Returns whether it names a new owner.
    fn update_owner(&self, group: GroupId, to: Destination, tried: &Tried) -> bool {
        let Tried::Answered(answer) = tried else { return false };
        answer
            .refused_shard(to)
            .is_some_and(|(shard, owner)| self.context.directory.on_refusal(shard, group, owner))
    }

    /// Whether this node has a replica that `leader` leads, and will go on knowing that.
    fn follows(&self, group: GroupId, leader: NodeId) -> bool {
        self.groups.leader_of(group) == Some(leader) && self.context.lifecycle.phase() < Phase::Closed
    }

    fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        let table = self.context.directory.table();
        table.groups.get(&group).is_some_and(|group| group.members.iter().any(|(member, _)| *member == node))
    }

    /// Lets the next call begin at `node` if it has answered for the group. A local replica knows the leader itself.
    fn update_leader(&self, group: GroupId, node: NodeId, call: &Call<Machine>, tried: &Tried) {
        if self.context.has_replica(group) {
            return;
        }
        match tried {
            Tried::Answered(it) if it.is_elsewhere() && is_stale_read(call) => {
                self.groups.forget_leader(group)
            }
            Tried::Answered(_) => self.groups.remember_leader(group, node),
            Tried::Refused(refused) if !is_for_another(refused) => {}
            Tried::Refused(_) | Tried::Silent => self.groups.forget_leader(group),
        }
    }

    /// A call begins at the known leader. Otherwise the replica here would have to redirect it.
    fn first_node(&self, to: Destination, call: &Call<Machine>) -> NodeId {
        let leader = match self.group_of(to) {
            // A former member would answer stale reads with the same old data forever.
            Some(group) if !self.context.has_replica(group) => self
                .groups
                .last_leader(group)
                .filter(|node| !is_stale_read(call) || self.is_member(group, *node)),
            Some(group) if !is_stale_read(call) => self.groups.leader_of(group),
            Some(_) | None => None,
        };
        leader.unwrap_or(self.context.directory.node)
    }

    fn time_left(&self, budget: &CallBudget, began: Instant, pause: Duration) -> TimeLeft {
        if budget.is_over_after(pause) || self.context.lifecycle.phase() >= Phase::Closed {
            TimeLeft::CallOver
        } else if !budget.unsure && began.elapsed() >= LEADER_SEARCH_TIMEOUT {
            TimeLeft::SearchOver
        } else {
            TimeLeft::Enough
        }
    }

    /// Returns the status of a refused call. If no leader was found, its message says why.
    fn final_status(&self, group: GroupId, refused: v1::Refusal, unreachable: Option<NodeId>) -> Status {
        let is_first_start = refused.code() == v1::Code::NoLeader && self.context.node.cluster().is_none();
        let message = match refused.code() {
            _ if is_first_start => FIRST_START.to_string(),
            // The node may only have been the next member in turn.
            v1::Code::NotLeader
                if unreachable == Some(NodeId(refused.leader)) && !self.context.has_replica(group) =>
            {
                format!(
                    "{} can't reach a leader of group {}; it last tried n{}",
                    self.context.directory.node, group.0, refused.leader
                )
            }
            v1::Code::NotLeader if unreachable == Some(NodeId(refused.leader)) => {
                format!(
                    "n{} leads the group, but {} can't reach it",
                    refused.leader, self.context.directory.node
                )
            }
            v1::Code::NotLeader => {
                format!(
                    "n{} leads the group, but hasn't answered in time; it may be overloaded",
                    refused.leader
                )
            }
            _ => refused.message.clone(),
        };
        status_of(&v1::Refusal { message, ..refused })
    }

    /// Returns the node to try if no leader is known. This is the local node if it has a replica of the
    /// group, since that replica will learn of the new leader, unless it is cut off from that one. Otherwise, or if the
    /// local node is stopping, the members of the group are tried in turn.
    fn any_of(&self, group: GroupId, call: &Call<Machine>, turn: &mut Option<usize>) -> NodeId {
        let here = self.context.directory.node;
        if self.context.lifecycle.phase() <= Phase::Serving && self.context.has_replica(group) {
            return self.groups.distant_leader(group).unwrap_or(here);
        }
        let turn = turn.get_or_insert_with(|| self.searches.fetch_add(1, Ordering::Relaxed));
        *turn += 1;
        let table = self.context.directory.table();
        let Some(entry) = table.groups.get(&group) else { return here };
        let mut nodes: Vec<NodeId> = entry.members.iter().map(|(node, _)| *node).collect();
        // A named leader may be a former member, whose data stays old.
        if !is_stale_read(call) {
            nodes = self
                .context
                .directory
                .with_named_leaders(GroupRef { group, generation: entry.generation }, nodes);
        }
        nodes.get(*turn % nodes.len().max(1)).copied().unwrap_or(here)
    }

    async fn try_here(&self, group: GroupId, call: Call<Machine>, cost: Cost, budget: &CallBudget) -> Tried {
        // A replica of an earlier group with this id would answer with the same old data forever.
        let is_outdated =
            || self.context.node.generation(group).is_some() && !self.context.has_replica(group);
        if is_stale_read(&call) && is_outdated() {
            return Tried::Refused(refusal_of(&Rejected::UnknownGroup));
        }
        // A client thread first decodes the other calls that have arrived. The node's thread then takes them in one turn.
        if budget.queue.is_none() && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            tokio::task::yield_now().await;
        }
        let answer = tokio::select! {
            biased;
            answer = timeout_at(budget.until, self.executor.execute(group, call, cost)) => answer,
            () = self.context.lifecycle.reached(Phase::Closed) => return Tried::Silent,
        };
        self.tried(group, answer.ok().flatten())
    }

    /// Forwards the call once. Fails if the release of that node is too old for it.
    async fn try_at(
        &self,
        node: NodeId,
        group: GroupId,
        admitted: &Admitted,
        time_limit: Duration,
        budget: &CallBudget,
    ) -> Result<Tried, v1::Refusal> {
        debug_assert_ne!(node, self.context.directory.node, "a node doesn't forward to itself");
        // The caller may be able to reach the node.
        let unreachable = || Ok(Tried::Refused(self.context.directory.led_by(node)));
        let generation =
            self.context.directory.table().groups.get(&group).map_or(0, |group| group.generation.0);
        // A large request gets more time for its transfer, but no try outlasts the call.
        let bytes = match &admitted.call {
            Call::Write { request, .. } => request.len(),
            Call::Read { .. } => 0,
        };
        let bytes = budget.queue.as_ref().and_then(|queue| queue.batch_bytes).unwrap_or(bytes);
        let time_limit = time_limit + self.groups.paths.latency(node) + wire::transfer_time(bytes);
        let time_limit = time_limit.min(budget.until.saturating_duration_since(Instant::now()));
        let call =
            v1::ForwardedCall { call: Some(on_the_wire(admitted, group)), generation, ..Default::default() };
        // Share a message with other calls to the same node if possible.
        let mut answer = pin!(async {
            if let Some(queue) = budget.queue.as_ref().or_else(|| self.shared_queue(admitted, &call))
                && let Queued::Sent(answer) = queue.forward(&self.groups, node, call.clone()).await
            {
                return answer;
            }
            // Otherwise every call would need the memory of this large future.
            Box::pin(self.forward_alone(node, group, call)).await
        });
        let mut outcome = timeout(time_limit, &mut answer).await;
        // A leader delays large answers, and a new try would begin that wait again. The retry of a write joins the first try.
        while outcome.is_err()
            && !is_write(&admitted.call)
            && self.follows(group, node)
            && !budget.time_left().is_zero()
        {
            outcome = timeout(LEADER_CHECK_INTERVAL.min(budget.time_left()), &mut answer).await;
        }
        // An error counts as a refusal only if the call certainly wasn't executed. After a timeout or any other error,
        // the try is silent, and the outcome of a write is unknown.
        let result = match outcome {
            Ok(None) => return unreachable(),
            Ok(Some(Ok(answer))) => {
                let v1::GroupAnswer { result, log_time, .. } = answer;
                self.context.raise_log_time(log_time);
                result
            }
            // Another node or cluster answers at the address with this status.
            Ok(Some(Err(status))) if status.code() == Code::FailedPrecondition => return unreachable(),
            Ok(Some(Err(status))) if was_never_sent(&status) => return unreachable(),
            Ok(Some(Err(_))) | Err(_) => None,
        };
        let result = match result {
            // This node has validated the call, so the other one doesn't know its kind.
            Some(Answered::Refusal(refused)) if refused.code() == v1::Code::Invalid => {
                return Err(old_release(node));
            }
            Some(Answered::Refusal(refused)) => return Ok(Tried::Refused(refused)),
            Some(Answered::Reply(bytes)) => machine::Reply::decode(group, &bytes).map(CallResult::Reply),
            Some(Answered::Found(bytes)) => machine::Answer::decode(group, &bytes).map(CallResult::Found),
            None => None,
        };
        Ok(self.tried(group, result))
    }

    /// `None` if a unary call must go alone: it is large, its answer is probably a whole page, or its trace needs a header.
    fn shared_queue(&self, admitted: &Admitted, call: &v1::ForwardedCall) -> Option<&Arc<ForwardQueue>> {
        if message_bytes(call) > SHARED_BYTES_MAX || CallSpan::current().is_some() {
            return None;
        }
        match &admitted.call {
            Call::Write { .. } => Some(&self.writes),
            Call::Read { .. } if admitted.op != Operation::Scan => Some(&self.reads),
            Call::Read { query, .. } => {
                matches!(query, machine::Query::Store(scan) if scan.may_be_short_scan())
                    .then_some(&self.scans)
            }
        }
    }

    async fn forward_alone(&self, node: NodeId, group: GroupId, call: v1::ForwardedCall) -> Forwarded {
        let cluster = cluster_bytes(self.context.node.cluster());
        let mut request =
            tonic::Request::new(v1::ForwardedCall { from: self.context.directory.node.0, cluster, ..call });
        let span = CallSpan::current().map(|span| span.forward(group));
        if let Some(span) = &span {
            insert_text(request.metadata_mut(), wire::traceparent::KEY, &span.traceparent().to_string());
        }
        let response = self.groups.reach(node).await?.forward(request).await;
        Some(response.map(|response| self.groups.stats.activity.receive(response)))
    }

    fn tried(&self, group: GroupId, result: Option<CallResult<Machine>>) -> Tried {
        match result {
            Some(CallResult::Reply(machine::Reply::Store(reply))) => {
                Tried::Answered(GroupAnswer::Reply(reply))
            }
            Some(CallResult::Found(machine::Answer::Store(answer))) => {
                Tried::Answered(GroupAnswer::Found(answer))
            }
            Some(CallResult::Found(machine::Answer::Large { query, bytes })) => {
                Tried::Answered(GroupAnswer::Large { group, query, bytes })
            }
            Some(CallResult::Refused(refused)) => Tried::Refused(self.context.directory.refused(refused)),
            Some(CallResult::Reply(_) | CallResult::Found(_)) | None => Tried::Silent,
        }
    }
}

#[tonic::async_trait]
impl LeaderFinder for Forwarder {
    async fn find_leader(&self, shard: ShardId) -> Result<(), Status> {
        let read = admit_query(self.context.directory.shards(), probe(shard), ReadConsistency::Quorum);
        let mut read = read.map_err(|rejected| status_of(&refusal_of(&rejected)))?;
        read.cost = Cost::FREE;
        let mut budget = CallBudget::new(&MetadataMap::new());
        self.ask(Destination::Shard(shard), &read, &mut budget).await.map(drop)
    }
}

fn is_write(call: &Call<Machine>) -> bool {
    matches!(call, Call::Write { .. })
}

/// Encodes a call in the format of the client protocol.
fn on_the_wire(admitted: &Admitted, group: GroupId) -> v1::Call {
    let (kind, consistency) = match &admitted.call {
        Call::Write { request, .. } => {
            (v1::call::Kind::Write(request.clone()), v1::Consistency::Linearizable)
        }
        Call::Read { query, consistency } => {
            let query = match query {
                machine::Query::SizeLimited(query) => codec::encode(query),
                query => query.encode(),
            };
            let consistency = match consistency {
                ReadConsistency::Quorum | ReadConsistency::Follower => v1::Consistency::Linearizable,
                ReadConsistency::Lease => v1::Consistency::Lease,
                ReadConsistency::Stale => v1::Consistency::Stale,
            };
            (v1::call::Kind::Read(query.into()), consistency)
        }
    };
    let lock_token = admitted.cost.lock.map_or(0, LockCall::token);
    v1::Call {
        id: 0,
        group: group.0,
        kind: Some(kind),
        consistency: consistency.into(),
        lock_token,
        timeout_ms: 0,
    }
}

/// Whether another node may be able to answer the call, or this one a little later.
fn is_for_another(refused: &v1::Refusal) -> bool {
    match refused.code() {
        v1::Code::NotLeader | v1::Code::NoLeader | v1::Code::WrongGroup | v1::Code::Awaiting => true,
        // The groups of a stopping node elect new leaders.
        v1::Code::Stopping => true,
        v1::Code::Busy | v1::Code::DiskFull | v1::Code::TooLarge | v1::Code::Invalid => false,
        v1::Code::NotAllowed | v1::Code::OldRelease | v1::Code::GroupUnreachable | v1::Code::Unspecified => {
            false
        }
    }
}

/// Whether the call wasn't sent because there was no connection.
fn was_never_sent(status: &Status) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = Some(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

fn timed_out(call: &Call<Machine>) -> Status {
    status_of_timeout(if is_write(call) { v1::Outcome::Unknown } else { v1::Outcome::NotExecuted })
}

#[cfg(test)]
mod tests {
    use kvstore::query::Query;

    use super::*;
    use crate::fake::FakeNode;

    /// A group of which the fake node has no replica, and a node that isn't its member.
    const GROUP: GroupId = GroupId(3);
    const REMEMBERED: NodeId = NodeId(2);

    fn forwarder() -> Forwarder {
        let parts = FakeNode::parts(&Arc::default(), |_| {});
        parts.groups.remember_leader(GROUP, REMEMBERED);
        Forwarder::new(parts.groups, parts.executor)
    }

    fn read(consistency: ReadConsistency) -> Call<Machine> {
        Call::Read { query: machine::Query::Store(Query::Copies), consistency }
    }

    #[test]
    fn a_stale_read_doesnt_begin_at_a_former_member() {
        let first_node = |consistency| forwarder().first_node(Destination::Group(GROUP), &read(consistency));
        assert_eq!(first_node(ReadConsistency::Quorum), REMEMBERED);
        assert_ne!(first_node(ReadConsistency::Stale), REMEMBERED);
    }

    #[test]
    fn a_node_whose_stale_read_lacks_the_shard_is_forgotten() {
        let forwarder = forwarder();
        let tried = Tried::Answered(GroupAnswer::Found(Answer::Awaiting { shard: ShardId(0) }));
        forwarder.update_leader(GROUP, REMEMBERED, &read(ReadConsistency::Stale), &tried);
        assert_eq!(forwarder.groups.last_leader(GROUP), None);
    }
}
