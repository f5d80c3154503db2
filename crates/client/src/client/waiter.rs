//! Waits in the queue of a lock, which the leader of the key's group keeps (P23).
//!
//! The queue only says when to claim the key. So a client that can't join it claims the key without a turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};
use types::command::{Op, ShardId};
use wire::v2::locks_client::LocksClient;
use wire::v2::{Ticket, WaitRequest, WaitResponse};
use wire::{hedge, ordered_watch};

use super::Client;
use super::lock_key::taken;
use crate::backoff;
use crate::error::{Cause, Error, ErrorKind};
use crate::expiry::Ttl;
use crate::link_channels::ChosenLink;
use crate::monitor::Monitor;
use crate::options::Consistency;
use crate::watch_channels::WatchChannel;

/// Timeout of the first response. By then, the client's other calls would try another node. It grows when it expires.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time between two responses. Nodes send one every two seconds.
const SILENCE: Duration = Duration::from_secs(5);
/// Time after which a node that is too old or full is asked again.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Minimum timeout of a read, so that even the shortest wait can take a free lock.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Timeout of a read that only improves an error.
const EXPLANATION_TIMEOUT: Duration = Duration::from_secs(1);
const PERMANENT: &str = "the lock's key never expires, so the lock is taken until you delete the key";

/// Receives each reason for waiting.
pub(super) type OnWait<'a> = &'a (dyn Fn(&Error) + Sync);
type Joined = Result<Place, NotJoined>;

/// One call of [`Client::campaign`].
pub(super) struct Waiter<'a> {
    client: &'a Client,
    name: &'a [u8],
    shard: ShardId,
    began: Instant,
    wait: Duration,
    /// The ticket of the last place.
    ticket: Mutex<Option<Ticket>>,
    /// Number of attempts to join that have timed out.
    timeouts: Mutex<u32>,
    /// The duration of the last join. On a long path, a ping takes about as long.
    join_time: Mutex<Duration>,
    /// Whether the key had no time to live when the waiter last heard of it.
    is_permanent: AtomicBool,
    on_wait: OnWait<'a>,
}

/// A place in the queue. The waiter leaves when this is dropped.
pub(super) struct Place {
    responses: Streaming<WaitResponse>,
    last: WaitResponse,
    /// Closes when the link to the node goes down.
    link: ordered_watch::Receiver<()>,
    monitor: Arc<Monitor>,
    _room: Room,
}

