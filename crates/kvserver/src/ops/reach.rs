//! Tests whether this node reaches the leaders of groups, on the paths that the calls of its clients take.

use std::time::Duration;

use futures_util::future::join_all;
use paxos::ids::GroupId;
use shardmaster::ids::{GroupRef, SHARDMASTER};
use tokio::time::{sleep, timeout};

use crate::groups::client::GroupClient;
use crate::node::directory::MASTER;

/// Pause between two searches for a leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns those of the groups whose leader doesn't answer this node within [`wire::REACH_TIMEOUT`].
pub(super) async fn unreached(client: &GroupClient, groups: &[u32]) -> Vec<u32> {
    let test = |group: u32| async move {
        timeout(wire::REACH_TIMEOUT, reach(client, GroupId(group))).await.is_err().then_some(group)
    };
    join_all(groups.iter().copied().map(test)).await.into_iter().flatten().collect()
}

/// Returns when the group's leader has answered.
async fn reach(client: &GroupClient, group: GroupId) {
    loop {
        let listed = client.context.directory.table().groups.get(&group).map(|entry| entry.generation);
        let to = if group == SHARDMASTER {
            Some(MASTER)
        } else {
            listed.map(|generation| GroupRef { group, generation })
        };
        if let Some(to) = to
            && client.find_leader(to).await.is_some()
        {
            return;
        }
        // The table may be too old for the group or its members.
        client.context.directory.doubt();
        sleep(PAUSE).await;
    }
}
