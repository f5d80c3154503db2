//! Watches of clients: sends the changes of a key, or of all keys with a prefix.
//!
//! A response is made only when the client has taken the last one. It says where the client stands afterwards, so
//! the client can go on from there, on any node (P11).
//!
//! If changes are missing after the client's position, or if it wants to begin with everything that exists, it gets
//! the pairs of each shard, page by page. A page is older than the next one. So the changes of the shard follow from
//! the *oldest* page on, except for those that the page of their key already contained. When all shards have caught
//! up with their newest page, the client is told.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore::command::ShardId;
use kvstore::cursor::Cursor;
use kvstore::limits::KEY_BYTES_MAX;
use kvstore::query::{Answer, Change, ChangeKind, LARGE_BYTES, Pair, WatchedKeys};
use kvstore::resync::Pages;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use wire::v1;

use crate::clients::backlog::BacklogPermit;
use crate::clients::feeds::{Feeds, Found, Subscription};
use crate::clients::refusal::{Rejected, refusal, refusal_of, status, status_invalid, status_of};
use crate::context::{Context, Phase};
use crate::ports::connections::Connection;

/// Maximum time between two responses.
const PROGRESS: Duration = Duration::from_secs(5);
/// How often changes may be missing again before the client has received everything that exists.
const GAPS_MAX: u32 = 8;
/// Pause before a page is read again, and how long that is tried.
const RETRY: Duration = Duration::from_millis(20);
const PAGE_PATIENCE: Duration = Duration::from_secs(5);

/// The responses to a watch.
pub(crate) type Responses = ReceiverStream<Result<v1::WatchResponse, Status>>;

/// Begins a watch.
pub(crate) fn begin(
    feeds: &Arc<Feeds>,
    request: v1::WatchRequest,
    connection: Option<Arc<Connection>>,
) -> Result<Responses, Status> {
    let v1::WatchRequest { keys, cursor, with_state, previous } = request;
    let keys = match keys {
        Some(v1::watch_request::Keys::Key(key)) => WatchedKeys::Key(key.into()),
        Some(v1::watch_request::Keys::Prefix(prefix)) => WatchedKeys::Prefix(prefix.into()),
        None => WatchedKeys::Prefix(Vec::new()),
    };
    if keys.bytes().len() > KEY_BYTES_MAX {
        return Err(status_of(&refusal_of(&Rejected::TooLarge("the key exceeds 16 KiB"))));
    }
    let context = feeds.context.clone();
    let (shards, cluster) = (context.directory.shards(), context.node.cluster());
    let Some(cluster) = cluster.filter(|_| shards > 0) else {
        let message = "this node doesn't know its cluster yet";
        return Err(status_of(&refusal(v1::Code::NoLeader, message, v1::Outcome::NotExecuted)));
    };
    let from = match cursor.is_empty() {
        true => None,
        false => {
            Some(Cursor::decode(&cursor).ok_or_else(|| status_invalid("the cursor isn't one of a watch"))?)
        }
    };
    let is_known = |from: &Cursor| {
        from.cluster == cluster && keys.shards(shards).iter().all(|shard| from.versions.contains_key(shard))
    };
    let needs_state = from.as_ref().map_or(with_state, |from| !is_known(from));
    let versions = from.filter(|_| !needs_state).map(|from| from.versions).unwrap_or_default();
    let subscription = feeds.subscribe(keys, previous, &versions);
    let subscription = subscription.ok_or_else(|| status_of(&refusal_of(&Rejected::Busy)))?;
    let (responses, receiver) = mpsc::channel(1);
    let watcher = Watcher {
        context: context.clone(),
        connection,
        subscription,
        cluster,
        is_first: true,
        resync: None,
        gaps: 0,
    };
    context.env.spawn(run(watcher, needs_state, responses));
    Ok(ReceiverStream::new(receiver))
}

/// Sends responses until the client or the node ends the watch.
async fn run(
    mut watcher: Watcher,
    needs_state: bool,
    responses: mpsc::Sender<Result<v1::WatchResponse, Status>>,
) {
    let context = watcher.context.clone();
    let end = tokio::select! {
        biased;
        () = context.reached(Phase::Draining) => status_of(&refusal_of(&Rejected::Stopping)),
        () = responses.closed() => return,
        end = watcher.follow(needs_state, &responses) => end,
    };
    // The client may be gone.
    let _gone = responses.send(Err(end)).await;
}

