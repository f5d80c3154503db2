//! Keeps users from moving log time.
//!
//! A leader advances its group's log time to the timestamps of requests, so that a group catches up after a pause. With
//! false timestamps, one user could make a group forget the sessions of all others. So a node with roles believes no
//! timestamp above the log times that nodes have reported. If one is far ahead, it asks the other nodes.

use std::sync::Arc;
use std::time::Duration;

use kvstore::machine::Machine;
use runtime::api::Call;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::groups::client::GroupClient;
use crate::groups::log_time;

/// Lead of a timestamp at which the other nodes are asked, in ms. Groups accept a lead of five minutes.
const LEAD_MS: u64 = 30_000;
/// Pause between two polls.
const INTERVAL: Duration = Duration::from_millis(500);

/// Limits the timestamps of writes.
pub(crate) struct StampLimit {
    pub(in crate::extensions) groups: Arc<GroupClient>,
    lags: Notify,
}

impl StampLimit {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<StampLimit> {
        Arc::new(StampLimit { groups, lags: Notify::new() })
    }

    /// Limits the log time that a call asks of its batch. The request itself stays the same.
    pub(in crate::extensions) fn apply(&self, call: &mut Call<Machine>) {
        if let Call::Write { sent_at, .. } = call {
            let known = self.groups.context.log_time();
            if sent_at.saturating_sub(known) > LEAD_MS {
                self.lags.notify_one();
            }
            *sent_at = known.min(*sent_at);
        }
    }

    /// Asks the other nodes for their log time whenever this one seems to lag.
    pub(crate) async fn run(self: Arc<StampLimit>) {
        loop {
            self.lags.notified().await;
            log_time::poll(&self.groups, u64::MAX).await;
            sleep(INTERVAL).await;
        }
    }
}
