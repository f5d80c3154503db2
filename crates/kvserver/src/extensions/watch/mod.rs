//! Watches of clients: sends the changes of a key, or of all keys with a prefix.
//!
//! A response is made only when the client has taken the last one. It says where the client stands afterwards, so
//! the client can go on from there, on any node (P11).
//!
//! If changes are missing after the client's position, or if it wants to begin with everything that exists, it gets
//! the pairs of each shard, page by page. A page may cover many shards of a group, and is older than the next one. So the changes of the shard follow from
//! the *oldest* page on, except for those that the page of their key already contained. When all shards have caught
//! up with their newest page, the client gets the event `SYNCED`.
//!
//! A watch can begin while one of its groups is down. It has no position in that group's shards, so it resyncs when
//! the group is back.

pub(super) mod changelogs;
pub(super) mod feeds;
pub(super) mod long_poll;
mod outbox;
mod positions;
mod resync;

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::lifecycle::Phase;
use daemon::ports::backlog::{Backlog, BacklogPermit};
use daemon::ports::connections::Connection;
use daemon::refusal::{Rejected, refusal, refusal_of, status, status_invalid, status_of};
use kvstore::command::ShardId;
use kvstore::cursor::Cursor;
use kvstore::limits::KEY_BYTES_MAX;
use kvstore::query::{Change, ChangeKind, LARGE_BYTES, Pair, StatePage, WatchedKeys};
use outbox::{Outbox, room_beside_cursor};
use positions::{Locator, Positions};
use resync::Resync;
use security::policy::Right;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};
use wire::codec::size::{RESPONSE_BYTES, message_bytes, requested_limit};
use wire::v1;

use crate::extensions::mirror::read_role_at_leader;
use crate::extensions::roles::require;
use crate::extensions::watch::feeds::{Feeds, Found, STUCK, Subscription, WATCHERS_MAX, no_leader};
use crate::node::context::cluster_bytes;
use crate::node::large::connection_of;
use crate::node::mirror_role::not_primary;

/// Maximum time between two responses.
const PROGRESS: Duration = Duration::from_secs(5);
/// Time for which events advance a cursor, before it is computed anew. Changelogs reach back further, even in a full store.
const CURSOR_AGE_MAX: Duration = Duration::from_millis(200);
/// How often changes may be missing again before the client has received everything that exists.
const GAPS_MAX: u32 = 8;
/// Longest pause before a page is read again, and how long that is tried.
const RETRY: Duration = Duration::from_millis(20);
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the position of a client is compared with that of the leaders.
const CHECK_AFTER: Duration = Duration::from_millis(500);

/// The responses to a watch.
pub(crate) type Responses = ReceiverStream<Result<v1::WatchResponse, Status>>;

/// The events of the next responses.
type Events = Result<Vec<v1::WatchEvent>, Status>;

/// The starting point of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Now,
    State,
    Cursor,
}

/// Makes sure that the node knows its mirror if a cursor names another cluster. The watch would resync otherwise.
///
/// # Errors
/// If the node can't find out, for example after a restart while there is no leader. The client then tries again.
pub(crate) async fn check_cluster_of(cursor: &[u8], feeds: &Feeds) -> Result<(), Status> {
    let is_foreign =
        Cursor::decode(cursor).is_some_and(|cursor| !cursor.is_resync() && !is_own(&cursor, feeds));
    if is_foreign && !read_role_at_leader(feeds).await {
        return Err(status_of(&refusal_of(&Rejected::UnknownCluster)));
    }
    Ok(())
}

fn is_own(cursor: &Cursor, feeds: &Feeds) -> bool {
    [feeds.context.node.cluster(), feeds.context.mirror_role.pair()].contains(&Some(cursor.cluster))
}

