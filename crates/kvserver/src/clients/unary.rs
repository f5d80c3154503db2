//! The unary service, for grpcurl and for languages without a client library. If this node can't answer a
//! call, it forwards the call to a node that can. If there is none, the call fails with a status whose
//! metadata tells whether the call had an effect.

mod batch;
mod groups;
mod pins;
mod read_keys;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::lifecycle::Phase;
use daemon::ports::access::{caller_of, restricted_caller};
use daemon::ports::backlog::{BacklogPermit, Unfinished};
use daemon::ports::connections::Connection;
use daemon::refusal::{
    Rejected, refusal, refusal_of, status, status_denied, status_invalid, status_of, status_of_timeout,
};
use kvstore::command::{BusyReason, Op, Refusal, Reply, Request as Write, ShardId};
use kvstore::key::shard_of;
use kvstore::machine;
use kvstore::query::{Answer, LARGE_BYTES, Query, Ttl};
use kvstore::reader;
use kvstore::routing::SHARDS_MAX;
use kvstore::txn::{Conflict, Rotation, Txn, TxnReply};
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::mutants::{self, Mutant};
use rand::RngExt;
use runtime::api::{CallResult, FIRST_START, ReadConsistency};
use security::policy::Right;
use shardmaster::ids::Owner;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};
use wire::client_faults::ClientFaults;
use wire::v1;
use wire::v1::kv_server::Kv;

use self::groups::CallGroups;
use crate::clients::admission::{admit_query, admit_write, check_ranges, check_txn, consistency};
use crate::clients::cluster_time;
use crate::clients::faults;
use crate::clients::forward::{CallBudget, Destination, Forwarder, GroupAnswer};
use crate::clients::reply_status::{status_no_sent_at, status_of_reply, status_of_session, with_log_time};
use crate::clients::results::Results;
use crate::clients::sessions::{LENT_FOR, Lender, Lent, PendingRequest, Sessions, random_client};
use crate::clients::unary_txn::{TxnOptions, response_of, txn_of};
use crate::extensions::{
    Feeds, RefusalReason, Responses, begin_watch, check_watch_cursor, check_write, require,
};
use crate::node::context::NodeContext;
use crate::node::large::{LargeAnswers, bytes_of, with_room};
use crate::node::rate_limit::Large;
use crate::stats::Stats;
use crate::stats::cost::Cost;
use crate::stats::counters::count;

/// First and longest pause of a transaction after a conflict. The pause about doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum size of a chunk when a value is read in chunks. Every gRPC library accepts it.
const CHUNK_BYTES: usize = 1 << 20;
/// How long the acknowledgement of a large reply may delay the response.
const ACK_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout of a write that waits for a new allowance of its tenant.
const GRANT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unary calls in progress. Further calls are refused as busy.
const CALLS_MAX: usize = 4096;
/// Maximum number of scans that are being released in the background. Further releases are refused as busy.
const RELEASES_MAX: usize = 1024;

/// The unary service.
#[derive(Clone)]
pub(crate) struct Unary {
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    large: Arc<LargeAnswers>,
    forwarder: Forwarder,
    sessions: Arc<Sessions>,
    lender: Arc<Lender>,
    room: Arc<Semaphore>,
    /// Separate from `room`, because a release outlives its call, and waits for a group that is down.
    release_room: Arc<Semaphore>,
    batched: Arc<batch::Places>,
    feeds: Arc<Feeds>,
}

/// A request without its message.
struct Head {
    headers: MetadataMap,
    extensions: Extensions,
    /// In a batch, the budget with which each operation begins.
    batch_budget: Option<CallBudget>,
}

impl Head {
    fn split<T>(request: Request<T>) -> (Head, T) {
        let (headers, extensions, message) = request.into_parts();
        (Head { headers, extensions, batch_budget: None }, message)
    }

    fn budget(&self) -> CallBudget {
        self.batch_budget.clone().unwrap_or_else(|| CallBudget::new(&self.headers))
    }

    /// The head of an operation of a batch that the holder of a lock has marked.
    fn with_lock_token(&self, lock_token: u64) -> Head {
        let mut budget = self.budget();
        budget.lock_token = lock_token;
        Head {
            headers: self.headers.clone(),
            extensions: self.extensions.clone(),
            batch_budget: Some(budget),
        }
    }

