//! Watchers of single keys that run during a measurement, and count their events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::{Client, Error, ErrorKind, Watch, WatchOptions, WatchedKeys};
use connections::context::Context;
use tokio::task::JoinSet;

use crate::failure::Failure;

/// Number of watchers that share a client. Each client chooses its own node.
const PER_CLIENT: usize = 100;

/// Running watchers. They end when this is dropped.
#[derive(Default)]
pub(super) struct Watchers {
    tasks: JoinSet<Error>,
    events: Arc<AtomicU64>,
}

impl Watchers {
    /// Starts a watcher for each key, and waits until the nodes have accepted all of them.
    pub(super) async fn start(keys: &[Vec<u8>], context: &Context) -> Result<Watchers, Failure> {
        let mut watchers = Watchers::default();
        for keys in keys.chunks(PER_CLIENT) {
            let client = Client::connect(context.client_options()?).await?;
            let open = |key: &Vec<u8>| {
                let client = client.clone();
                let key = WatchedKeys::Key(key.clone());
                async move { client.watch(key, WatchOptions::default()).await }
            };
            for watch in keys.iter().map(open).collect::<JoinSet<_>>().join_all().await {
                watchers.tasks.spawn(count(watch?, Arc::clone(&watchers.events)));
            }
        }
        Ok(watchers)
    }

    /// Ends the watchers, and returns the number of their events. Fails if one of them has failed.
    pub(super) fn finish(mut self) -> Result<u64, Failure> {
        match self.tasks.try_join_next() {
            Some(Ok(error)) => Err(error.into()),
            Some(Err(_)) | None => Ok(self.events.load(Ordering::Relaxed)),
        }
    }
}

async fn count(mut watch: Watch, events: Arc<AtomicU64>) -> Error {
    loop {
        match watch.next().await {
            Ok(_) => {
                events.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) if error.kind == ErrorKind::Unavailable => {}
            Err(error) => return error,
        }
    }
}
