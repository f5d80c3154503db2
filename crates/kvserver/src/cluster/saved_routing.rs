//! Keeps the routing table on disk, so that a node can restart and serve while the shardmaster is down (P10). Members
//! of the shardmaster don't save it, because their replica has it.
//!
//! A saved table may have any age. That is safe for routing, because a group refuses the shards of other groups.

use std::sync::Arc;
use std::time::Duration;

use kvstore::machine::Machine;
use parking_lot::Mutex;
use paxos::codec;
use runtime::api::Handle;
use shardmaster::query::RoutingTable;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::node::directory::AllMembers;

/// Pause after a failed write, for example to a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Writes tables in the background, so that a slow disk doesn't delay their use.
pub(crate) struct SavedRouting {
    handle: Handle<Machine>,
    newest: Mutex<Vec<u8>>,
    changed: Notify,
}

impl SavedRouting {
    pub(crate) fn new(handle: Handle<Machine>) -> Arc<SavedRouting> {
        Arc::new(SavedRouting { handle, newest: Mutex::default(), changed: Notify::new() })
    }

    /// Returns the saved table; `None` if it is missing or damaged.
    pub(super) async fn load(&self) -> Option<(RoutingTable, AllMembers)> {
        let bytes = self.handle.load_routing().await.transpose()?;
        match bytes.and_then(|bytes| codec::decode(&bytes).map_err(|error| error.to_string())) {
            Ok((table, groups, replaced)) => Some((table, AllMembers { groups, replaced })),
            Err(error) => {
                tracing::warn!(%error, "failed to read the saved routing table; waiting for the shardmaster");
                None
            }
        }
    }

    pub(super) fn save(&self, table: &RoutingTable, members: &AllMembers) {
        *self.newest.lock() = codec::encode(&(table, &members.groups, &members.replaced));
        self.changed.notify_one();
    }

    /// Writes the newest table after each change, until the task is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            let bytes = self.newest.lock().clone();
            if let Err(error) = self.handle.save_routing(bytes).await {
                tracing::warn!(%error, "failed to save the routing table");
                sleep(RETRY_PAUSE).await;
                self.changed.notify_one();
            }
        }
    }
}