    /// Returns the final status of a write without a session. The caller's library may have sent it before, so even a
    /// write that this node never tried may have been executed.
    fn end_without_session(&self, status: Status) -> Status {
        if mutants::is_on(Mutant::ResentWriteNotExecuted) { status } else { self.budget().end(status) }
    }

    fn connection(&self) -> Option<Arc<Connection>> {
        self.extensions.get().cloned()
    }
}

impl Unary {
    pub(crate) fn new(
        forwarder: Forwarder,
        feeds: Arc<Feeds>,
        stats: Arc<Stats>,
        large: Arc<LargeAnswers>,
        lender: Arc<Lender>,
    ) -> Unary {
        let context = feeds.context.clone();
        let sessions = Arc::new(Sessions::new(SHARDS_MAX, context.env.rng()));
        let room = Arc::new(Semaphore::new(CALLS_MAX));
        let release_room = Arc::new(Semaphore::new(RELEASES_MAX));
        Unary {
            context,
            stats,
            large,
            forwarder,
            sessions,
            lender,
            room,
            release_room,
            batched: Arc::default(),
            feeds,
        }
    }

    fn rejected(&self, rejected: &Rejected) -> Status {
        let NodeContext { directory, node, .. } = &*self.context;
        let founds = || node.cluster().is_none() && directory.founders.contains(&directory.node);
        if matches!(rejected, Rejected::UnknownGroup) && founds() {
            return status_of(&refusal(v1::Code::NoLeader, FIRST_START, v1::Outcome::NotExecuted));
        }
        status_of(&refusal_of(rejected))
    }

    /// Fails while the number of shards is unknown. A later check may come too late, since another thread sets it.
    fn shard_of(&self, key: &[u8]) -> Result<ShardId, Status> {
        match self.context.directory.shards() {
            0 => Err(self.rejected(&Rejected::UnknownGroup)),
            shards => Ok(shard_of(key, shards)),
        }
    }

    /// Admits a call. A batch has admitted its operations itself.
    fn enter(&self, head: &Head) -> Result<(Option<SemaphorePermit<'_>>, CallBudget), Status> {
        if head.batch_budget.is_some() {
            return Ok((None, head.budget()));
        }
        count(&self.stats.traffic.unary_calls, 1);
        if self.context.lifecycle.phase() > Phase::Serving {
            return Err(self.rejected(&Rejected::Stopping));
        }
        let place = self.room.try_acquire().map_err(|_| self.rejected(&Rejected::Busy))?;
        Ok((Some(place), head.budget()))
    }

    /// Reads from the group of `to`. Returns the answer, with its reserved memory if it is large.
    async fn read(
        &self,
        to: Destination,
        query: Query,
        consistency_number: i32,
        connection: Option<Arc<Connection>>,
        budget: &mut CallBudget,
    ) -> Result<(Answer, Option<BacklogPermit>), Status> {
        // Check the query here, so that an invalid one is never forwarded.
        let shards = self.context.directory.shards();
        let admitted =
            consistency(consistency_number).and_then(|consistency| admit_query(shards, query, consistency));
        let admitted =
            admitted.map_err(|rejected| self.rejected(&rejected))?.with_lock_token(budget.lock_token);
        admitted.about.count(&self.stats.loads);
        // Ask the group. A large answer must also reserve memory until it has been sent.
        let mut held = None;
        let (answer, held) = loop {
            match self.forwarder.ask(to, &admitted, budget).await? {
                GroupAnswer::Found(answer) => {
                    // A large value that another node sent is already in memory.
                    let bytes = match &answer {
                        Answer::Value(Some((value, _))) => value.len(),
                        Answer::Keys(answer) => answer.value_bytes(),
                        _ => 0,
                    };
                    if bytes <= LARGE_BYTES {
                        break (answer, None);
                    }
                    held = held.or_else(|| self.large.backlog.try_hold(bytes, connection.clone()));
                    if held.is_some() {
                        break (answer, held);
                    }
                    // The value isn't kept while this call waits for memory. It is read again afterwards.
                    drop(answer);
                    held = Some(self.large.room(bytes, connection.clone()).await?);
                }
                GroupAnswer::Large { group, query, bytes } => {
                    drop(held.take());
                    let (answer, held) = self.large.fetch(group, (query, bytes), connection).await?;
                    let Some(CallResult::Found(machine::Answer::Store(answer))) = answer else {
                        return Err(mismatched());
                    };
                    break (answer, Some(held));
                }
                GroupAnswer::Reply(Reply::Refused(refusal)) => return Err(status_of_session(&refusal, true)),
                GroupAnswer::Reply(_) => return Err(mismatched()),
            }
        };
        match answer {
            Answer::Invalid => Err(status_invalid("the query breaks a bound")),
            answer => Ok((answer, held)),
        }
    }

