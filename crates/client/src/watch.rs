//! Watches: the changes of a key, or of all keys with a prefix, as they happen.
//!
//! A node sends the changes, and says now and then where the watch stands. In between, each change advances the position. If the connection breaks or the node
//! is silent, the watch goes on from there with another node.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::{Code, Status, Streaming};
use types::key::shard_of;
use types::limits::KEY_BYTES_MAX;
use types::query::WatchedKeys;
use types::watch::cursor::Cursor;
use wire::v1::kv_client::KvClient;
use wire::{hedge, v1};

use crate::access::Access;
use crate::background::Connection;
use crate::error::{Error, ErrorKind};
use crate::metadata::{self, Reason};
use crate::monitor::Monitor;
use crate::results::Versioned;
use crate::watch_channels::WatchChannel;

/// Maximum time without a response from the node. It sends one at least every 5 s. The time grows when it expires.
const SILENCE: Duration = Duration::from_secs(10);
/// Timeout for opening the watch at one node. It grows when it expires.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which the watch is also opened at the next node.
const HEAD_START: Duration = Duration::from_secs(1);
/// Maximum number of nodes at which the watch is being opened. Each of the first silent nodes delays it by a head start only.
const OPENING_MAX: usize = 4;
/// Pause after all nodes were tried.
const PAUSE: Duration = Duration::from_millis(100);

/// Options of a [`Watch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// The first change to report.
    pub from: WatchFrom,
    /// Report the previous value with each change.
    pub previous: bool,
}

/// The start of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WatchFrom {
    /// With the next change.
    #[default]
    Now,
    /// With a resync, which lists the keys that exist now. Earlier changes aren't replayed.
    Start,
    /// At the position of an earlier watch of the same keys, see [`Watch::cursor`]. The cursor of other keys is refused with
    /// [`ErrorKind::Invalid`].
    Cursor(WatchCursor),
}

/// The position of a watch. It can be stored, to go on later or in another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(pub(crate) Cursor);

impl WatchCursor {
    /// A cursor from which a watch begins with everything that exists, as with [`WatchFrom::Start`]. Store it in place
    /// of the last cursor while [`Watch::cursor`] is `None`, so that an interrupted resync is repeated.
    pub fn start() -> WatchCursor {
        WatchCursor(Cursor::resync())
    }

    /// The position as bytes, with a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.encode_checked()
    }

    /// Reads a position. Returns `None` for other bytes than those of [`WatchCursor::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<WatchCursor> {
        Cursor::decode(bytes).map(WatchCursor)
    }
}

/// Something that happened to a watched key, or to the watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The kind of event.
    pub kind: WatchKind,
    /// The key. Empty for [`WatchKind::Resync`] and [`WatchKind::Synced`].
    pub key: Vec<u8>,
    /// The new value, for [`WatchKind::Put`] and [`WatchKind::Exists`].
    pub value: Vec<u8>,
    /// Version of the change. The versions of a key grow with each change, also when the key is removed.
    pub version: u64,
    /// The previous value, if the key existed and [`WatchOptions::previous`] is set.
    pub previous: Option<Versioned>,
}

/// Kind of a [`WatchEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum WatchKind {
    /// The key has a new value.
    Put,
    /// A client removed the key.
    Deleted,
    /// The key expired.
    Expired,
    /// Forget all keys that you know: those that exist now follow, as [`WatchKind::Exists`]. This happens at the
    /// beginning with [`WatchFrom::Start`], if the watch was away for so long that changes are missing, and when a
    /// group is back that was down when the watch began.
    Resync,
    /// After a resync: the key exists.
    Exists,
    /// The resync is complete.
    Synced,
}

/// A running watch, see [`crate::Client::watch`].
///
/// It reports each change once. Changes of one key come in order, and so do those of all keys with the same
/// `{tag}`. Changes of other keys may come in another order than they were made, and the parts of a transaction may
/// come apart.
#[must_use = "a watch ends when it is dropped"]
pub struct Watch {
    connection: Arc<Connection>,
    keys: WatchedKeys,
    previous: bool,
    /// The position after the last reported event. `None` during a resync.
    cursor: Option<Cursor>,
    /// Whether the node has to send everything that exists.
    needs_state: bool,
    source: Option<Source>,
    /// Events that were received but not reported.
    events: VecDeque<WatchEvent>,
    /// The position after all of them.
    cursor_after: Option<Cursor>,
    /// Chooses the first node. Clients begin with different ones.
    first_node: usize,
    /// The addresses that have had their turn in this round.
    tried: Vec<String>,
    /// The attempts to open the watch at a node. They go on if the caller drops the future that waits for them.
    opening: JoinSet<Result<Opened, Error>>,
    /// The start of the newest attempt.
    attempted_at: Instant,
    /// Number of timeouts that have expired since the last response.
    timeouts: u32,
    /// Since when no node has accepted the watch.
    closed: Option<Instant>,
    /// The first and the last time at which a node ended the watch for lack of a leader.
    leaderless: Option<(Instant, Instant)>,
    /// The time of the node's last response.
    last_response: Instant,
}