/// The watch of a client.
struct Watcher {
    context: Arc<Context>,
    connection: Option<Arc<Connection>>,
    subscription: Subscription,
    cluster: u128,
    is_first: bool,
    /// Set while the client receives everything that exists.
    resync: Option<Resync>,
    /// How often changes were missing since the client last knew everything.
    gaps: u32,
}

/// What is left to send of everything that exists.
struct Resync {
    /// Shards whose pairs haven't been sent, or not all of them.
    unread: VecDeque<ShardId>,
    /// The last key that was sent of the first of them.
    after: Option<Vec<u8>>,
    /// The pages that were sent of each shard that hasn't caught up with them.
    pages: BTreeMap<ShardId, Pages>,
    /// Whether the other shards were looked at since the last one was read.
    has_looked: bool,
}

impl Watcher {
    /// Sends responses until one fails. Returns why.
    async fn follow(
        &mut self,
        needs_state: bool,
        responses: &mpsc::Sender<Result<v1::WatchResponse, Status>>,
    ) -> Status {
        let (mut needs_state, mut held): (bool, Option<BacklogPermit>) = (needs_state, None);
        loop {
            // There is room when the client has taken the last response.
            let Ok(room) = responses.reserve().await else { return Status::cancelled("the client is gone") };
            drop(held.take());
            let response = match std::mem::take(&mut needs_state) {
                true => self.begin_resync().await,
                false => self.next().await,
            };
            let response = match response {
                Ok(response) => response,
                Err(status) => return status,
            };
            let bytes: usize = response.events.iter().map(|event| event.key.len() + event.value.len()).sum();
            if bytes > LARGE_BYTES {
                held = Some(self.context.backlog.hold(bytes, self.connection.clone()).await);
            }
            if let Some(connection) = &self.connection {
                connection.used();
            }
            room.send(Ok(response));
        }
    }

    async fn next(&mut self) -> Result<v1::WatchResponse, Status> {
        let wait = match &mut self.resync {
            Some(resync) if !resync.unread.is_empty() => {
                let is_between_shards = resync.after.is_none();
                if !is_between_shards || std::mem::replace(&mut resync.has_looked, true) {
                    return self.read_page().await;
                }
                Duration::ZERO
            }
            // The last changes that belong to the pages come at once.
            Some(_) => RETRY,
            None if std::mem::take(&mut self.is_first) => {
                // The watch begins when the client has a position in every shard. Earlier changes don't belong to it.
                while self.subscription.seen().is_none() {
                    self.subscription.next(Duration::ZERO).await?;
                }
                Duration::ZERO
            }
            None => PROGRESS,
        };
        let found = self.subscription.next(wait).await?;
        if found.iter().any(|(_, found)| *found == Found::Gap) {
            return self.begin_resync().await;
        }
        let mut events = Vec::new();
        for (shard, found) in found {
            let Found::Changes(changes) = found else { continue };
            let resync = self.resync.as_ref();
            if resync.is_some_and(|resync| resync.unread.contains(&shard)) {
                continue;
            }
            let pages = resync.and_then(|resync| resync.pages.get(&shard));
            let is_news = |change: &Change| pages.is_none_or(|pages| pages.is_news(change));
            events.extend(changes.into_iter().filter(is_news).map(event_of));
        }
        self.end_resync(&mut events);
        Ok(self.response(events))
    }

    /// Tells the client to forget everything, and begins to send what exists.
    async fn begin_resync(&mut self) -> Result<v1::WatchResponse, Status> {
        self.gaps += 1;
        if self.gaps > GAPS_MAX {
            let message = "the keys change faster than this client reads them";
            return Err(status(Code::ResourceExhausted, message, "TOO_SLOW", v1::Outcome::NotExecuted));
        }
        let shards: VecDeque<ShardId> = self.subscription.shards().collect();
        shards.iter().for_each(|shard| self.subscription.begin_at(*shard, None));
        // All shards must record their changes before the first page is read. Earlier changes are in the pages.
        while self.subscription.seen().is_none() {
            self.subscription.next(Duration::ZERO).await?;
        }
        let (after, pages, has_looked) = (None, BTreeMap::new(), true);
        self.resync = Some(Resync { unread: shards, after, pages, has_looked });
        Ok(self.response(vec![marker(v1::WatchKind::Resync)]))
    }