    /// Executes a write. Fails unless it took effect.
    async fn write(&self, head: &Head, op: Op, session: Option<v1::Session>) -> Result<Reply, Status> {
        let has_session = session.is_some();
        let refuse = |status| if has_session { status } else { head.end_without_session(status) };
        // The call keeps its place among those in progress until this function returns.
        let (_place, budget) = self.enter(head).map_err(refuse)?;
        check_rights(head, &op, &budget)?;
        self.write_admitted(head, op, session, budget).await
    }

    /// Lets the lowest group coordinate a transaction. Returns `None` if the transaction must run as it is.
    async fn write_rotated(
        &self,
        head: &Head,
        op: &Op,
        budget: &mut CallBudget,
    ) -> Result<Option<Reply>, Status> {
        let Op::Txn(txn) = op else { return Ok(None) };
        let table = self.context.directory.table();
        let group_of = |key: &[u8]| Some(table.owner(self.shard_of(key).ok()?)?.group.group);
        let Some(rotation) = Rotation::choose(txn, group_of) else { return Ok(None) };
        let mut txn = txn.clone();
        rotation.apply(&mut txn);
        let shard = self.shard_of(txn.first_key().unwrap_or_default())?;
        Ok(rotation.undo(self.write_in_own_session(head, shard, Op::Txn(txn), budget).await?))
    }

    async fn write_in_own_session(
        &self,
        head: &Head,
        shard: ShardId,
        op: Op,
        budget: &mut CallBudget,
    ) -> Result<Reply, Status> {
        // The request counts as unanswered until this is dropped.
        let ticket: PendingRequest = self
            .sessions
            .next(shard)
            .ok_or_else(|| head.end_without_session(self.rejected(&Rejected::Busy)))?;
        let is_stored = !matches!(&op, Op::Txn(txn) if txn.is_read_only());
        let request = ticket.request(shard, self.context.log_time(), op);
        let reply = self.execute_in_time(request, budget).await?;
        drop(ticket);
        // The shard would otherwise keep the large reply until this node's next write to it.
        if is_stored && reply.is_large() {
            self.acknowledge(shard, head.budget()).await;
        }
        Ok(reply)
    }

    /// Executes a write whose call has a place and the rights.
    async fn write_admitted(
        &self,
        head: &Head,
        op: Op,
        session: Option<v1::Session>,
        mut budget: CallBudget,
    ) -> Result<Reply, Status> {
        let has_session = session.is_some();
        let refuse = |status| if has_session { status } else { head.end_without_session(status) };
        // Find the home shard, whose group executes the write and stores its reply.
        let shard = match &op {
            Op::Txn(txn) => {
                // The later check couldn't decode a far too long list, and would call it invalid.
                check_txn(txn).map_err(|rejected| self.rejected(&rejected))?;
                self.shard_of(txn.first_key().unwrap_or_default()).map_err(refuse)?
            }
            op => self.shard_of(op.key().unwrap_or_default()).map_err(refuse)?,
        };
        let reply_loss = head.extensions.get::<ClientFaults>().filter(|_| faults::is_op_counted(&op));
        // Every write needs a session, so that its retries take effect only once (P9). A caller without one borrows
        // this node's. That covers the retries of the node, but not those of the caller.
        let reply = match session {
            Some(session) => {
                budget.in_a_session();
                self.write_in(session, shard, op, &mut budget).await?
            }
            // A caller with a session may repeat the call at any node, which must find the same home shard (P9).
            None if matches!(op, Op::Txn(_))
                && let Some(reply) = Box::pin(self.write_rotated(head, &op, &mut budget)).await? =>
            {
                reply
            }
            None => self.write_in_own_session(head, shard, op, &mut budget).await?,
        };
        // Every other reply becomes an error status.
        match reply {
            Reply::Written { .. } | Reply::Deleted { .. } | Reply::Number { .. } => {}
            Reply::Txn(_) | Reply::Expires { .. } => {}
            reply => {
                let status = status_of_reply(&reply, !has_session && budget.is_only_try());
                return Err(budget.end(with_log_time(status, self.context.log_time())));
            }
        }
        if reply_loss.is_some_and(ClientFaults::take_reply) { Err(faults::lost_reply()) } else { Ok(reply) }
    }

