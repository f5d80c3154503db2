//! Waits in the queue of a lock, which the leader of the key's group keeps (P23).
//!
//! The queue only says when to claim the key. So a client that can't join it claims the key without a turn.

use std::time::Duration;

use kvstore::command::{Op, ShardId};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Streaming};
use wire::ordered_watch;
use wire::v2::locks_client::LocksClient;
use wire::v2::{WaitRequest, WaitResponse};

use super::Client;
use super::lock_key::taken;
use crate::backoff;
use crate::error::{Error, Outcome};
use crate::options::Consistency;

/// Timeout of the first response. By then, the client's other calls would try another node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time between two responses. Nodes send one every two seconds.
const SILENCE: Duration = Duration::from_secs(5);

/// One call of [`Client::campaign`].
pub(super) struct Waiter<'a> {
    client: &'a Client,
    name: &'a [u8],
    shard: ShardId,
    began: Instant,
    wait: Duration,
}

/// A place in the queue. The waiter leaves when this is dropped.
pub(super) struct Place {
    responses: Streaming<WaitResponse>,
    /// Closes when the link to the node goes down.
    link: ordered_watch::Receiver<()>,
}

/// The reason why a waiter has no place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NotJoined {
    /// The node is too old or full, or the user lacks the right. A claim gets its own error.
    Refused,
    /// No leader answers in time, or the waiter doesn't wait. A later call may succeed.
    Unavailable,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        client: &'a Client,
        name: &'a [u8],
        value: &[u8],
        wait: Duration,
    ) -> Result<Self, Error> {
        Ok(Waiter { client, name, shard: client.shard(name, value)?, began: Instant::now(), wait })
    }

    pub(super) fn time_left(&self) -> Duration {
        self.wait.saturating_sub(self.began.elapsed())
    }

    /// Waits for a turn, which lasts until the place is dropped. Fails if the time is over, or the key can't be read.
    pub(super) async fn await_turn(&self) -> Result<Result<Place, NotJoined>, Error> {
        if self.wait.is_zero() {
            return Ok(Err(NotJoined::Unavailable));
        }
        loop {
            let mut joined = self.join().await;
            if matches!(joined, Err(NotJoined::Unavailable)) {
                // A read waits for the leader, and connects to it.
                self.client.ttl(self.name, Consistency::Lease).await?;
                joined = self.join().await;
            }
            let (mut place, first) = match joined {
                Ok(joined) => joined,
                Err(reason) => return Ok(Err(reason)),
            };
            if first.turn {
                return Ok(Ok(place));
            }
            let error = Error { outcome: Outcome::NotExecuted, ..taken(first.version) };
            self.report_to_observer(&error);
            if timeout(self.time_left(), place.reaches_turn()).await.map_err(|_| error)? {
                return Ok(Ok(place));
            }
            drop(place);
            sleep(self.client.pause(backoff::RELEASED)).await;
        }
    }

    async fn join(&self) -> Result<(Place, WaitResponse), NotJoined> {
        let shared = self.client.shared();
        let (leader, bearer) = shared.with(|engine| {
            let router = &engine.cluster.router;
            let leader = router.owner(self.shard).and_then(|group| router.group(group).leader);
            (leader, engine.options.access.bearer())
        });
        let (channel, link) = shared.link_channels.prefer(leader).ok_or(NotJoined::Unavailable)?;
        // The queue may be new after an election or a move. This time restores the order.
        let waited_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let request = WaitRequest { name: self.name.to_vec().into(), waited_ms };
        let call = async {
            let mut responses =
                LocksClient::with_interceptor(channel, bearer).wait(request).await?.into_inner();
            let first = responses.message().await?;
            Ok::<_, tonic::Status>(first.map(|first| (Place { responses, link }, first)))
        };
        match timeout(JOIN_TIMEOUT, call).await {
            Ok(Ok(Some(joined))) => Ok(joined),
            Ok(Err(status)) if is_refusal(status.code()) => Err(NotJoined::Refused),
            Ok(Ok(None) | Err(_)) | Err(_) => Err(NotJoined::Unavailable),
        }
    }

    /// Shows the wait as a refused claim, so that a test cluster can name the waiters of a deadlock.
    fn report_to_observer(&self, error: &Error) {
        let claim = Op::Claim { key: self.name, value: &[], ttl_ms: 1 };
        if let Some(observer) = self.client.shared().observer()
            && let Some(number) = observer.on_write(&claim)
        {
            observer.on_write_end(number, &Err(error.clone()));
        }
    }
}

impl Place {
    /// Returns `false` if the queue or the connection ends before the turn.
    async fn reaches_turn(&mut self) -> bool {
        loop {
            let response = tokio::select! {
                biased;
                response = timeout(SILENCE, self.responses.message()) => response,
                _ = self.link.changed() => return false,
            };
            let Ok(Ok(Some(response))) = response else { return false };
            if response.turn {
                return true;
            }
        }
    }
}

/// A node with roles reserves the calls that it doesn't know for administrators.
fn is_refusal(code: Code) -> bool {
    matches!(code, Code::Unimplemented | Code::PermissionDenied | Code::ResourceExhausted)
}