/// Counts a call on its connection until it is dropped.
enum Room {
    Link { _permit: OwnedSemaphorePermit },
    Pool { _channel: WatchChannel },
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
        on_wait: OnWait<'a>,
    ) -> Result<Self, Error> {
        let shard = client.shard(name, value)?;
        let is_permanent = AtomicBool::new(false);
        Ok(Waiter {
            client,
            name,
            shard,
            began: Instant::now(),
            wait,
            ticket: Mutex::new(None),
            timeouts: Mutex::new(0),
            join_time: Mutex::default(),
            is_permanent,
            on_wait,
        })
    }

    pub(super) fn time_left(&self) -> Duration {
        self.wait.saturating_sub(self.began.elapsed())
    }

    /// Waits for a turn, which lasts until the place is dropped. Fails if the time is over, or the key can't be read.
    pub(super) async fn await_turn(&self) -> Result<Joined, Error> {
        if self.wait.is_zero() {
            return Ok(Err(NotJoined::Unavailable));
        }
        let place = match self.join_at_leader().await? {
            Ok(place) if !place.last.turn => place,
            joined => return Ok(joined),
        };
        self.report_to_observer();
        let error = taken(place.last.version);
        self.note_permanence(place.last.permanent);
        self.report(&error);
        timeout(self.time_left(), self.stay_until_turn(place)).await.unwrap_or(Err(error))
    }

    /// Returns when a node that has refused this waiter accepts it, for example after an upgrade.
    pub(super) async fn await_admission(&self) {
        loop {
            sleep(REFUSED_PAUSE).await;
            if self.join().await.is_ok() {
                return;
            }
        }
    }

    /// Runs a read, which ends with the wait. A caller that tries only once has the client's timeout.
    pub(super) async fn within_wait<T>(
        &self,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.wait.is_zero() {
            return read.await;
        }
        timeout(self.time_left().max(READ_TIMEOUT_MIN), read).await.unwrap_or_else(|_| {
            Err(Error::not_executed(
                ErrorKind::Unavailable,
                "the lock's group didn't answer before the wait ended",
            ))
        })
    }

    /// Reads the key's time to live.
    pub(super) async fn read_ttl(&self) -> Result<Ttl, Error> {
        let ttl = self.within_wait(self.client.with_consistency(Consistency::Lease).ttl(self.name)).await?;
        self.note_permanence(ttl == Ttl::Never);
        Ok(ttl)
    }

    /// Finds out whether a taken key is permanent, if the cluster says so quickly.
    pub(super) async fn inspect_key(&self) {
        let _optional = timeout(EXPLANATION_TIMEOUT, self.read_ttl()).await;
    }

    /// Passes on why the waiter goes on waiting.
    pub(super) fn report(&self, reason: &Error) {
        if !self.time_left().is_zero() {
            (self.on_wait)(&self.explain(reason.clone()));
        }
    }

    /// Names a permanent key as the cause of a mismatch.
    pub(super) fn explain(&self, error: Error) -> Error {
        if !(matches!(error.kind, ErrorKind::Mismatch { .. }) && self.is_permanent.load(Ordering::Relaxed)) {
            return error;
        }
        Error { kind: error.kind, outcome: error.outcome, ..Cause::PermanentKey.error(PERMANENT) }
    }

    /// Only a person can end the wait for a permanent key, so the log must name it.
    fn note_permanence(&self, is_permanent: bool) {
        let was_permanent = self.is_permanent.swap(is_permanent, Ordering::Relaxed);
        if is_permanent && !was_permanent && !self.time_left().is_zero() {
            tracing::warn!(lock = %self.name.escape_ascii(), "{PERMANENT}; waiting");
            (self.on_wait)(&Cause::PermanentKey.error(PERMANENT));
        }
    }

    /// Joins again whenever the place is lost.
    async fn stay_until_turn(&self, mut place: Place) -> Result<Joined, Error> {
        loop {
            let monitor = place.monitor.clone();
            tokio::select! {
                biased;
                has_turn = self.reaches_turn(&mut place) => if has_turn {
                    return Ok(Ok(place));
                },
                other = self.join_after_silence(&monitor) => {
                    place = other;
                    continue;
                }
            }
            drop(place);
            place = match self.rejoin().await? {
                Ok(place) => place,
                Err(reason) => return Ok(Err(reason)),
            };
        }
    }

    /// Returns a second place once the connection of the first is silent. The waiter keeps the first meanwhile, because
    /// its node may only be slow.
    async fn join_after_silence(&self, monitor: &Monitor) -> Place {
        loop {
            monitor.await_silence(self.patience()).await;
            if let Ok(Ok(place)) = self.join_at_leader().await {
                return place;
            }
            sleep(self.client.pause(backoff::CLAIM)).await;
        }
    }

    /// Time after which an unanswered ping makes the waiter avoid a connection.
    fn patience(&self) -> Duration {
        let silence = self.client.shared().with(|engine| engine.options.silence);
        silence.max(2 * *self.join_time.lock())
    }

    /// Returns `false` if the queue or the connection ends before the turn.
    async fn reaches_turn(&self, place: &mut Place) -> bool {
        loop {
            self.note_permanence(place.last.permanent);
            if place.last.turn {
                return true;
            }
            let Some(response) = place.next_response().await else { return false };
            place.last = response;
        }
    }

    /// Retries for as long as the cluster is unavailable.
    async fn rejoin(&self) -> Result<Joined, Error> {
        sleep(self.client.pause(backoff::RELEASED)).await;
        loop {
            match self.join_at_leader().await {
                Err(error) if error.is_temporary() => sleep(self.client.pause(backoff::CLAIM)).await,
                joined => return joined,
            }
        }
    }

    async fn join_at_leader(&self) -> Result<Joined, Error> {
        let joined = self.join().await;
        if !matches!(joined, Err(NotJoined::Unavailable)) {
            return Ok(joined);
        }
        // A read waits for the leader, and connects to it.
        self.read_ttl().await?;
        Ok(self.join().await)
    }

    async fn join(&self) -> Joined {
        let shared = self.client.shared();
        let (leader, bearer) = shared.with(|engine| {
            let router = &engine.cluster.router;
            let leader = router.owner(self.shard).and_then(|group| router.group(group).leader);
            (leader, engine.options.access.bearer())
        });
        let ChosenLink { address, connection, up: link } =
            shared.link_channels.prefer(leader, self.patience()).ok_or(NotJoined::Unavailable)?;
        let within =
            hedge::grown(JOIN_TIMEOUT, *self.timeouts.lock()).min(self.time_left().max(JOIN_TIMEOUT));
        let call = async {
            let (monitor, room) = match connection {
                Some((monitor, permit)) => (monitor, Room::Link { _permit: permit }),
                None => self.open_pooled(&address, within).await?,
            };
            // The queue may be new after an election or a move. This time and the ticket restore the order.
            let waited_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
            let request =
                WaitRequest { name: self.name.to_vec().into(), waited_ms, ticket: *self.ticket.lock() };
            let mut responses =
                LocksClient::with_interceptor(monitor.channel(), bearer).wait(request).await?.into_inner();
            let first = responses.message().await?;
            Ok::<_, Status>(first.map(|last| Place { responses, last, link, monitor, _room: room }))
        };
        let began = Instant::now();
        match timeout(within, call).await {
            Ok(Ok(Some(place))) => {
                *self.ticket.lock() = place.last.ticket;
                *self.join_time.lock() = began.elapsed();
                Ok(place)
            }
            Ok(Err(status)) if is_refusal(status.code()) => Err(NotJoined::Refused),
            Ok(Ok(None) | Err(_)) => Err(NotJoined::Unavailable),
            Err(_) => {
                *self.timeouts.lock() += 1;
                Err(NotJoined::Unavailable)
            }
        }
    }

    /// Returns a connection for a waiter that doesn't fit on its link.
    async fn open_pooled(&self, address: &str, within: Duration) -> Result<(Arc<Monitor>, Room), Status> {
        let access = self.client.shared().with(|engine| engine.options.access.clone());
        let pool = &self.client.connection.watch_channels;
        let opened = pool.open(&access, address, within).await;
        let (channel, monitor) = opened.map_err(|error| Status::unavailable(error.message))?;
        if monitor.is_silent(self.patience()) {
            pool.remove(&channel);
            return Err(Status::unavailable("the connection is silent"));
        }
        Ok((monitor, Room::Pool { _channel: channel }))
    }

    /// Shows the wait as a claim that wasn't executed, so that a test cluster can name the waiters of a deadlock. A
    /// mismatch would enter the history as proof that the key exists now.
    fn report_to_observer(&self) {
        let claim = Op::Claim { key: self.name, value: &[], ttl_ms: 1 };
        if let Some(observer) = self.client.shared().observer()
            && let Some(number) = observer.on_write(&claim)
        {
            let error = Error::not_executed(ErrorKind::Busy, "the client waits for its turn");
            observer.on_write_end(number, &Err(error));
        }
    }
}

impl Place {
    /// Returns `None` if the queue or the connection has ended.
    async fn next_response(&mut self) -> Option<WaitResponse> {
        tokio::select! {
            biased;
            response = timeout(SILENCE, self.responses.message()) => response.ok()?.ok()?,
            _ = self.link.changed() => None,
        }
    }
}

/// Whether a repeated call would fail too. The client then tries to take the lock without a turn.
fn is_refusal(code: Code) -> bool {
    matches!(code, Code::Unimplemented | Code::PermissionDenied | Code::ResourceExhausted)
}
