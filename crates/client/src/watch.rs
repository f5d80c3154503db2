//! Watches: the changes of a key, or of all keys with a prefix, as they happen.
//!
//! A node sends the changes, and says with each response where the watch stands. If the connection breaks or the node
//! is silent, the watch goes on from there with another node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvstore::cursor::Cursor;
use kvstore::key::shard_of;
use kvstore::limits::KEY_BYTES_MAX;
use kvstore::query::WatchedKeys;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};
use wire::channel::Channel;
use wire::v1;
use wire::v1::kv_client::KvClient;

use crate::access::Access;
use crate::background::Connection;
use crate::client::Versioned;
use crate::error::{Error, ErrorKind};

/// Maximum time without a response from the node. It sends one at least every 5 s.
const SILENCE: Duration = Duration::from_secs(10);
/// Timeout for opening the watch at one node.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after all nodes were tried.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of watches on a connection. Nodes accept 256 calls.
const CHANNEL_WATCHES: usize = 200;
/// Metadata key with the reason of a refusal.
const CODE_KEY: &str = "synod-code";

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
    /// With everything that exists.
    Start,
    /// Where an earlier watch of the same keys stood, see [`Watch::cursor`].
    Cursor(WatchCursor),
}

/// The position of a watch. It can be stored, to go on later or in another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(pub(crate) Cursor);

impl WatchCursor {
    /// The position as bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.encode()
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
    /// beginning with [`WatchFrom::Start`], and if the watch was away for so long that changes are missing.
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
pub struct Watch {
    connection: Arc<Connection>,
    keys: WatchedKeys,
    previous: bool,
    /// The position after the last reported event. `None` during a resync.
    cursor: Option<Cursor>,
    /// Whether the node has to send everything that exists.
    needs_state: bool,
    responses: Option<Streaming<v1::WatchResponse>>,
    channel: Option<WatchChannel>,
    /// Events that were received but not reported.
    events: VecDeque<WatchEvent>,
    /// Where the watch stands after all of them.
    cursor_after: Option<Cursor>,
    /// Number of nodes tried so far. Clients begin with different nodes.
    turn: usize,
    /// The attempt to open the watch at a node. It goes on if the caller drops the future that waits for it.
    opening: JoinSet<Result<Opened, Error>>,
    /// Since when no node has accepted the watch, and how many were tried since.
    closed: Option<(Instant, usize)>,
    /// When the node last sent something.
    heard: Instant,
}

/// An open watch at a node, with its first response.
type Opened = (WatchChannel, Streaming<v1::WatchResponse>, v1::WatchResponse);

/// The connections of a client's watches. Many watches share one.
#[derive(Default)]
pub(crate) struct WatchChannels(Mutex<Vec<WatchChannel>>);

/// A connection to a node. Each watch that uses it has a clone.
#[derive(Clone)]
struct WatchChannel {
    address: String,
    /// Empty while one of the watches connects. The others wait for it, and share its result.
    channel: Arc<OnceCell<Result<Channel, Error>>>,
}

impl WatchChannels {
    /// A connection to this node with room for another watch. It may not be open yet.
    fn to(&self, address: &str) -> WatchChannel {
        let mut channels = self.0.lock();
        // The list has a clone of its own.
        channels.retain(|it| Arc::strong_count(&it.channel) > 1);
        let has_room =
            |it: &&WatchChannel| it.address == address && Arc::strong_count(&it.channel) <= CHANNEL_WATCHES;
        channels.iter().find(has_room).cloned().unwrap_or_else(|| {
            let added = WatchChannel { address: address.to_string(), channel: Arc::default() };
            channels.push(added.clone());
            added
        })
    }