    /// Lets a shard drop the replies that it stores for this node's session. If that fails, the next write does it.
    async fn acknowledge(&self, shard: ShardId, mut budget: CallBudget) {
        let Some(ticket) = self.sessions.next(shard) else { return };
        let request = ticket.request(shard, self.context.log_time(), Op::Ack);
        let _best_effort = tokio::time::timeout(ACK_TIMEOUT, self.execute(&request, &mut budget)).await;
    }

    /// Executes a write in the caller's session. Only the caller stamps it: with a timestamp of a node, the retry of a
    /// forgotten write would look like a new write (P9).
    async fn write_in(
        &self,
        session: v1::Session,
        shard: ShardId,
        op: Op,
        budget: &mut CallBudget,
    ) -> Result<Reply, Status> {
        let mut request = request_of(session, shard, op)?;
        if request.sent_at == LogTime(0) {
            // Otherwise every call would need the memory of this large future.
            let log_time = Box::pin(self.read_log_time(shard, budget)).await?;
            if !mutants::is_on(Mutant::NodeStampsWrite) {
                return Err(with_log_time(status_no_sent_at(), log_time));
            }
            request.sent_at = LogTime(log_time);
        }
        let reply = self.execute(&request, budget).await?;
        // A caller may replace a refused timestamp if none of its own attempts can have run. It can't know the tries of
        // this node, so for the caller, this attempt has lost its answer (P9).
        let may_have_run = budget.is_unsure() && !mutants::is_on(Mutant::LostReplyCalledExpired);
        if may_have_run && matches!(reply, Reply::Refused(Refusal::SessionExpired | Refusal::FromTheFuture)) {
            return Err(status_of_timeout(v1::Outcome::Unknown));
        }
        Ok(reply)
    }

    /// Returns a log time that isn't behind that of the shard's group, so that a caller gets the whole hour for retries.
    async fn read_log_time(&self, shard: ShardId, budget: &mut CallBudget) -> Result<u64, Status> {
        let shards = self.context.directory.shards();
        let mut probe = admit_query(shards, cluster_time::probe(shard), ReadConsistency::Quorum)
            .map_err(|rejected| self.rejected(&rejected))?;
        probe.cost = Cost::FREE;
        if !mutants::is_on(Mutant::OldTimeTold) {
            self.forwarder.ask(Destination::Shard(shard), &probe, budget).await?;
        }
        Ok(self.context.log_time())
    }

    /// Executes a request in a session of this node. If its timestamp has expired, the refusal brings the current log
    /// time, and the request gets a new timestamp. It gets none if a try may have been executed, because the shard may have
    /// forgotten that try (P9).
    async fn execute_in_time(&self, mut request: Write, budget: &mut CallBudget) -> Result<Reply, Status> {
        let reply = self.execute(&request, budget).await?;
        let may_have_run = budget.is_unsure() && !mutants::is_on(Mutant::UnsureWriteRestamped);
        if reply != Reply::Refused(Refusal::SessionExpired) || may_have_run {
            return Ok(reply);
        }
        // The replica on this node may lag behind the leader.
        while LogTime(self.context.log_time()) <= request.sent_at {
            if budget.is_over_after(PAUSE_MAX) {
                return Ok(reply);
            }
            tokio::time::sleep(PAUSE_MIN).await;
            let _heard = self.context.status().await;
        }
        request.sent_at = LogTime(self.context.log_time());
        self.execute(&request, budget).await
    }