/// Begins a watch.
pub(crate) fn begin(
    feeds: &Arc<Feeds>,
    backlog: &Arc<Backlog>,
    request: Request<v1::WatchRequest>,
) -> Result<Responses, Status> {
    let connection = connection_of(&request);
    let limit = requested_limit(request.get_ref().max_response_bytes).unwrap_or(RESPONSE_BYTES);
    let (_, extensions, request) = request.into_parts();
    let v1::WatchRequest { keys, cursor, with_state, previous, max_response_bytes, tracks_cursor } = request;
    let keys = keys_of(keys)?;
    require(&extensions, Right::Read(keys.bytes()), "watch")?;
    let from = cursor_of(&cursor, &keys)?;
    let context = feeds.context.clone();
    let shards = context.directory.shards();
    let cluster = context.node.cluster();
    let Some(cluster) = cluster.filter(|_| shards > 0) else {
        return Err(status_of(&refusal_of(&Rejected::UnknownCluster)));
    };
    feeds.check_membership()?;
    // A cursor that doesn't name its keys may come from other ones.
    let has_shards =
        |from: &Cursor| keys.shards(shards).iter().all(|shard| from.versions.contains_key(shard));
    let (start, versions) = match from {
        Some(from) if is_own(&from, feeds) && (from.is_for(&keys).is_some() || has_shards(&from)) => {
            (Start::Cursor, from.versions)
        }
        None if !with_state => (Start::Now, BTreeMap::new()),
        Some(_) | None => (Start::State, BTreeMap::new()),
    };
    let room = room_beside_cursor(limit, keys.shards(shards).len());
    let subscription = feeds.subscribe(keys, previous, &versions).ok_or_else(|| {
        let message =
            format!("this node already has {WATCHERS_MAX} watches, its limit: end some, or use another node");
        status_of(&refusal(v1::Code::Busy, &message, v1::Outcome::NotExecuted))
    })?;
    let mut watcher = Watcher {
        backlog: backlog.clone(),
        connection,
        subscription,
        cluster,
        position_check: Box::pin(pending()),
        resync: None,
        gaps: 0,
        last_cursor: None,
    };
    let first =
        v1::WatchResponse { cluster: cluster_bytes(Some(cluster)), max_response_bytes, ..Default::default() };
    let position = if start == Start::Cursor { watcher.cursor() } else { Cursor::resync() };
    let outbox = Outbox::new(first, position, shards, room, tracks_cursor);
    let (responses, receiver) = mpsc::channel(1);
    context.env.spawn(run(watcher, start, outbox, responses));
    Ok(ReceiverStream::new(receiver))
}

fn keys_of(keys: Option<v1::watch_request::Keys>) -> Result<WatchedKeys, Status> {
    let keys = match keys {
        Some(v1::watch_request::Keys::Key(key)) => WatchedKeys::Key(key.into()),
        Some(v1::watch_request::Keys::Prefix(prefix)) => WatchedKeys::Prefix(prefix.into()),
        None => WatchedKeys::Prefix(Vec::new()),
    };
    if keys.bytes().len() > KEY_BYTES_MAX {
        return Err(status_of(&refusal_of(&Rejected::TooLarge("the key exceeds 16 KiB"))));
    }
    Ok(keys)
}

/// Decodes the cursor of a request, if it has one.
fn cursor_of(bytes: &[u8], keys: &WatchedKeys) -> Result<Option<Cursor>, Status> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let cursor = Cursor::decode(bytes).ok_or_else(|| status_invalid("the cursor isn't one of a watch"))?;
    if cursor.is_for(keys) == Some(false) {
        return Err(status_invalid("the cursor belongs to a watch of another key or prefix"));
    }
    Ok(Some(cursor))
}

/// Sends responses until the client or the node ends the watch.
async fn run(
    mut watcher: Watcher,
    start: Start,
    outbox: Outbox,
    responses: mpsc::Sender<Result<v1::WatchResponse, Status>>,
) {
    let context = watcher.subscription.feeds.context.clone();
    let end = tokio::select! {
        biased;
        () = context.lifecycle.reached(Phase::Draining) => status_of(&refusal_of(&Rejected::Stopping)),
        () = context.mirror_role.passive() => not_primary(),
        () = responses.closed() => return,
        end = watcher.follow(start, outbox, &responses) => end,
    };
    // The client may be gone.
    let _gone = responses.send(Err(end)).await;
}

/// Returns when a client that stands at `seen` needs a resync: a group in which it has no position is back, or it
/// claims to have seen changes that were never made.
///
/// # Errors
/// If such a group stays down.
async fn resync_is_due(
    locator: Locator,
    shards: Vec<ShardId>,
    seen: BTreeMap<ShardId, u64>,
) -> Result<(), Status> {
    let began = Instant::now();
    loop {
        sleep(CHECK_AFTER).await;
        let positions = locator.clone().locate(shards.clone()).await;
        let is_ahead = |(shard, version): (&ShardId, &u64)| seen.get(shard) > Some(version);
        match positions {
            Ok(positions) if positions.versions.iter().any(is_ahead) => return Ok(()),
            _ if seen.len() == shards.len() => return pending().await,
            positions => match positions.and_then(Positions::complete) {
                Ok(_) => return Ok(()),
                Err(status) if began.elapsed() >= STUCK => return Err(status),
                Err(_) => {}
            },
        }
    }
}

