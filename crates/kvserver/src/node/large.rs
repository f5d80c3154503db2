//! Reads large values in two steps. The node first returns the size of the value. When memory has been
//! reserved for the value, it is copied on another thread.
//!
//! The two steps together are as linearizable as the first one. The second step may read any later state of
//! the same replica, since a replica applies only chosen entries. If the key is locked by then, it was
//! unlocked after the call began, and its value doesn't change until the lock is released. This holds for each key by
//! itself, so a read of several keys that meets such a lock says that it isn't atomic.

use std::sync::Arc;
use std::time::Duration;

use daemon::ports::backlog::{Backlog, BacklogPermit};
use daemon::ports::connections::Connection;
use daemon::refusal::status;
use kvstore::machine::{self, Machine};
use kvstore::query::Query;
use kvstore::txn::{TxnReply, TxnResult};
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult, ReadConsistency};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};
use wire::v1;

use crate::node::context::NodeContext;
use crate::node::rate_limit::{AnswerRateLimiter, Large};
use crate::stats::Stats;

/// Number of copies of a value in memory: the value itself and its encoding.
pub(crate) const COPIES: usize = 2;
/// How long a unary call waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits of a node for large answers: their memory and their rate.
pub(crate) struct LargeAnswers {
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    pub(crate) backlog: Arc<Backlog>,
    rate: AnswerRateLimiter,
}

impl LargeAnswers {
    pub(crate) fn new(context: Arc<NodeContext>, stats: Arc<Stats>, backlog: Backlog) -> LargeAnswers {
        LargeAnswers {
            context,
            stats,
            backlog: Arc::new(backlog),
            rate: AnswerRateLimiter::new(Instant::now()),
        }
    }

    /// Returns how long the rate limit delays a large answer.
    pub(crate) fn delay_of(&self, large: Large, bytes: usize) -> Duration {
        let Stats { activity, traffic, .. } = &*self.stats;
        // The node that reads a value delays it, but the client's node delays the reply of a transaction.
        let is_busy = activity.is_busy(traffic) || (large == Large::Txn && activity.is_peer_busy());
        self.rate.delay_of(large, bytes, is_busy, Instant::now())
    }

    /// Reserves memory for the answer to a unary call, and waits until there is enough.
    pub(crate) async fn room(
        &self,
        bytes: usize,
        connection: Option<Arc<Connection>>,
    ) -> Result<BacklogPermit, Status> {
        let message = "the client isn't reading its responses, and they have filled limits.answers";
        let busy = |_| status(Code::ResourceExhausted, message, "BUSY", v1::Outcome::NotExecuted);
        timeout(MEMORY_TIMEOUT, self.backlog.hold(bytes, connection)).await.map_err(busy)
    }

    /// Reads a value of the given size for a unary call.
    pub(crate) async fn fetch(
        &self,
        group: GroupId,
        (query, bytes): (Query, usize),
        connection: Option<Arc<Connection>>,
    ) -> Result<(Option<CallResult<Machine>>, BacklogPermit), Status> {
        let held = self.room(COPIES * bytes, connection).await?;
        sleep(self.delay_of(Large::Value, bytes)).await;
        let _turn = self.backlog.turn().await;
        Ok((self.context.ask(group, large_read(query)).await, held))
    }
}

/// Creates the call of the second step, which reads a value that is known to be large.
pub(crate) fn large_read(query: Query) -> Call<Machine> {
    Call::Read { query: machine::Query::Large(query), consistency: ReadConsistency::Stale }
}

/// Returns the connection on which a call arrived; `None` on a simulated network.
pub(crate) fn connection_of<T>(request: &Request<T>) -> Option<Arc<Connection>> {
    request.extensions().get().cloned()
}

/// Creates a response that releases its reserved memory when the client has read it.
pub(crate) fn with_room<T>(answer: T, held: Option<BacklogPermit>) -> Response<T> {
    let mut response = Response::new(answer);
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    response
}

/// Approximate size of a transaction's reply, in bytes.
pub(crate) fn bytes_of(reply: &TxnReply) -> usize {
    let size = |result: &TxnResult| match result {
        TxnResult::Value(value) => 10 + value.as_ref().map_or(0, |(value, _)| value.len()),
        _ => 10,
    };
    reply.results.iter().map(size).sum()
}
