//! Executes a batch: many independent operations in one call. Each operation runs the code of its unary call, so it has
//! the same session (P9), rights, limits and errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use daemon::lifecycle::Phase;
use daemon::ports::backlog::BacklogPermit;
use daemon::refusal::{Rejected, status_invalid, unsure};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use tonic::{Request, Status};
use wire::codec::size::{RESPONSE_BYTES, field_bytes, message_bytes};
use wire::v1;
use wire::v1::batch_operation::Request as Asked;
use wire::v1::batch_result::Response as Answered;

use super::{Head, Unary};
use crate::clients::forward::CallBudget;
use crate::clients::forward_queue::ForwardQueue;
use crate::clients::metering::UnaryCall;
use crate::clients::results::{self, Finished, Results};
use crate::stats::calls::Operation;
use crate::stats::counters::count;

/// Maximum number of operations in a batch. They fit into the window of one session.
const OPERATIONS_MAX: usize = 1024;
/// Maximum number of operations in progress per group.
const RUNNING_MAX: usize = 8192;
/// Maximum size of the values that a batch reads without reserving memory, in bytes.
const UNRESERVED_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the fields around a single result in a response, in bytes.
const OVERHEAD_BYTES: usize = 16;

/// Limits the operations of batches that are in progress. Each group has its own limit, so a stuck one can't take the
/// places of others. Transactions may wait for any group, and share the limit of `None`.
#[derive(Default)]
pub(super) struct Places(Mutex<BTreeMap<Option<GroupId>, Running>>);

/// Number of operations in progress for a group: in total, and by the number of their connection.
#[derive(Default)]
struct Running {
    total: usize,
    by_connection: BTreeMap<Option<u64>, usize>,
}

/// The place of an operation. It is released when this is dropped.
struct Place<'a> {
    places: &'a Places,
    group: Option<GroupId>,
    connection: Option<u64>,
}

impl Places {
    /// A connection gets at most half of the places, since its operations wait if it doesn't read.
    fn take(&self, group: Option<GroupId>, connection: Option<u64>) -> Option<Place<'_>> {
        let mut groups = self.0.lock();
        let running = groups.entry(group).or_default();
        let own = running.by_connection.get(&connection).copied().unwrap_or(0);
        if running.total >= RUNNING_MAX || own >= RUNNING_MAX / 2 {
            return None;
        }
        running.total += 1;
        running.by_connection.insert(connection, own + 1);
        Some(Place { places: self, group, connection })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut groups = self.places.0.lock();
        let running = groups.entry(self.group).or_default();
        running.total -= 1;
        let own = running.by_connection.entry(self.connection).or_default();
        *own -= 1;
        if *own == 0 {
            running.by_connection.remove(&self.connection);
        }
    }
}

/// A batch in progress.
struct Batch {
    unary: Unary,
    head: Head,
    session: Option<v1::Session>,
    result_bytes_max: usize,
    read_bytes: AtomicUsize,
}

/// Starts all operations of a batch.
pub(super) fn begin(
    unary: &Unary,
    request: Request<v1::BatchRequest>,
) -> Result<Results<v1::BatchResponse>, Status> {
    let (mut head, mut request) = Head::split(request);
    if unary.context.lifecycle.phase() > Phase::Serving {
        let status = unary.rejected(&Rejected::Stopping);
        let mut operations = request.operations.iter_mut().filter_map(|it| it.request.as_mut());
        let lacks_session = request.session.is_none() && operations.any(|it| parts_of(it).lacks_session());
        return Err(if lacks_session { head.end_without_session(status) } else { status });
    }
    if request.operations.len() > OPERATIONS_MAX {
        return Err(unary.rejected(&Rejected::TooLarge("the batch has more than 1,024 operations")));
    }
    if request.session.as_ref().is_some_and(|session| session.sequence > u64::MAX - OPERATIONS_MAX as u64) {
        return Err(status_invalid("session.sequence leaves no numbers for the operations"));
    }
    count(&unary.stats.traffic.batch_calls, 1);
    count(&unary.stats.traffic.batch_operations, request.operations.len() as u64);
    head.batch_budget =
        Some(CallBudget::of_batch(&head.headers, ForwardQueue::of_batch(message_bytes(&request))));
    let batch = Arc::new(Batch {
        unary: unary.clone(),
        head,
        session: request.session,
        result_bytes_max: RESPONSE_BYTES.max(request.max_response_bytes as usize) - OVERHEAD_BYTES,
        read_bytes: AtomicUsize::new(0),
    });
    let operations = (0..).zip(request.operations).map(|(index, it)| batch.clone().run(index, it));
    Ok(results::run(&unary.context.env, operations.collect(), |results| v1::BatchResponse { results }))
}

