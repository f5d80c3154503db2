//! A copy of the keys with a prefix, which a watch keeps fresh.
//!
//! Readers see only whole copies: a resync fills a new map, which replaces the old one when it is complete. After an error,
//! the cache begins a new watch, because the end of its resync shows that the copy is fresh again. A watch that merely
//! continues says nothing until a key changes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde_core::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use wire::ordered_watch::{Receiver, Sender};

use super::Client;
use crate::error::{Error, ErrorKind};
use crate::results::{Entry, Versioned};
use crate::watch::{Watch, WatchEvent, WatchFrom, WatchKind, WatchOptions};
use crate::{backoff, json};

/// Time that a resync may stand still, besides the client's timeout. A watch needs a few seconds more to name an outage.
const PATIENCE: Duration = Duration::from_secs(10);

type Map = BTreeMap<Vec<u8>, Versioned>;

/// The keys with a prefix in this program's memory, see [`Client::cache`]. Clones share them, and the last clone ends the watch.
///
/// Changes usually arrive within milliseconds, but a cache isn't linearizable. It may
/// lack even your own last write, and it can show half of a transaction. Don't compute a write from it: read the key again in
/// [`Client::run`].
///
/// If the watch reports an outage, which takes a little longer than [`ClientOptions::timeout`](crate::ClientOptions::timeout),
/// reads fail with that error. They work again when the cache has loaded all keys anew.
#[derive(Clone)]
#[must_use = "a cache ends when it is dropped"]
pub struct Cache {
    prefix: Arc<[u8]>,
    state: Receiver<Result<Map, Error>>,
    /// The task ends when this is dropped.
    _alive: Arc<oneshot::Sender<()>>,
}

impl Cache {
    pub(super) async fn load(client: &Client, prefix: &[u8]) -> Result<Cache, Error> {
        let prefix: Arc<[u8]> = prefix.into();
        let (watch, map) = begin(client, &prefix, patience(client)).await?;
        let updater = Updater { client: client.clone(), prefix: prefix.clone(), state: Sender::new(Ok(map)) };
        let state = updater.state.subscribe();
        let (alive, dropped) = oneshot::channel();
        client.spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = updater.run(watch) => {}
            }
        });
        Ok(Cache { prefix, state, _alive: Arc::new(alive) })
    }

    /// Reads a key from memory. Returns `None` if it is absent.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the key doesn't begin with the prefix. The error of the watch during an outage, and
    /// [`ErrorKind::Cancelled`] after the client was closed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        let key = key.as_ref();
        if !key.starts_with(&self.prefix) {
            let prefix = self.prefix.escape_ascii();
            let message = format!("the key \"{}\" is outside the cache of \"{prefix}\"", key.escape_ascii());
            return Err(Error::not_executed(ErrorKind::Invalid, message));
        }
        self.read(|map| map.get(key).cloned())
    }

    /// Reads a key from memory, and decodes its value as JSON.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if the value isn't the JSON of a `T`. Otherwise those of [`Cache::get`].
    pub fn get_json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let key = key.as_ref();
        self.get(key)?.map(|found| json::decode(Some(key), &found.value)).transpose()
    }

    /// Copies all entries, in key order.
    ///
    /// # Errors
    /// Those of [`Cache::get`].
    pub fn entries(&self) -> Result<Vec<Entry>, Error> {
        let entry = |(key, found): (&Vec<u8>, &Versioned)| Entry {
            key: key.clone(),
            value: found.value.clone(),
            version: found.version,
        };
        self.read(|map| map.iter().map(entry).collect())
    }

    /// Waits until a key has changed since the last call, or an outage has begun or ended. Several changes count as one.
    ///
    /// # Errors
    /// [`ErrorKind::Cancelled`] after the client was closed.
    pub async fn changed(&mut self) -> Result<(), Error> {
        self.state.changed().await.map_err(|_| closed())
    }

    fn read<T>(&self, read: impl FnOnce(&Map) -> T) -> Result<T, Error> {
        self.state.borrow().as_ref().map(read).map_err(Error::clone)
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("prefix", &self.prefix.escape_ascii().to_string())
            .finish_non_exhaustive()
    }
}

/// The task that keeps a cache fresh. However it ends, reads fail from then on.
struct Updater {
    client: Client,
    prefix: Arc<[u8]>,
    state: Sender<Result<Map, Error>>,
}

impl Updater {
    async fn run(&self, mut watch: Watch) {
        loop {
            self.fail(self.follow(watch).await);
            watch = self.recover().await;
        }
    }

    /// Applies the changes until the watch fails.
    async fn follow(&self, mut watch: Watch) -> Error {
        loop {
            match watch.next().await {
                Ok(event) if event.kind == WatchKind::Resync => {
                    match resync(&mut watch, patience(&self.client)).await {
                        Ok(map) => self.state.send_replace(Ok(map)),
                        Err(error) => return error,
                    }
                }
                Ok(event) => self.state.send_modify(|state| {
                    if let Ok(map) = state {
                        apply(map, event);
                    }
                }),
                Err(error) => return error,
            }
        }
    }

    /// Tries to load all keys until that succeeds.
    async fn recover(&self) -> Watch {
        loop {
            sleep(self.client.pause(backoff::CACHE)).await;
            // Reads fail already, so even the slowest resync may finish.
            match begin(&self.client, &self.prefix, Duration::MAX).await {
                Ok((watch, map)) => {
                    self.state.send_replace(Ok(map));
                    return watch;
                }
                Err(error) => self.fail(error),
            }
        }
    }

    /// Makes reads fail. Only the first error of an outage counts as a change.
    fn fail(&self, error: Error) {
        self.state.send_if_modified(|state| std::mem::replace(state, Err(error)).is_ok());
    }
}

impl Drop for Updater {
    fn drop(&mut self) {
        self.fail(closed());
    }
}

/// Begins a watch, and reads the keys that exist.
async fn begin(client: &Client, prefix: &[u8], patience: Duration) -> Result<(Watch, Map), Error> {
    let mut watch = client.watch(prefix, WatchOptions { from: WatchFrom::Start, previous: false }).await?;
    let map = resync(&mut watch, patience).await?;
    Ok((watch, map))
}

fn patience(client: &Client) -> Duration {
    client.timeout().saturating_add(PATIENCE)
}

/// Collects the events until the end of a resync. `patience` limits the wait for each.
async fn resync(watch: &mut Watch, patience: Duration) -> Result<Map, Error> {
    let stalled =
        |_| Error::not_executed(ErrorKind::Timeout, "no node has sent the keys of the cache in time");
    let mut map = Map::new();
    loop {
        let event = timeout(patience, watch.next()).await.map_err(stalled)??;
        if event.kind == WatchKind::Synced {
            return Ok(map);
        }
        apply(&mut map, event);
    }
}

fn apply(map: &mut Map, event: WatchEvent) {
    let WatchEvent { kind, key, value, version, .. } = event;
    match kind {
        WatchKind::Put | WatchKind::Exists => drop(map.insert(key, Versioned { value, version })),
        WatchKind::Deleted | WatchKind::Expired => drop(map.remove(&key)),
        WatchKind::Resync => map.clear(),
        WatchKind::Synced => {}
    }
}

fn closed() -> Error {
    Error::not_executed(ErrorKind::Cancelled, "the client of the cache was closed")
}
