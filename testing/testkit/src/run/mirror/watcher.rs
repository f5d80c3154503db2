//! A client that watches all keys from the first write on. It must get every version of every shard, once (P11).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{ErrorKind, ScanOptions, WatchKind, WatchOptions, WatchedKeys};
use kvstore::key::shard_of;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::CHECK_TIMEOUT;
use crate::run::cluster::Cluster;

/// Values with their versions.
pub(super) type Pairs = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

pub(super) struct Watcher {
    seen: Arc<Mutex<Pairs>>,
    /// Ends only with a violation.
    task: JoinSet<String>,
}

impl Watcher {
    pub(super) async fn begin(pair: &Cluster) -> Result<Watcher, String> {
        let client = pair.client_within(CHECK_TIMEOUT).await.map_err(|error| error.to_string())?;
        let options = WatchOptions { previous: true, ..WatchOptions::default() };
        let mut watch = client
            .watch(WatchedKeys::Prefix(Vec::new()), options)
            .await
            .map_err(|error| error.to_string())?;
        let mut watcher = Watcher { seen: Arc::default(), task: JoinSet::new() };
        let (seen, observer, shards) =
            (watcher.seen.clone(), pair.observer.clone(), client.routing().await.shards);
        watcher.task.spawn(async move {
            let mut revisions = vec![0; usize::from(shards)];
            loop {
                let event = match watch.next().await {
                    Ok(event) => event,
                    Err(error) if error.kind == ErrorKind::Unavailable && error.is_temporary() => continue,
                    Err(error) => return format!("the watch fails: {error}"),
                };
                observer.count(|figures| figures.watch_events += 1);
                let previous = match event.kind {
                    WatchKind::Put => {
                        seen.lock().insert(event.key.clone(), (event.value.clone(), event.version))
                    }
                    _ => seen.lock().remove(&event.key),
                };
                let revision = &mut revisions[usize::from(shard_of(&event.key, shards).0)];
                *revision += 1;
                if event.version != *revision
                    || previous != event.previous.clone().map(|it| (it.value, it.version))
                {
                    return format!(
                        "the watcher gets {event:?} instead of version {revision} after {previous:?}"
                    );
                }
            }
        });
        Ok(watcher)
    }

    /// Waits until the watcher knows all keys.
    pub(super) async fn finish(&mut self, pair: &Cluster) -> Result<(), String> {
        let end = Instant::now() + CHECK_TIMEOUT;
        while Instant::now() < end {
            let pairs = scan(pair, "").await?;
            if let Some(ended) = self.task.try_join_next() {
                return Err(ended.unwrap_or_else(|error| error.to_string()));
            }
            if pairs == *self.seen.lock() {
                self.task.abort_all();
                return Ok(());
            }
            sleep(Duration::from_millis(500)).await;
        }
        Err("the watcher lacks changes".to_owned())
    }
}

/// Reads all keys with a prefix.
pub(super) async fn scan(cluster: &Cluster, prefix: &str) -> Result<Pairs, String> {
    let read = async {
        let mut scan =
            cluster.client_within(CHECK_TIMEOUT).await?.scan(prefix.as_bytes(), ScanOptions::default());
        let mut pairs = Pairs::new();
        while let Some(page) = scan.next_page().await? {
            pairs.extend(page.into_iter().map(|pair| (pair.key, (pair.value, pair.version))));
        }
        Ok(pairs)
    };
    read.await.map_err(|error: client::Error| format!("a scan fails: {error}"))
}