impl Batch {
    async fn run(self: Arc<Batch>, index: u32, operation: v1::BatchOperation) -> Finished<v1::BatchResult> {
        let v1::BatchOperation { request: mut asked, lock_token } = operation;
        let op = asked.as_mut().map_or(Operation::Other, |asked| parts_of(asked).op);
        let call = UnaryCall::begin(self.unary.stats.clone(), op, None);
        let (response, held) = match self.execute(index, asked, lock_token).await {
            Ok(answered) => {
                call.end_with(None);
                answered
            }
            Err(status) => {
                call.end_with(Some(&status));
                (Answered::Failure(failure_of(&status)), None)
            }
        };
        let result = v1::BatchResult { index, response: Some(response) };
        Finished { bytes: field_bytes(&result), result, held }
    }

    async fn execute(
        &self,
        index: u32,
        asked: Option<Asked>,
        lock_token: u64,
    ) -> Result<(Answered, Option<BacklogPermit>), Status> {
        let Batch { unary, head, .. } = self;
        let mut asked =
            asked.ok_or_else(|| status_invalid("the operation is empty, or newer than this node"))?;
        let parts = parts_of(&mut asked);
        let lacks_session = self.session.is_none() && parts.lacks_session();
        let refuse = |status| if lacks_session { head.end_without_session(status) } else { status };
        let Parts { key, session, .. } = parts;
        if let (Some(own @ None), Some(shared)) = (session, &self.session) {
            *own = Some(v1::Session { sequence: shared.sequence + u64::from(index), ..shared.clone() });
        }
        let shard = key.map(|key| unary.shard_of(key)).transpose().map_err(refuse)?;
        let group = shard.and_then(|shard| unary.context.directory.group_of(shard));
        let connection = head.connection().map(|connection| connection.number());
        let _place =
            unary.batched.take(group, connection).ok_or_else(|| refuse(unary.rejected(&Rejected::Busy)))?;
        let marked = (lock_token != 0).then(|| Box::new(head.with_lock_token(lock_token)));
        let head = marked.as_deref().unwrap_or(head);
        let answered = match asked {
            Asked::Get(request) => return self.get(head, request).await,
            // Otherwise each operation would need the memory of this large future.
            Asked::Txn(request) => return Box::pin(self.txn(head, request)).await,
            Asked::Put(request) => Answered::Put(unary.on_put(head, request).await?.into_inner()),
            Asked::Append(request) => Answered::Append(unary.on_append(head, request).await?.into_inner()),
            Asked::Delete(request) => Answered::Delete(unary.on_delete(head, request).await?.into_inner()),
            Asked::Cas(request) => Answered::Cas(unary.on_cas(head, request).await?.into_inner()),
            Asked::Incr(request) => Answered::Incr(unary.on_incr(head, request).await?.into_inner()),
            Asked::Expire(request) => Answered::Expire(unary.on_expire(head, request).await?.into_inner()),
            Asked::Ttl(request) => Answered::Ttl(unary.on_ttl(head, request).await?.into_inner()),
        };
        Ok((answered, None))
    }