/// An open watch at a node.
struct Source {
    responses: Streaming<v1::WatchResponse>,
    channel: WatchChannel,
    monitor: Arc<Monitor>,
    /// Time after which an unanswered ping ends the watch at this node.
    patience: Duration,
}

/// An open watch, with its first response.
type Opened = (Source, v1::WatchResponse);

impl Watch {
    pub(crate) async fn begin(
        connection: Arc<Connection>,
        keys: WatchedKeys,
        options: WatchOptions,
    ) -> Result<Watch, Error> {
        Error::check_size(keys.bytes(), KEY_BYTES_MAX, "the key")?;
        let (cursor, needs_state) = match options.from {
            WatchFrom::Now => (None, false),
            WatchFrom::Start => (None, true),
            WatchFrom::Cursor(WatchCursor(cursor)) if cursor.is_resync() => (None, true),
            WatchFrom::Cursor(WatchCursor(cursor)) => (Some(cursor), false),
        };
        let first_node = connection.shared.with(|engine| engine.session.position().0.0) as usize;
        let mut watch = Watch {
            connection,
            keys,
            previous: options.previous,
            cursor,
            needs_state,
            source: None,
            events: VecDeque::new(),
            cursor_after: None,
            first_node,
            tried: Vec::new(),
            opening: JoinSet::new(),
            attempted_at: Instant::now(),
            timeouts: 0,
            closed: None,
            leaderless: None,
            last_response: Instant::now(),
        };
        watch.open().await?;
        Ok(watch)
    }