    /// Reads the next page of the first unread shard.
    async fn read_page(&mut self) -> Result<v1::WatchResponse, Status> {
        let Some(resync) = &mut self.resync else { return Ok(self.response(Vec::new())) };
        let Some(shard) = resync.unread.front().copied() else { return Ok(self.response(Vec::new())) };
        let began = Instant::now();
        let (revision, pairs, end) = loop {
            // A replica that lags, or has just joined without a state, may have a page from before the watch began.
            // The history doesn't reach back to it.
            if let Some(Answer::State { revision, pairs, end }) =
                self.subscription.state(shard, resync.after.clone()).await
                && Some(revision) >= self.subscription.seen_of(shard)
            {
                break (revision, pairs, end);
            }
            if began.elapsed() >= PAGE_PATIENCE {
                let message = format!("{shard} can't be read here");
                return Err(status_of(&refusal(v1::Code::NoLeader, &message, v1::Outcome::NotExecuted)));
            }
            sleep(RETRY).await;
        };
        let last_key = pairs.last().map(|pair| pair.key.clone()).or(resync.after.take()).unwrap_or_default();
        let pages = resync.pages.entry(shard).or_default();
        pages.add(last_key.clone(), revision);
        if end {
            self.subscription.begin_at(shard, Some(pages.changes_after()));
            resync.unread.pop_front();
            (resync.after, resync.has_looked) = (None, false);
        } else {
            resync.after = Some(last_key);
        }
        Ok(self.response(pairs.into_iter().map(event_of_pair).collect()))
    }

    /// Ends the resync when all shards have caught up with their pages.
    fn end_resync(&mut self, events: &mut Vec<v1::WatchEvent>) {
        let Some(resync) = &mut self.resync else { return };
        let subscription = &self.subscription;
        resync.pages.retain(|shard, pages| {
            let has_caught_up = subscription.seen_of(*shard) >= Some(pages.synced_at());
            resync.unread.contains(shard) || !has_caught_up
        });
        if resync.unread.is_empty() && resync.pages.is_empty() {
            events.push(marker(v1::WatchKind::Synced));
            (self.resync, self.gaps) = (None, 0);
        }
    }

    fn response(&self, events: Vec<v1::WatchEvent>) -> v1::WatchResponse {
        let seen = self.subscription.seen().filter(|_| self.resync.is_none());
        let cursor = seen.map_or(Bytes::new(), |seen| Cursor::new(self.cluster, seen).encode().into());
        v1::WatchResponse { events, cursor }
    }
}

fn marker(kind: v1::WatchKind) -> v1::WatchEvent {
    v1::WatchEvent { kind: kind.into(), ..v1::WatchEvent::default() }
}

fn event_of(change: Change) -> v1::WatchEvent {
    let Change { key, version, kind, previous } = change;
    let (kind, value) = match kind {
        ChangeKind::Put(value) => (v1::WatchKind::Put, Bytes::copy_from_slice(&value)),
        ChangeKind::Deleted => (v1::WatchKind::Deleted, Bytes::new()),
        ChangeKind::Expired => (v1::WatchKind::Expired, Bytes::new()),
    };
    let previous =
        previous.map(|(version, value)| v1::WatchPrevious { value: Bytes::copy_from_slice(&value), version });
    v1::WatchEvent { kind: kind.into(), key: key.into(), value, version, previous }
}

fn event_of_pair(pair: Pair) -> v1::WatchEvent {
    let Pair { key, value, version } = pair;
    let (kind, previous) = (v1::WatchKind::Exists.into(), None);
    v1::WatchEvent { kind, key: key.into(), value: value.into(), version, previous }
}

#[cfg(test)]
#[path = "watch_tests.rs"]
mod tests;