/// The watch of a client.
struct Watcher {
    backlog: Arc<Backlog>,
    connection: Option<Arc<Connection>>,
    subscription: Subscription,
    cluster: u128,
    /// See [`resync_is_due`].
    position_check: Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>,
    /// Set while the client receives everything that exists.
    resync: Option<Resync>,
    /// How often changes were missing since the client last knew everything.
    gaps: u32,
    /// The time and the cluster id of the last cursor that was computed anew.
    last_cursor: Option<(Instant, u128)>,
}

impl Watcher {
    /// Sends responses until one fails. Returns why.
    async fn follow(
        &mut self,
        start: Start,
        mut outbox: Outbox,
        responses: &mpsc::Sender<Result<v1::WatchResponse, Status>>,
    ) -> Status {
        let mut start = Some(start);
        let mut held: Option<BacklogPermit> = None;
        let mut membership = Ok(());
        loop {
            // There is room when the client has taken the last response.
            let Ok(room) = responses.reserve().await else { return Status::cancelled("the client is gone") };
            if outbox.is_empty() {
                drop(held.take());
                if let Err(removed) = membership {
                    return removed;
                }
                let events = match self.events(start.take()).await {
                    Ok(events) => events,
                    Err(status) => return status,
                };
                let bytes: usize = events.iter().map(message_bytes).sum();
                if bytes > LARGE_BYTES {
                    held = Some(self.backlog.hold(bytes, self.connection.clone()).await);
                }
                // A removed node ends the watch only after a response that names the remaining nodes.
                membership = self.subscription.feeds.check_membership();
                let cursor = self.cursor_after(&events);
                outbox.push(events, cursor, self.subscription.feeds.nodes());
            }
            if let Some(connection) = &self.connection {
                connection.used();
            }
            if let Some(response) = outbox.pop() {
                room.send(Ok(response));
            }
        }
    }

    /// Returns the next events. `start` is set for the first ones.
    async fn events(&mut self, start: Option<Start>) -> Events {
        match start {
            Some(Start::Now) => self.begin_now().await,
            Some(Start::State) => self.begin_resync().await,
            Some(Start::Cursor) => {
                self.check_position();
                self.changes(Duration::ZERO).await
            }
            None => self.next().await,
        }
    }

    /// Begins after the last change of each group that answers.
    async fn begin_now(&mut self) -> Events {
        let feeds = self.subscription.feeds.clone();
        let table = feeds.context.directory.table();
        let positions = self.locator().locate(self.subscription.shards().collect()).await?;
        for (shard, version) in &positions.versions {
            self.subscription.begin_at(*shard, *version);
        }
        let Some(outage) = positions.outage else { return Ok(Vec::new()) };
        let is_missing = |shard: &ShardId| !positions.versions.contains_key(shard);
        let missing: Vec<ShardId> = self.subscription.shards().filter(is_missing).collect();
        // The silence of a former owner is no outage. The client begins at another node, and needs no resync.
        if positions.versions.is_empty() || feeds.has_any_moved(&table, &missing).await {
            return Err(outage);
        }
        self.check_position();
        Ok(Vec::new())
    }

    fn check_position(&mut self) {
        let shards = self.subscription.shards().collect();
        let seen = self.subscription.seen();
        self.position_check = Box::pin(resync_is_due(self.locator(), shards, seen));
    }

    fn locator(&self) -> Locator {
        let Subscription { feeds, keys, previous, .. } = &self.subscription;
        Locator { feeds: feeds.clone(), keys: keys.clone(), previous: *previous }
    }

    async fn next(&mut self) -> Events {
        let wait = match &mut self.resync {
            Some(resync) if resync.has_unread() => {
                if !resync.begins_with_changes() {
                    return self.read_page().await;
                }
                Duration::ZERO
            }
            // The last changes that belong to the pages come at once.
            Some(_) => RETRY,
            None => PROGRESS,
        };
        self.changes(wait).await
    }

    /// Waits for changes, at most for `wait` if there are none.
    async fn changes(&mut self, wait: Duration) -> Events {
        let found = tokio::select! {
            biased;
            due = &mut self.position_check => {
                due?;
                return self.begin_resync().await;
            }
            found = self.subscription.next(wait) => found?,
        };
        if found.iter().any(|(_, found)| *found == Found::Gap) {
            return self.begin_resync().await;
        }
        let mut events = Vec::new();
        for (shard, found) in found {
            let Found::Changes(changes) = found else { continue };
            let is_new =
                |change: &Change| self.resync.as_ref().is_none_or(|resync| resync.needs(shard, change));
            events.extend(changes.into_iter().filter(is_new).map(event_of));
        }
        self.end_resync(&mut events);
        Ok(events)
    }

