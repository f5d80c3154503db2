//! Asks other nodes for their routing tables, if calls find no owner and the shardmaster doesn't answer (P24).
//!
//! Refusals aren't always enough. A node that was down during a move may know neither the new group nor its members, and
//! the old group may be gone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use shardmaster::query::Query;
use tokio::time::{sleep, timeout};

use crate::clients::relay::Relay;
use crate::groups::client::GroupClient;

/// Timeout of the shardmaster's answer. If it answers, this node soon has its table.
const MASTER_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of another node's answer. It allows for the search for a detour.
const NODE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of nodes that are asked in one round. The next round asks further ones.
const NODES_MAX: usize = 8;

/// Runs until the task is dropped.
pub(crate) async fn follow(groups: Arc<GroupClient>, relay: Relay) {
    let context = &groups.context;
    for round in 0_usize.. {
        context.directory.doubted().await;
        let probe = groups.query(Query::Routing { newer_than: u64::MAX }, Duration::ZERO);
        if !matches!(timeout(MASTER_TIMEOUT, probe).await, Ok(Ok(_))) {
            let peers = context.node.peers();
            let turn = round % peers.len().div_ceil(NODES_MAX).max(1);
            let relay = &relay;
            let ask = |node| async move {
                if let Ok(Some(routing)) = timeout(NODE_TIMEOUT, relay.routing_of(node)).await {
                    context.directory.learn_from_node(&routing);
                }
            };
            join_all(peers.into_iter().skip(turn * NODES_MAX).take(NODES_MAX).map(ask)).await;
        }
        sleep(PAUSE).await;
    }
}