    /// Executes a request. After a conflict, a transaction is retried as the same request. So it becomes
    /// older than other transactions, and is executed only once.
    async fn execute(&self, request: &Write, budget: &mut CallBudget) -> Result<Reply, Status> {
        let is_txn = matches!(request.op, Op::Txn(_));
        // Encode the request once, so that all tries carry the same bytes (P9).
        let admitted = admit_write(self.context.directory.shards(), Bytes::from(codec::encode(request)));
        let admitted =
            admitted.map_err(|rejected| self.rejected(&rejected))?.with_lock_token(budget.lock_token);
        admitted.about.count(&self.stats.loads);
        let began = tokio::time::Instant::now();
        let mut pause = PAUSE_MIN;
        loop {
            let GroupAnswer::Reply(reply) =
                self.forwarder.ask(Destination::Shard(request.shard), &admitted, budget).await?
            else {
                return Err(mismatched());
            };
            self.stats.outcomes.count(&reply);
            // The forwarder has found the group and its leader. Only refusals that soon pass are retried
            // here.
            let waits = match &reply {
                // The next grant comes soon, unless a group is down. So these calls mustn't take the places of others for long.
                Reply::Refused(Refusal::Quota(refusal)) => {
                    refusal.reason == RefusalReason::AllowanceSpent && began.elapsed() < GRANT_TIMEOUT
                }
                Reply::Refused(refusal) => is_txn && gives_way(refusal),
                _ => false,
            };
            if !waits || budget.is_over_after(pause) {
                return Ok(reply);
            }
            // The pause is random, so that transactions that conflicted don't meet again.
            tokio::time::sleep(self.context.env.rng().random_range(pause / 2..=pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    async fn run(&self, head: &Head, txn: Txn, session: Option<v1::Session>) -> Result<TxnReply, Status> {
        // A session may only be there to acknowledge earlier replies, which needs the log.
        if txn.is_read_only() && (session.is_none() || txn.has_ranges()) {
            return Box::pin(self.run_read_only(head, txn)).await;
        }
        match self.write(head, Op::Txn(Box::new(txn)), session).await? {
            Reply::Txn(reply) => Ok(*reply),
            _ => Err(mismatched()),
        }
    }

    async fn run_read_only(&self, head: &Head, txn: Txn) -> Result<TxnReply, Status> {
        let (_place, budget) = self.enter(head)?;
        check_txn(&txn).map_err(|rejected| self.rejected(&rejected))?;
        check_rights(head, &Op::Txn(Box::new(txn.clone())), &budget)?;
        let groups = CallGroups::new(self, head, budget, v1::Consistency::Linearizable.into())?;
        check_ranges(self.context.directory.shards(), &txn).map_err(|rejected| self.rejected(&rejected))?;
        reader::transact(&groups, &txn).await
    }

    async fn written(
        &self,
        head: &Head,
        op: Op,
        session: Option<v1::Session>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let ttl_ms = match op {
            Op::PutFor { ttl_ms, .. } | Op::Claim { ttl_ms, .. } => Some(ttl_ms),
            _ => None,
        };
        match self.write(head, op, session).await? {
            Reply::Written { length, version } => Ok(Response::new(v1::WriteResponse {
                length,
                version,
                log_time: self.context.log_time(),
                ttl_ms,
            })),
            _ => Err(mismatched()),
        }
    }

    /// Pauses before a retry, unless a shard has a newer owner than in `owners`. Each refusal names only one.
    async fn pause_unless_moved(&self, owners: &[Owner]) {
        if !self.context.directory.owners().iter().zip(owners).any(|(now, before)| now.epoch > before.epoch) {
            sleep(PAUSE_MAX / 4).await;
        }
    }
}

/// The operations that single calls and batches share.
impl Unary {
    async fn on_get(
        &self,
        head: &Head,
        request: v1::GetRequest,
    ) -> Result<Response<v1::GetResponse>, Status> {
        require(&head.extensions, Right::Read(&request.key), "get")?;
        let (_place, mut budget) = self.enter(head)?;
        let connection = head.connection();
        let v1::GetRequest { key, consistency } = request;
        let shard = self.shard_of(&key)?;
        let query = Query::Get { shard, key: key.into() };
        let (answer, held) =
            self.read(Destination::Shard(shard), query, consistency, connection, &mut budget).await?;
        match answer {
            Answer::Value(Some((value, version))) => Ok(with_room(
                v1::GetResponse { found: true, value: value.into(), version, omitted: false },
                held,
            )),
            Answer::Value(None) => Ok(Response::new(v1::GetResponse::default())),
            Answer::WrongGroup { .. } => Err(status_of_session(&Refusal::WrongGroup { owner: None }, true)),
            Answer::Awaiting { .. } => Err(status_of_session(&Refusal::Awaiting, true)),
            _ => Err(mismatched()),
        }
    }

    async fn on_put(
        &self,
        head: &Head,
        request: v1::PutRequest,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let v1::PutRequest { key, value, session, ttl_ms } = request;
        let key = key.into();
        let value = value.into();
        let op = match ttl_ms {
            Some(ttl_ms) => Op::PutFor { key, value, ttl_ms },
            None => Op::Put { key, value },
        };
        self.written(head, op, session).await
    }

    async fn on_append(
        &self,
        head: &Head,
        request: v1::AppendRequest,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let v1::AppendRequest { key, value, session } = request;
        self.written(head, Op::Append { key: key.into(), value: value.into() }, session).await
    }

    async fn on_delete(
        &self,
        head: &Head,
        request: v1::DeleteRequest,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let v1::DeleteRequest { key, session } = request;
        match self.write(head, Op::Delete { key: key.into() }, session).await? {
            Reply::Deleted { existed } => {
                Ok(Response::new(v1::DeleteResponse { existed, log_time: self.context.log_time() }))
            }
            _ => Err(mismatched()),
        }
    }

    async fn on_cas(
        &self,
        head: &Head,
        request: v1::CasRequest,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let v1::CasRequest { key, expected, value, session, ttl_ms } = request;
        let key = key.into();
        let value = value.into();
        let op = match (expected.map(Vec::from), ttl_ms) {
            (expected, None) => Op::Cas { key, expected, value },
            (None, Some(ttl_ms)) => Op::Claim { key, value, ttl_ms },
            (Some(_), Some(_)) => return Err(status_invalid("ttl_ms is only for keys that must be absent")),
        };
        self.written(head, op, session).await
    }

    async fn on_incr(
        &self,
        head: &Head,
        request: v1::IncrRequest,
    ) -> Result<Response<v1::IncrResponse>, Status> {
        let v1::IncrRequest { key, by, session } = request;
        match self.write(head, Op::Incr { key: key.into(), by }, session).await? {
            Reply::Number { value, version } => {
                Ok(Response::new(v1::IncrResponse { value, version, log_time: self.context.log_time() }))
            }
            _ => Err(mismatched()),
        }
    }

    async fn on_expire(
        &self,
        head: &Head,
        request: v1::ExpireRequest,
    ) -> Result<Response<v1::ExpireResponse>, Status> {
        let v1::ExpireRequest { key, ttl_ms, session } = request;
        match self.write(head, Op::Expire { key: key.into(), ttl_ms }, session).await? {
            Reply::Expires { exists } => {
                Ok(Response::new(v1::ExpireResponse { exists, log_time: self.context.log_time() }))
            }
            _ => Err(mismatched()),
        }
    }

    async fn on_ttl(
        &self,
        head: &Head,
        request: v1::TtlRequest,
    ) -> Result<Response<v1::TtlResponse>, Status> {
        require(&head.extensions, Right::Read(&request.key), "ttl")?;
        let (_place, mut budget) = self.enter(head)?;
        let connection = head.connection();
        let v1::TtlRequest { key, consistency } = request;
        let shard = self.shard_of(&key)?;
        let query = Query::Ttl { shard, key: key.into() };
        let (answer, _) =
            self.read(Destination::Shard(shard), query, consistency, connection, &mut budget).await?;
        match answer {
            Answer::Ttl(ttl) => Ok(Response::new(match ttl {
                Ttl::Absent => v1::TtlResponse::default(),
                Ttl::Never => v1::TtlResponse { exists: true, ttl_ms: None },
                Ttl::In(ttl_ms) => v1::TtlResponse { exists: true, ttl_ms: Some(ttl_ms) },
            })),
            Answer::WrongGroup { .. } => Err(status_of_session(&Refusal::WrongGroup { owner: None }, true)),
            Answer::Awaiting { .. } => Err(status_of_session(&Refusal::Awaiting, true)),
            _ => Err(mismatched()),
        }
    }

    async fn on_txn(
        &self,
        head: &Head,
        mut request: v1::TxnRequest,
    ) -> Result<Response<v1::TxnResponse>, Status> {
        let connection = head.connection();
        let session = request.session.take();
        let options = TxnOptions::of(&request);
        let respond = |reply| response_of(reply, options, self.context.log_time());
        let txn = txn_of(request)?;
        // A read-only transaction can be repeated when there is memory for its result.
        let again = txn.is_read_only().then(|| txn.clone());
        let mut reply = self.run(head, txn, session.clone()).await?;
        let bytes = bytes_of(&reply);
        if bytes <= LARGE_BYTES {
            return Ok(Response::new(respond(reply)));
        }
        let delayed_until = Instant::now() + self.large.delay_of(Large::Txn, bytes);
        if let Some(held) = self.large.backlog.try_hold(bytes, connection.clone()) {
            sleep_until(delayed_until).await;
            return Ok(with_room(respond(reply), Some(held)));
        }
        let held = match again {
            // The transaction was executed, and its caller must get the reply even if there is no memory for
            // it.
            None => self.large.room(bytes, connection).await.ok(),
            Some(txn) => {
                reply.results = Vec::new();
                let held = self.large.room(bytes, connection).await?;
                reply = self.run(head, txn, session).await?;
                Some(held)
            }
        };
        // A reply without memory must leave at once.
        if held.is_some() {
            sleep_until(delayed_until).await;
        }
        Ok(with_room(respond(reply), held))
    }
}

/// A value in chunks.
type Chunks = tokio_stream::Iter<std::vec::IntoIter<Result<v1::GetChunk, Status>>>;

fn chunks(response: v1::GetResponse) -> Chunks {
    let v1::GetResponse { found, value, version, omitted: _ } = response;
    let length = value.len();
    let starts = (0..length.max(1)).step_by(CHUNK_BYTES);
    let chunk = |start: usize| {
        let piece = value.slice(start..length.min(start + CHUNK_BYTES));
        Ok(v1::GetChunk { found, piece, version, length: length as u64 })
    };
    tokio_stream::iter(starts.map(chunk).collect::<Vec<_>>())
}

fn check_rights(head: &Head, op: &Op, budget: &CallBudget) -> Result<(), Status> {
    let Some(caller) = restricted_caller(&head.extensions) else { return Ok(()) };
    check_write(caller, op).map_err(|denied| budget.end(status_denied(denied)))
}

/// Whether the same request may succeed a little later.
fn gives_way(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::Busy(reason) => match reason {
            BusyReason::Locked | BusyReason::Moving | BusyReason::Transactions => true,
            BusyReason::Sessions | BusyReason::Window => false,
        },
        Refusal::Conflict(why) => match why {
            Conflict::Older | Conflict::Moving | Conflict::TimedOut | Conflict::Full => true,
            Conflict::GivenUp | Conflict::TooLarge => false,
        },
        Refusal::Awaiting => true,
        Refusal::AlreadyAcknowledged
        | Refusal::SessionExpired
        | Refusal::FromTheFuture
        | Refusal::SequenceReused
        | Refusal::NoRoom(_)
        | Refusal::Quota(_)
        | Refusal::WrongGroup { .. }
        | Refusal::Invalid => false,
    }
}

fn mismatched() -> Status {
    status(Code::Internal, "an answer to another kind of call", "MISMATCHED_REPLY", v1::Outcome::Unknown)
}

fn client_of(bytes: &[u8]) -> Result<ClientId, Status> {
    let client = bytes
        .try_into()
        .map_err(|_| status_invalid(&format!("session.client has 16 bytes, not {}", bytes.len())))?;
    Ok(ClientId(u128::from_be_bytes(client)))
}

/// Creates a request in the caller's session.
fn request_of(session: v1::Session, shard: ShardId, op: Op) -> Result<Write, Status> {
    Ok(Write {
        client: client_of(&session.client)?,
        sequence: Sequence(session.sequence),
        ack_through: Sequence(session.ack_through),
        sent_at: LogTime(session.sent_at),
        shard,
        op,
    })
}

#[tonic::async_trait]
impl Kv for Unary {
    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::GetResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_get(&head, request).await
    }

    type GetChunksStream = Chunks;

    async fn get_chunks(&self, request: Request<v1::GetRequest>) -> Result<Response<Chunks>, Status> {
        let (metadata, value, extensions) = self.get(request).await?.into_parts();
        Ok(Response::from_parts(metadata, chunks(value), extensions))
    }

    async fn put(&self, request: Request<v1::PutRequest>) -> Result<Response<v1::WriteResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_put(&head, request).await
    }

    async fn append(
        &self,
        request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_append(&head, request).await
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_delete(&head, request).await
    }

    async fn cas(&self, request: Request<v1::CasRequest>) -> Result<Response<v1::WriteResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_cas(&head, request).await
    }