    /// Tells the client to forget everything, and begins to send what exists.
    async fn begin_resync(&mut self) -> Events {
        self.position_check = Box::pin(pending());
        self.gaps += 1;
        if self.gaps > GAPS_MAX {
            let message = "the keys change faster than this client reads them";
            return Err(status(Code::ResourceExhausted, message, "TOO_SLOW", v1::Outcome::NotExecuted));
        }
        // All shards must record their changes before the first page is read. Earlier changes are in the pages.
        let positions = self.locator().locate(self.subscription.shards().collect()).await?;
        for (shard, version) in positions.complete()? {
            self.subscription.begin_at(shard, version);
        }
        self.resync = Some(Resync::of(self.subscription.shards()));
        Ok(vec![marker(v1::WatchKind::Resync)])
    }

    /// Reads the next page of the unread shards.
    async fn read_page(&mut self) -> Events {
        let Some(resync) = &mut self.resync else { return Ok(Vec::new()) };
        let (shards, after) = resync.next_shards();
        let began = Instant::now();
        let pages = loop {
            let mut pages = self.subscription.pages(shards.clone(), after.clone()).await;
            // A replica that lags, or has just joined without a state, may have a page from before the watch began.
            // The changelog doesn't reach back to it.
            let is_current = |(shard, page): &&(ShardId, StatePage)| {
                Some(page.revision) >= self.subscription.seen_of(*shard)
            };
            pages.truncate(pages.iter().take_while(is_current).count());
            if !pages.is_empty() {
                break pages;
            }
            if began.elapsed() >= PAGE_TIMEOUT {
                return Err(no_leader(&format!("{} can't be read here", shards[0])));
            }
            sleep(began.elapsed().clamp(Duration::from_millis(1), RETRY)).await;
        };
        let mut events = Vec::new();
        for (shard, page) in pages {
            if let Some(version) = resync.add(shard, &page) {
                self.subscription.begin_at(shard, version);
            }
            events.extend(page.pairs.into_iter().map(event_of_pair));
        }
        self.end_resync(&mut events);
        Ok(events)
    }

    /// Ends the resync when all shards have caught up with their pages.
    fn end_resync(&mut self, events: &mut Vec<v1::WatchEvent>) {
        let Some(resync) = &mut self.resync else { return };
        self.subscription.skip_other_changes();
        if resync.is_complete(|shard| self.subscription.seen_of(shard)) {
            events.push(marker(v1::WatchKind::Synced));
            self.resync = None;
            self.gaps = 0;
        }
    }

    /// The cursor for a response with these events. `None` if they may advance the last one: then only the position in quiet
    /// shards is older, by up to [`CURSOR_AGE_MAX`].
    fn cursor_after(&mut self, events: &[v1::WatchEvent]) -> Option<Cursor> {
        let is_recent = |(at, cluster): (Instant, u128)| {
            at.elapsed() < CURSOR_AGE_MAX && cluster == self.cursor_cluster()
        };
        if self.resync.is_some() {
            self.last_cursor = None;
        } else if !events.is_empty() && self.last_cursor.is_some_and(is_recent) {
            return None;
        } else {
            self.last_cursor = Some((Instant::now(), self.cursor_cluster()));
        }
        Some(self.cursor())
    }

    /// The position after all events that were returned.
    fn cursor(&mut self) -> Cursor {
        if self.resync.is_some() {
            return Cursor::resync();
        }
        self.subscription.skip_other_changes();
        Cursor::new(self.cursor_cluster(), self.subscription.seen()).for_keys(&self.subscription.keys)
    }

    fn cursor_cluster(&self) -> u128 {
        self.subscription.feeds.context.mirror_role.pair().unwrap_or(self.cluster)
    }
}

fn marker(kind: v1::WatchKind) -> v1::WatchEvent {
    v1::WatchEvent { kind: kind.into(), ..v1::WatchEvent::default() }
}

fn event_of(change: Change) -> v1::WatchEvent {
    let Change { key, version, kind, previous } = change;
    let (kind, value) = match kind {
        ChangeKind::Put(value) => (v1::WatchKind::Put, Bytes::from_owner(value)),
        ChangeKind::Deleted => (v1::WatchKind::Deleted, Bytes::new()),
        ChangeKind::Expired => (v1::WatchKind::Expired, Bytes::new()),
    };
    let previous =
        previous.map(|(version, value)| v1::WatchPrevious { value: Bytes::from_owner(value), version });
    v1::WatchEvent { kind: kind.into(), key: key.into(), value, version, previous }
}

fn event_of_pair(pair: Pair) -> v1::WatchEvent {
    let Pair { key, value, version } = pair;
    let kind = v1::WatchKind::Exists.into();
    let previous = None;
    v1::WatchEvent { kind, key: key.into(), value: value.into(), version, previous }
}

#[cfg(test)]
mod tests;