    /// Waits for the next event. If this future is dropped, no event is lost.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no node answers, or a group of the keys has no leader, for
    /// [`crate::ClientOptions::timeout`]. Call it again to go on waiting; the watch then continues where it stands.
    /// That is futile if [`Error::is_another_cluster`]: a mirror has failed over, or the cluster was replaced.
    /// [`ErrorKind::Busy`] if the keys change faster than this client reads them.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                self.advance(&event);
                return Ok(event);
            }
            let Some(Source { responses, channel, monitor, patience }) = &mut self.source else {
                self.open().await?;
                continue;
            };
            // Callers may drop this future often, so the time counts from the last response.
            let overdue_at = self.last_response + hedge::grown(SILENCE, self.timeouts);
            let response = tokio::select! {
                biased;
                response = responses.message() => response,
                () = monitor.await_silence(*patience) => Ok(None),
                () = sleep_until(overdue_at) => {
                    self.timeouts = self.timeouts.saturating_add(1);
                    Ok(None)
                }
            };
            match response {
                Ok(Some(response)) => {
                    self.timeouts = 0;
                    self.receive(response);
                }
                Err(status) if let Some(error) = final_error(&status) => {
                    self.source = None;
                    return Err(error);
                }
                Err(status) if metadata::reason(&status) == Some(Reason::NoLeader) => {
                    self.source = None;
                    self.on_leaderless(&status)?;
                }
                Ok(None) | Err(_) => {
                    self.connection.watch_channels.remove(channel);
                    self.source = None;
                }
            }
        }
    }

    /// Turns the watch into a stream. It goes on after a [temporary](Error::is_temporary) error, and ends after any other.
    pub fn into_stream(self) -> impl Stream<Item = Result<WatchEvent, Error>> + Send + Unpin {
        Box::pin(stream::unfold(Some(self), async |watch: Option<Watch>| {
            let mut watch = watch?;
            let event = watch.next().await;
            let goes_on = event.as_ref().err().is_none_or(Error::is_temporary);
            Some((event, goes_on.then_some(watch)))
        }))
    }

    /// Fails if nodes have been ending the watch for lack of a leader for too long. Each of them accepts it for a
    /// few seconds, to send the changes of other groups.
    fn on_leaderless(&mut self, status: &Status) -> Result<(), Error> {
        let now = Instant::now();
        let ongoing = self.leaderless.filter(|(_, last)| now - *last < SILENCE);
        let since = ongoing.map_or(now, |(since, _)| since);
        self.leaderless = Some((since, now));
        if now - since < self.connection.shared.with(|engine| engine.options.timeout) {
            return Ok(());
        }
        Err(Error::not_executed(ErrorKind::Unavailable, status.message()))
    }

    /// The position of the watch: after the last event that [`Watch::next`] has returned. `None` between
    /// [`WatchKind::Resync`] and [`WatchKind::Synced`].
    pub fn cursor(&self) -> Option<WatchCursor> {
        self.cursor.clone().map(WatchCursor)
    }

    fn receive(&mut self, response: v1::WatchResponse) {
        self.last_response = Instant::now();
        self.events.extend(response.events.into_iter().filter_map(event_of));
        self.cursor_after = Cursor::decode(&response.cursor).filter(|cursor| !cursor.is_resync());
        if self.events.is_empty() {
            self.cursor = self.cursor_after.take().or(self.cursor.take());
        }
    }

    /// Moves on to the position after an event.
    fn advance(&mut self, event: &WatchEvent) {
        if event.kind == WatchKind::Resync {
            self.cursor = None;
            self.needs_state = true;
        }
        if self.events.is_empty()
            && let Some(cursor) = self.cursor_after.take()
        {
            self.cursor = Some(cursor);
            self.needs_state = false;
        } else if let Some(cursor) = &mut self.cursor {
            // The changes of a shard come in order, so there are none before this one.
            let shards = self.connection.shared.with(|engine| engine.cluster.router.shards());
            cursor.versions.insert(shard_of(&event.key, shards), event.version);
        }
    }

    /// Opens the watch at the next node that accepts it, and waits for its first response.
    async fn open(&mut self) -> Result<(), Error> {
        let time_limit = self.connection.shared.with(|engine| engine.options.timeout);
        loop {
            self.connection.shared.with(|engine| engine.cluster.pair.check_timeline())?;
            let error = match self.finish_attempt().await {
                Some(Ok(Ok((source, first)))) => {
                    self.source = Some(source);
                    self.opening = JoinSet::new();
                    self.closed = None;
                    self.connection.shared.with(|engine| engine.cluster.pair.keep_timeline());
                    self.receive(first);
                    return Ok(());
                }
                Some(Ok(Err(error))) => error,
                Some(Err(_)) | None => Error::not_executed(ErrorKind::Cancelled, "the client was closed"),
            };
            let is_over = self.closed.is_none_or(|since| since.elapsed() >= time_limit);
            let may_pass = match error.kind {
                ErrorKind::NotAuthenticated => self.has_untried_node(),
                kind => kind == ErrorKind::Unavailable,
            };
            if is_over || !may_pass {
                self.closed = None;
                self.connection.shared.with(|engine| engine.cluster.check_not_replaced())?;
                return Err(self.connection.shared.with_refusal_of_primary(error));
            }
        }
    }

    /// Returns the result of the next attempt that ends. A slow attempt gets a rival, since its node may be silent.
    async fn finish_attempt(&mut self) -> Option<Result<Result<Opened, Error>, JoinError>> {
        if self.opening.is_empty() {
            self.try_next();
        }
        while self.opening.len() < OPENING_MAX {
            match timeout_at(self.attempted_at + HEAD_START, self.opening.join_next()).await {
                Ok(finished) => return finished,
                Err(_) => self.try_next(),
            }
        }
        self.opening.join_next().await
    }

    /// Whether a node that accepts this client hasn't had its turn. New credentials reach the nodes one by one.
    fn has_untried_node(&self) -> bool {
        let connected = self.connection.shared.with(|engine| engine.cluster.connected());
        connected.iter().any(|node| !self.tried.contains(node))
    }

    /// Begins to open the watch at the next node.
    fn try_next(&mut self) {
        // The nodes that failed long ago may work again.
        if self.attempted_at.elapsed() >= SILENCE {
            self.tried = Vec::from_iter(self.tried.pop());
        }
        self.attempted_at = Instant::now();
        let closed_for = self.closed.get_or_insert_with(Instant::now).elapsed();
        if closed_for >= hedge::grown(OPEN_TIMEOUT, self.timeouts) {
            self.timeouts = self.timeouts.saturating_add(1);
        }
        let within = hedge::grown(OPEN_TIMEOUT, self.timeouts);
        let (address, pause) = self.next_address();
        let connection = self.connection.clone();
        let request = self.request();
        self.opening.spawn(async move {
            sleep(pause).await;
            let Some(address) = address else {
                return Err(Error::not_executed(ErrorKind::Unavailable, "no node is known"));
            };
            let opened = timeout(within, open_at(&connection, &address, request, within)).await;
            opened.unwrap_or_else(|_| {
                let message = format!("{address} doesn't answer");
                Err(Error::not_executed(ErrorKind::Unavailable, message))
            })
        });
    }

    /// Chooses among the present nodes and the endpoints, working ones first. Also returns the pause before the call.
    fn next_address(&mut self) -> (Option<String>, Duration) {
        let nodes = self.connection.shared.with(|engine| engine.cluster.gather_addresses());
        let mut untried: Vec<&String> = nodes.iter().filter(|node| !self.tried.contains(node)).collect();
        let mut pause = Duration::ZERO;
        if untried.is_empty() {
            untried = nodes.iter().collect();
            pause = PAUSE;
            self.tried.clear();
        }
        // The last node may be cut off from the groups of the keys, and so may many others. Their own members aren't.
        if !self.tried.is_empty() {
            let members = self.connection.shared.with(|engine| {
                engine.cluster.count_members(&self.keys.shards(engine.cluster.router.shards()))
            });
            untried.sort_by_key(|address| Reverse(members.get(*address)));
        }
        let choice = std::mem::take(&mut self.first_node) % untried.len().max(1);
        let address = untried.get(choice).map(|address| (*address).clone());
        self.tried.extend(address.clone());
        (address, pause)
    }

    fn request(&self) -> v1::WatchRequest {
        let keys = match self.keys.clone() {
            WatchedKeys::Key(key) => v1::watch_request::Keys::Key(key.into()),
            WatchedKeys::Prefix(prefix) => v1::watch_request::Keys::Prefix(prefix.into()),
        };
        let cursor = self.cursor.as_ref().filter(|_| !self.needs_state).map(Cursor::encode);
        v1::WatchRequest {
            keys: Some(keys),
            cursor: cursor.unwrap_or_default().into(),
            with_state: self.needs_state,
            previous: self.previous,
            max_response_bytes: u32::try_from(wire::MESSAGE_BYTES_MAX).unwrap_or(u32::MAX),
            tracks_cursor: true,
        }
    }
}