    async fn get(
        &self,
        head: &Head,
        request: v1::GetRequest,
    ) -> Result<(Answered, Option<BacklogPermit>), Status> {
        let mut reserved = None;
        loop {
            let mut response = self.unary.on_get(head, request.clone()).await?;
            let bytes = message_bytes(response.get_ref());
            if bytes > self.result_bytes_max {
                let message = "the value exceeds max_response_bytes: raise that, or use GetChunks";
                return Err(self.unary.rejected(&Rejected::TooLarge(message)));
            }
            let mut held = response.extensions_mut().remove::<BacklogPermit>().or(reserved);
            if self.try_reserve(&mut held, bytes) {
                return Ok((Answered::Get(response.into_inner()), held));
            }
            // The value isn't kept while this operation waits for memory. It is read again afterwards.
            drop(response);
            reserved = Some(self.unary.large.room(bytes, self.head.connection()).await?);
        }
    }

    async fn txn(
        &self,
        head: &Head,
        mut request: v1::TxnRequest,
    ) -> Result<(Answered, Option<BacklogPermit>), Status> {
        if !(1..=self.result_bytes_max).contains(&(request.max_response_bytes as usize)) {
            request.max_response_bytes = self.result_bytes_max as u32;
        }
        let mut response = self.unary.on_txn(head, request).await?;
        let bytes = message_bytes(response.get_ref());
        let mut held = response.extensions_mut().remove::<BacklogPermit>();
        if !self.try_reserve(&mut held, bytes) {
            // The transaction has run. If no memory becomes free, only a retry in its session gets the reply.
            let room = self.unary.large.room(bytes, self.head.connection()).await;
            held = Some(room.map_err(|status| unsure(status, true))?);
        }
        Ok((Answered::Txn(response.into_inner()), held))
    }

    /// Returns whether there is memory for a result. A large one has it already, but many small ones need it too.
    fn try_reserve(&self, held: &mut Option<BacklogPermit>, bytes: usize) -> bool {
        if held.is_some()
            || self.read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= UNRESERVED_BYTES_MAX
        {
            return true;
        }
        *held = self.unary.large.backlog.try_hold(bytes, self.head.connection());
        held.is_some()
    }
}

/// The fields that operations have in common.
struct Parts<'a> {
    op: Operation,
    /// `None` for a transaction.
    key: Option<&'a [u8]>,
    /// `None` for a read.
    session: Option<&'a mut Option<v1::Session>>,
}

impl Parts<'_> {
    /// Whether the operation is a write without a session of its own.
    fn lacks_session(&self) -> bool {
        matches!(self.session, Some(None))
    }
}

fn parts_of(asked: &mut Asked) -> Parts<'_> {
    let (op, key, session) = match asked {
        Asked::Get(it) => (Operation::Get, Some(&it.key), None),
        Asked::Ttl(it) => (Operation::Ttl, Some(&it.key), None),
        Asked::Put(it) => (Operation::Put, Some(&it.key), Some(&mut it.session)),
        Asked::Append(it) => (Operation::Append, Some(&it.key), Some(&mut it.session)),
        Asked::Delete(it) => (Operation::Delete, Some(&it.key), Some(&mut it.session)),
        Asked::Cas(it) => (Operation::Cas, Some(&it.key), Some(&mut it.session)),
        Asked::Incr(it) => (Operation::Incr, Some(&it.key), Some(&mut it.session)),
        Asked::Expire(it) => (Operation::Expire, Some(&it.key), Some(&mut it.session)),
        Asked::Txn(it) => (Operation::Txn, None, Some(&mut it.session)),
    };
    Parts { op, key: key.map(|key| &key[..]), session }
}

fn failure_of(status: &Status) -> v1::BatchFailure {
    let metadata = status.metadata().as_ref().iter().map(|(key, value)| v1::FailureDetail {
        key: key.to_string(),
        value: String::from_utf8_lossy(value.as_bytes()).into_owned(),
    });
    v1::BatchFailure {
        status: status.code() as u32,
        message: status.message().to_owned(),
        metadata: metadata.collect(),
    }
}
