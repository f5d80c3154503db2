//! Uses one group as a client does: increments a key, reads it back, and waits until a watch reports the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{
    Access, Client, ErrorKind, GroupId, Member, NodeId, Routing, WatchFrom, WatchKind, WatchOptions,
    WatchedKeys,
};
use cmdline::failure::Failure;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use wire::v1;
use wire::v1::kv_client::KvClient;

use crate::cluster::within;

/// Maximum number of keys that are tried. This finds a group that has only one of the most shards.
const KEYS_MAX: u32 = 1 << 20;
/// Pause before a failed watch is opened again.
const WATCH_RETRY: Duration = Duration::from_millis(250);
/// Minimum pause between two reads from a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns a key in each group that has shards. Only the number in braces chooses the shard, so all monitors use the
/// same one, and only that shard keeps changes for their watches.
pub(crate) fn keys(routing: &Routing, monitor: &str) -> BTreeMap<GroupId, String> {
    let groups = BTreeSet::from_iter(&routing.owners).len();
    let mut keys = BTreeMap::new();
    for number in 0..KEYS_MAX {
        if keys.len() == groups {
            break;
        }
        let key = format!("_canary/{{{number}}}/{monitor}");
        if let Some(location) = routing.locate(key.as_bytes()) {
            keys.entry(location.group).or_insert(key);
        }
    }
    keys
}

/// A round whose write and read succeeded.
pub(crate) struct Round {
    pub(crate) write: Duration,
    pub(crate) read: Duration,
    /// The time from the acknowledgement until the watch had the change; `None` if that took too long.
    pub(crate) watch: Option<Duration>,
    /// Whether the write or the read missed an acknowledged write.
    pub(crate) is_wrong: bool,
}

/// The canary of one key.
pub(crate) struct Canary {
    client: Client,
    pub(crate) key: String,
    /// The highest version that a write has returned.
    acknowledged: AtomicU64,
    /// The last version that the watch has reported.
    watched: watch::Receiver<u64>,
    _watcher: JoinSet<()>,
}

impl Canary {
    pub(crate) fn start(client: Client, key: String) -> Arc<Canary> {
        let (versions, watched) = watch::channel(0);
        let _watcher = JoinSet::from_iter([watch_versions(client.clone(), key.clone(), versions)]);
        Arc::new(Canary { client, key, acknowledged: AtomicU64::new(0), watched, _watcher })
    }

    /// Waits until the watch runs, at most for the client's timeout.
    pub(crate) async fn await_watch(&self) {
        let _late = timeout(self.client.timeout(), self.watched.clone().changed()).await;
    }

    /// Runs a round. Its write and its read share the client's timeout. Rounds may overlap.
    pub(crate) async fn round(self: Arc<Self>) -> Result<Round, Failure> {
        let began = Instant::now();
        let limit = self.client.timeout();
        let before = self.acknowledged.load(Ordering::Relaxed);
        let written = self.write().await?;
        let acknowledged = Instant::now();
        let write = acknowledged - began;
        let read = within(limit.saturating_sub(write), async {
            let found = self.client.get(self.key.as_bytes()).await?;
            Ok((found.map(|found| found.version), acknowledged.elapsed()))
        });
        let watch = async {
            timeout(limit, self.watched.clone().wait_for(|version| *version >= written)).await.ok()?.ok()?;
            Some(acknowledged.elapsed())
        };
        let (read, watch) = tokio::join!(read, watch);
        let (found, read) = read?;
        let is_wrong = is_outdated(before, written, found);
        if is_wrong {
            tracing::error!(key = self.key, before, written, found, "the versions of a key went backwards");
        }
        Ok(Round { write, read, watch, is_wrong })
    }

    /// Returns the new version.
    async fn write(&self) -> Result<u64, client::Error> {
        let key = self.key.as_bytes();
        let version = match self.client.incr(key, 1).await {
            Err(error) if error.kind == ErrorKind::NotANumber => self.client.put(key, b"0").await?.version,
            result => result?.version,
        };
        self.acknowledged.fetch_max(version, Ordering::Relaxed);
        Ok(version)
    }

    /// Writes, and measures how long each replica takes to show the change, up to the client's timeout. Nodes that
    /// don't answer are left out.
    pub(crate) async fn replica_delays(
        &self,
        members: Vec<Member>,
        access: Access,
    ) -> Vec<(NodeId, Duration)> {
        let limit = self.client.timeout();
        let connections = members.into_iter().map(|Member { node, address }| {
            let access = access.clone();
            async move {
                let channel = timeout(limit, access.channel(&address, limit)).await.ok()?.ok()?;
                Some((node, KvClient::new(access.authorize(channel))))
            }
        });
        let replicas = JoinSet::from_iter(connections).join_all().await;
        let Ok(written) = self.write().await else { return Vec::new() };
        let acknowledged = Instant::now();
        let delays = replicas.into_iter().flatten().map(|(node, mut replica)| {
            let read =
                v1::GetRequest { key: self.key.clone().into(), consistency: v1::Consistency::Stale.into() };
            async move {
                while replica.get(read.clone()).await.ok()?.get_ref().version < written
                    && acknowledged.elapsed() < limit
                {
                    sleep(POLL_INTERVAL.max(acknowledged.elapsed() / 2)).await;
                }
                Some((node, acknowledged.elapsed()))
            }
        });
        JoinSet::from_iter(delays).join_all().await.into_iter().flatten().collect()
    }
}

/// Compares versions, which grow even if somebody else overwrites or deletes the key. A missing key proves nothing.
fn is_outdated(before: u64, written: u64, found: Option<u64>) -> bool {
    written <= before || found.is_some_and(|found| found < written)
}

async fn watch_versions(client: Client, key: String, versions: watch::Sender<u64>) {
    let options = WatchOptions { from: WatchFrom::Start, ..WatchOptions::default() };
    loop {
        if let Ok(mut watch) = client.watch(WatchedKeys::Key(key.clone().into()), options.clone()).await {
            while let Ok(event) = watch.next().await {
                if event.kind != WatchKind::Resync {
                    versions.send_modify(|version| *version = event.version.max(*version));
                }
            }
        }
        sleep(WATCH_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_monitors_share_one_shard_of_each_group_however_small() {
        let mut owners = vec![GroupId(1); 4096];
        owners[77] = GroupId(5);
        let routing = Routing { shards: 4096, owners, ..Routing::default() };
        let shards = |name| {
            keys(&routing, name)
                .values()
                .map(|key| routing.locate(key.as_bytes()).unwrap().shard.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(shards("a"), [shards("b")[0], 77]);
        assert!(keys(&Routing::default(), "a").is_empty());
    }

    #[test]
    fn a_stale_read_and_a_lost_write_are_wrong_but_other_writers_arent() {
        assert!(is_outdated(4, 5, Some(4)));
        assert!(is_outdated(5, 5, Some(5)));
        assert!([Some(5), Some(6), None].into_iter().all(|found| !is_outdated(4, 5, found)));
    }
}
