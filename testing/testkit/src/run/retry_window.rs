//! The documented time in which a caller may retry a write without a timestamp (ADR 66). A later retry may run twice.

use std::time::Duration;

use paxos::rsm::state_machine::RequestId;

use super::cluster::Cluster;
use crate::observation::Observation;

const RETRY_WINDOW: Duration = Duration::from_secs(50 * 60);
/// Maximum time until a node stamps a try, in ms. The node may be paused, and clocks may skip meanwhile.
const ARRIVAL_MS_MAX: u64 = 3_000;

/// The window of one write.
#[derive(Clone, Copy)]
pub(super) struct RetryWindow {
    id: RequestId,
    opened_ms: u64,
}

impl RetryWindow {
    /// Opens the window, just before the first try.
    pub(super) fn open(cluster: &Cluster, id: RequestId) -> RetryWindow {
        cluster.observer.observe(&Observation::SentUnstamped { id });
        RetryWindow { id, opened_ms: cluster.now_us() / 1_000 }
    }

    /// Whether another try is safe. The clocks of callers don't skip, so the skips of the nodes are added.
    pub(super) fn is_open(self, cluster: &Cluster) -> bool {
        let period = self.opened_ms..cluster.now_us() / 1_000 + ARRIVAL_MS_MAX;
        let age_ms = period.end - period.start + cluster.plan.skipped_ms(&period);
        Duration::from_millis(age_ms) + cluster.observer.shortfall(self.id) < RETRY_WINDOW
    }
}