    async fn incr(&self, request: Request<v1::IncrRequest>) -> Result<Response<v1::IncrResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_incr(&head, request).await
    }

    async fn expire(
        &self,
        request: Request<v1::ExpireRequest>,
    ) -> Result<Response<v1::ExpireResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_expire(&head, request).await
    }

    async fn ttl(&self, request: Request<v1::TtlRequest>) -> Result<Response<v1::TtlResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_ttl(&head, request).await
    }

    async fn read_keys(
        &self,
        request: Request<v1::ReadKeysRequest>,
    ) -> Result<Response<v1::ReadKeysResponse>, Status> {
        let (head, request) = Head::split(request);
        read_keys::answer(self, &head, request).await
    }

    async fn txn(&self, request: Request<v1::TxnRequest>) -> Result<Response<v1::TxnResponse>, Status> {
        let (head, request) = Head::split(request);
        self.on_txn(&head, request).await
    }

    type BatchStream = Results<v1::BatchResponse>;

    async fn batch(&self, request: Request<v1::BatchRequest>) -> Result<Response<Self::BatchStream>, Status> {
        let mut response = Response::new(batch::begin(self, request)?);
        response.extensions_mut().insert(Unfinished);
        Ok(response)
    }

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Result<Response<v1::ScanResponse>, Status> {
        let (head, request) = Head::split(request);
        scan::answer(self, &head, &request).await
    }

    async fn release_scan(
        &self,
        request: Request<v1::ReleaseScanRequest>,
    ) -> Result<Response<v1::ReleaseScanResponse>, Status> {
        let (head, request) = Head::split(request);
        scan::release(self, &head, &request).map(|()| Response::new(v1::ReleaseScanResponse {}))
    }

    type WatchStream = Responses;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Responses>, Status> {
        count(&self.stats.traffic.unary_calls, 1);
        if self.context.lifecycle.phase() > Phase::Serving {
            return Err(self.rejected(&Rejected::Stopping));
        }
        check_watch_cursor(&request.get_ref().cursor, &self.feeds).await?;
        begin_watch(&self.feeds, &self.large.backlog, request).map(Response::new)
    }

    async fn borrow_session(
        &self,
        request: Request<v1::BorrowSessionRequest>,
    ) -> Result<Response<v1::BorrowSessionResponse>, Status> {
        require(request.extensions(), Right::SomeKeys, "borrow a session")?;
        let user = caller_of(request.extensions()).map_or("", |caller| &caller.user.name);
        let lent = self.lender.lend(user, Instant::now(), || random_client(self.context.env.rng()));
        let lent = lent.ok_or_else(|| self.rejected(&Rejected::Busy))?;
        let client = Bytes::copy_from_slice(&lent.client.0.to_be_bytes());
        let for_ms = u32::try_from(LENT_FOR.as_millis()).unwrap_or(u32::MAX);
        Ok(Response::new(v1::BorrowSessionResponse { client, sequence: lent.from.0, for_ms }))
    }

    async fn return_session(
        &self,
        request: Request<v1::ReturnSessionRequest>,
    ) -> Result<Response<v1::ReturnSessionResponse>, Status> {
        // An unknown session was lent before this node's last start, or was returned already.
        let v1::ReturnSessionRequest { client, sequence } = request.into_inner();
        let _known = self.lender.take_back(Lent { client: client_of(&client)?, from: Sequence(sequence) });
        Ok(Response::new(v1::ReturnSessionResponse {}))
    }
}

#[cfg(test)]
#[path = "unary_tests.rs"]
mod tests;
