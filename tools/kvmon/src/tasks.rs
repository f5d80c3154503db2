//! The parts that all periodic work needs: a timer, a task for each node, and a log of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Returns a timer that doesn't catch up after a pause of this process.
pub(crate) fn every(period: Duration) -> Interval {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    timer
}

/// One task for each key. The tasks end when this is dropped.
pub(crate) struct Workers<K>(BTreeMap<K, JoinSet<()>>);

impl<K: Ord + Clone> Workers<K> {
    pub(crate) fn new() -> Self {
        Workers(BTreeMap::new())
    }

    /// Ends the tasks of all other keys, and then starts the missing ones.
    pub(crate) async fn update<F>(&mut self, keys: BTreeSet<K>, work: impl Fn(K) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        for (_, task) in self.0.iter_mut().filter(|(key, _)| !keys.contains(key)) {
            task.shutdown().await;
        }
        self.0.retain(|key, _| keys.contains(key));
        for key in keys {
            self.0.entry(key.clone()).or_insert_with(|| JoinSet::from_iter([work(key)]));
        }
    }
}

/// Logs when repeated work begins to fail, and when it works again.
#[derive(Default)]
pub(crate) struct FailureLog {
    is_failing: bool,
}

impl FailureLog {
    pub(crate) fn note(&mut self, work: &str, error: Option<&str>) {
        match error {
            Some(error) if !self.is_failing => tracing::warn!(error, "{work} fails"),
            None if self.is_failing => tracing::info!("{work} works again"),
            Some(_) | None => {}
        }
        self.is_failing = error.is_some();
    }
}