    /// Lets no further watch use a connection, because it may be broken.
    fn remove(&self, broken: &WatchChannel) {
        self.0.lock().retain(|it| !Arc::ptr_eq(&it.channel, &broken.channel));
    }
}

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
            WatchFrom::Cursor(WatchCursor(cursor)) => (Some(cursor), false),
        };
        let turn = connection.shared.with(|engine| engine.session.position().0.0) as usize;
        let mut watch = Watch {
            connection,
            keys,
            previous: options.previous,
            cursor,
            needs_state,
            responses: None,
            channel: None,
            events: VecDeque::new(),
            cursor_after: None,
            turn,
            opening: JoinSet::new(),
            closed: None,
            heard: Instant::now(),
        };
        watch.open().await?;
        Ok(watch)
    }

    /// Waits for the next event. If this future is dropped, no event is lost.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no node answers within [`crate::ClientOptions::timeout`]. Call it again to go
    /// on waiting; the watch then continues where it stands. [`ErrorKind::Busy`] if the keys change faster than this
    /// client reads them.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                self.advance(&event);
                return Ok(event);
            }
            let Some(responses) = &mut self.responses else {
                self.open().await?;
                continue;
            };
            // Callers may drop this future often, so the time counts from the last response.
            match timeout_at(self.heard + SILENCE, responses.message()).await {
                Ok(Ok(Some(response))) => self.receive(response),
                Ok(Err(status)) if let Some(error) = final_error(&status) => {
                    self.responses = None;
                    return Err(error);
                }
                Ok(Ok(None) | Err(_)) | Err(_) => {
                    self.responses = None;
                    if let Some(channel) = self.channel.take() {
                        self.connection.watch_channels.remove(&channel);
                    }
                }
            }
        }
    }

    /// Where the watch stands: after the last event that [`Watch::next`] has returned. `None` between
    /// [`WatchKind::Resync`] and [`WatchKind::Synced`].
    pub fn cursor(&self) -> Option<WatchCursor> {
        self.cursor.clone().map(WatchCursor)
    }

    fn receive(&mut self, response: v1::WatchResponse) {
        self.heard = Instant::now();
        self.events.extend(response.events.into_iter().filter_map(event_of));
        self.cursor_after = Cursor::decode(&response.cursor);
        if self.events.is_empty() {
            self.cursor = self.cursor_after.take().or(self.cursor.take());
        }
    }

    /// Moves on to the position after an event.
    fn advance(&mut self, event: &WatchEvent) {
        if event.kind == WatchKind::Resync {
            (self.cursor, self.needs_state) = (None, true);
        }
        if self.events.is_empty()
            && let Some(cursor) = self.cursor_after.take()
        {
            (self.cursor, self.needs_state) = (Some(cursor), false);
        } else if let Some(cursor) = &mut self.cursor {
            // The changes of a shard come in order, so there are none before this one.
            let shards = self.connection.shared.with(|engine| engine.cluster.router.shards());
            cursor.versions.insert(shard_of(&event.key, shards), event.version);
        }
    }

    /// Opens the watch at the next node that accepts it, and waits for its first response.
    async fn open(&mut self) -> Result<(), Error> {
        let patience = self.connection.shared.with(|engine| engine.options.timeout);
        loop {
            if self.opening.is_empty() {
                self.try_next();
            }
            let error = match self.opening.join_next().await {
                Some(Ok(Ok((channel, responses, first)))) => {
                    (self.channel, self.responses, self.closed) = (Some(channel), Some(responses), None);
                    self.receive(first);
                    return Ok(());
                }
                Some(Ok(Err(error))) => error,
                Some(Err(_)) | None => Error::not_executed(ErrorKind::Cancelled, "the client was closed"),
            };
            let is_over = self.closed.is_none_or(|(since, _)| since.elapsed() >= patience);
            if is_over || error.kind != ErrorKind::Unavailable {
                self.closed = None;
                return Err(error);
            }
        }
    }

    /// Begins to open the watch at the next node.
    fn try_next(&mut self) {
        let nodes = self.connection.shared.with(|engine| engine.cluster.reachable());
        let address = nodes.get(self.turn % nodes.len().max(1)).cloned();
        self.turn = self.turn.wrapping_add(1);
        let (_, tried) = self.closed.get_or_insert_with(|| (Instant::now(), 0));
        let pause = if *tried < nodes.len() { Duration::ZERO } else { PAUSE };
        *tried += 1;
        let (connection, request) = (self.connection.clone(), self.request());
        self.opening.spawn(async move {
            sleep(pause).await;
            let Some(address) = address else {
                return Err(Error::not_executed(ErrorKind::Unavailable, "no node is known"));
            };
            let opened = timeout(OPEN_TIMEOUT, open_at(&connection, &address, request)).await;
            opened.unwrap_or_else(|_| {
                let message = format!("{address} doesn't answer");
                Err(Error::not_executed(ErrorKind::Unavailable, message))
            })
        });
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
        }
    }
}

async fn open_at(connection: &Connection, address: &str, request: v1::WatchRequest) -> Result<Opened, Error> {
    let access = connection.shared.with(|engine| engine.options.access.clone());
    let channels = &connection.watch_channels;
    let channel = channels.to(address);
    let open = channel.channel.get_or_init(|| connect(&access, address)).await.clone();
    let open = open.inspect_err(|_| channels.remove(&channel))?;
    let mut node =
        KvClient::with_interceptor(open, access.bearer()).max_decoding_message_size(wire::MESSAGE_BYTES_MAX);
    let failed = |status: Status| {
        channels.remove(&channel);
        let refused = access.refusal(address, &status).or_else(|| final_error(&status));
        refused.unwrap_or_else(|| {
            let why = match status.code() {
                Code::Unimplemented => "it runs a release without watches",
                _ => status.message(),
            };
            Error::not_executed(ErrorKind::Unavailable, format!("{address}: {why}"))
        })
    };
    let mut responses = node.watch(request).await.map_err(failed)?.into_inner();
    let first = responses.message().await.map_err(failed)?;
    let ended = || Error::not_executed(ErrorKind::Unavailable, format!("{address} ended the watch"));
    let first = first.ok_or_else(ended)?;
    Ok((channel, responses, first))
}

async fn connect(access: &Access, address: &str) -> Result<Channel, Error> {
    let tuned = |endpoint: Endpoint| endpoint.connect_timeout(OPEN_TIMEOUT).tcp_nodelay(true);
    access.connect(address, None, tuned).await.map_err(|error| {
        let kind =
            if error.refused().is_some() { ErrorKind::NotAuthenticated } else { ErrorKind::Unavailable };
        Error::not_executed(kind, format!("{address}: {}", error.told()))
    })
}

/// Returns the error if another node would refuse the watch, too.
fn final_error(status: &Status) -> Option<Error> {
    let is_too_slow = status.metadata().get(CODE_KEY).is_some_and(|code| code == "TOO_SLOW");
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::Invalid,
        Code::ResourceExhausted if is_too_slow => ErrorKind::Busy,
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
    };
    let previous =
        event.previous.map(|previous| Versioned { value: previous.value.into(), version: previous.version });
    let (key, value) = (event.key.into(), event.value.into());
    Some(WatchEvent { kind, key, value, version: event.version, previous })
}