async fn open_at(
    connection: &Connection,
    address: &str,
    request: v1::WatchRequest,
    within: Duration,
) -> Result<Opened, Error> {
    let (access, silence) =
        connection.shared.with(|engine| (engine.options.access.clone(), engine.options.silence));
    let channels = &connection.watch_channels;
    let (channel, monitor) = channels.open(&access, address, within).await?;
    let mut node = KvClient::with_interceptor(monitor.channel(), access.bearer())
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX);
    let failed = |status: Status| {
        channels.remove(&channel);
        if metadata::reason(&status) == Some(Reason::NotPrimary) {
            return Error::not_primary();
        }
        // Nodes have accepted this client before. So a connection that just breaks isn't a refusal.
        let is_broken = std::error::Error::source(&status).is_some() && Access::alert(&status).is_none();
        let refused =
            access.refusal(address, &status).filter(|_| !is_broken).or_else(|| final_error(&status));
        refused.unwrap_or_else(|| {
            Error::not_executed(ErrorKind::Unavailable, format!("{address}: {}", status.message()))
        })
    };
    let mut request = tonic::Request::new(request);
    let timeline = connection.shared.with(|engine| engine.cluster.pair.timeline());
    request.metadata_mut().insert(wire::TIMELINE_KEY, timeline.into());
    let began = Instant::now();
    let response = tokio::select! {
        biased;
        response = node.watch(request) => response,
        // Further watches must not share a connection that may be dead.
        never = async {
            monitor.await_silence(silence).await;
            channels.remove(&channel);
            std::future::pending().await
        } => never,
    };
    // On a long path, a ping takes about as long as this call.
    let patience = silence.max(began.elapsed()).saturating_mul(2);
    let metadata = response.as_ref().map_or_else(Status::metadata, tonic::Response::metadata);
    let checked = connection.shared.with(|engine| engine.cluster.check_response(address, metadata));
    checked.inspect_err(|_| channels.remove(&channel))?;
    let mut responses = response.map_err(failed)?.into_inner();
    let first = responses.message().await.map_err(failed)?;
    let ended = || Error::not_executed(ErrorKind::Unavailable, format!("{address} ended the watch"));
    let first = first.ok_or_else(ended)?;
    Ok((Source { responses, channel, monitor, patience }, first))
}

/// Returns the error if another node would refuse the watch, too.
fn final_error(status: &Status) -> Option<Error> {
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::Invalid,
        Code::ResourceExhausted if metadata::reason(status) == Some(Reason::TooSlow) => ErrorKind::Busy,
        _ => return None,
    };
    Some(Error::not_executed(kind, status.message()))
}

/// Converts an event. Returns `None` for a kind that this release doesn't know.
fn event_of(event: v1::WatchEvent) -> Option<WatchEvent> {
    let kind = match v1::WatchKind::try_from(event.kind).ok()? {
        v1::WatchKind::Put => WatchKind::Put,
        v1::WatchKind::Deleted => WatchKind::Deleted,
        v1::WatchKind::Expired => WatchKind::Expired,
        v1::WatchKind::Resync => WatchKind::Resync,
        v1::WatchKind::Exists => WatchKind::Exists,
        v1::WatchKind::Synced => WatchKind::Synced,
        // Every event fits into the responses that this client asks for.
        v1::WatchKind::Large => return None,
    };
    let previous =
        event.previous.map(|previous| Versioned { value: previous.value.into(), version: previous.version });
    let key = event.key.into();
    let value = event.value.into();
    Some(WatchEvent { kind, key, value, version: event.version, previous })
}
