//! Lets throttled writes outlast their timeout, so that bulk work can repeat them safely (P9).

tokio::task_local! {
    static ALLOWED: ();
}

/// Runs `work` so that a tenant's rate leaves none of its writes with an unknown outcome.
///
/// If a throttled write may have been executed when its timeout ends, the client goes on retrying it under the same
/// sequence. It gives up only when a whole timeout passes without a refusal by the rate. Tasks that `work` spawns aren't
/// included.
pub fn resolve_throttled_writes<F: Future>(work: F) -> impl Future<Output = F::Output> {
    ALLOWED.scope((), work)
}

pub(crate) fn is_allowed() -> bool {
    ALLOWED.try_with(|()| ()).is_ok()
}
