//! Lets writes with an unknown outcome outlast their timeout, so that their callers learn the outcome (P9).

use std::time::Duration;

tokio::task_local! {
    static ALLOWED: Duration;
}

/// Runs `work` so that a tenant's rate leaves none of its writes with an unknown outcome.
///
/// If a throttled write may have been executed when its timeout ends, the client goes on retrying it under the same
/// sequence. It gives up only when a whole timeout passes without a refusal by the rate. Tasks that `work` spawns aren't
/// included.
pub fn resolve_throttled_writes<F: Future>(work: F) -> impl Future<Output = F::Output> {
    resolve_writes(Duration::ZERO, work)
}

/// The same, and any write that may have been executed is retried for `extra` beyond its timeout.
pub fn resolve_writes<F: Future>(extra: Duration, work: F) -> impl Future<Output = F::Output> {
    ALLOWED.scope(extra, work)
}

pub(crate) fn allowed() -> Option<Duration> {
    ALLOWED.try_with(|extra| *extra).ok()
}
