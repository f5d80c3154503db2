//! Clients that watch keys in the background. They report each event to the checker of P11.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, ErrorKind, WatchCursor, WatchFrom, WatchOptions};
use kvstore::cursor::Cursor;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::{large, ranges};
use crate::observation::{Observation, Watched};
use crate::plan::Watching;

/// Time that a client takes to handle an event. So it may be stopped in the middle of a response.
const HANDLING: Duration = Duration::from_millis(2);
/// Interval at which a client saves its cursor while there are no events.
const SAVE_EVERY: Duration = Duration::from_millis(500);

/// The watch of each client.
#[derive(Clone, Default)]
pub(super) struct Watchers(Arc<Mutex<BTreeMap<u32, Watcher>>>);

#[derive(Default)]
struct Watcher {
    task: JoinSet<()>,
    /// The last watch, and its position.
    saved: Option<(Watching, WatchCursor)>,
}

impl Watchers {
    /// Starts a watch in place of the client's last one. If they are the same, it resumes from the saved cursor.
    pub(super) fn start(&self, cluster: &Arc<Cluster>, number: u32, watching: &Watching) {
        self.stop(cluster, number);
        let watchers = self.clone();
        let cluster = cluster.clone();
        let watching = watching.clone();
        self.0.lock().entry(number).or_default().task.spawn(async move {
            let Err(error) = watchers.follow(&cluster, number, &watching).await;
            let detail = format!("the watch of client {number} fails: {error}");
            cluster.observer.violated(Violation { property: "P11", detail });
        });
    }

    /// Kills the watch of a client. Only its cursor remains.
    pub(super) fn stop(&self, cluster: &Cluster, number: u32) {
        self.0.lock().entry(number).or_default().task.abort_all();
        cluster.observer.observe(&Observation::Watched { client: number, what: Watched::Stopped });
    }

    /// Kills all watches.
    pub(super) fn stop_all(&self) {
        self.0.lock().clear();
    }

    async fn follow(&self, cluster: &Cluster, number: u32, watching: &Watching) -> Result<Infallible, Error> {
        let report =
            |what: Watched<'_>| cluster.observer.observe(&Observation::Watched { client: number, what });
        let saved = self.0.lock().entry(number).or_default().saved.clone();
        let saved = saved.filter(|(last, _)| last == watching).map(|(_, cursor)| WatchFrom::Cursor(cursor));
        let resumes = saved.is_some();
        if resumes {
            report(Watched::Resumed);
        }
        let from = saved.unwrap_or(if watching.from_start { WatchFrom::Start } else { WatchFrom::Now });
        let options = WatchOptions { from, previous: watching.previous };
        // A new client begins with another node, as a new process would.
        let client: Client = when_available(|| cluster.client()).await?;
        let mut watch = when_available(|| client.watch(watching.keys.clone(), options.clone())).await?;
        if !resumes {
            report(Watched::Began(watching));
            let cursor = watch.cursor().and_then(|cursor| Cursor::decode(&cursor.to_bytes()));
            if let Some(cursor) = &cursor {
                report(Watched::At(cursor));
            }
            let shards = watching.keys.shards(client.routing().await.shards);
            if cursor.is_some_and(|cursor| cursor.versions.len() < shards.len()) {
                report(Watched::Incomplete);
            }
        }
        cluster.observer.trace_line(|| format!("client {number} watches {watching}"));
        cluster.observer.count(|figures| {
            figures.watches += 1;
            figures.resumed += u64::from(resumes);
        });
        let save = |cursor: Option<WatchCursor>| {
            self.0.lock().entry(number).or_default().saved = cursor.map(|cursor| (watching.clone(), cursor));
        };
        loop {
            save(watch.cursor());
            let event = match timeout(SAVE_EVERY, watch.next()).await {
                Ok(Ok(event)) => event,
                Ok(Err(error)) if error.kind != ErrorKind::Unavailable => return Err(error),
                Ok(Err(_)) | Err(_) => continue,
            };
            let kind = event.kind;
            let key = event.key.escape_ascii();
            let version = event.version;
            cluster.observer.trace_line(|| format!("client {number} gets {kind:?} {key} {version}"));
            cluster.observer.count(|figures| figures.watch_events += 1);
            let cursor = watch.cursor().and_then(|cursor| Cursor::decode(&cursor.to_bytes()));
            report(Watched::Got(&event, cursor.as_ref()));
            save(watch.cursor());
            // The watcher must catch up in time, even after thousands of these changes.
            if ![large::PREFIX, ranges::FILLERS].iter().any(|prefix| event.key.starts_with(prefix.as_bytes()))
            {
                sleep(HANDLING).await;
            }
        }
    }
}

/// Repeats a call as long as no node answers.
async fn when_available<T, F: Future<Output = Result<T, Error>>>(call: impl Fn() -> F) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error) if error.kind == ErrorKind::Unavailable => {}
            answer => return answer,
        }
    }
}
