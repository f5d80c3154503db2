//! Asks the other nodes for their log time.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use paxos::ids::NodeId;
use paxos::mutants::{self, Mutant};
use tokio::time::timeout;
use wire::v1;

use crate::groups::client::GroupClient;
use crate::node::context::cluster_bytes;

/// Maximum duration of a poll. A silent node must not stop the writes of other nodes.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks all nodes for their log time, until that of this node has reached `time_min`.
pub(crate) async fn poll(groups: &GroupClient, time_min: u64) {
    let table = groups.context.directory.table();
    let mut pending: FuturesUnordered<_> = table.nodes.keys().map(|node| ask(groups, *node)).collect();
    let answers = async { while groups.context.log_time() < time_min && pending.next().await.is_some() {} };
    let _incomplete = timeout(POLL_TIMEOUT, answers).await;
}

/// Raises this node's log time to that of `node`. Returns `None` if the node doesn't answer.
async fn ask(groups: &GroupClient, node: NodeId) -> Option<()> {
    let context = &groups.context;
    let own = context.directory.node;
    if node == own || mutants::is_on(Mutant::OtherGroupsNotAsked) {
        return context.status().await.map(drop);
    }
    let request = v1::LogTimeRequest { from: own.0, cluster: cluster_bytes(context.node.cluster()) };
    let response = groups.reach(node).await?.log_time(request).await.ok()?;
    context.raise_log_time(response.get_ref().log_time);
    Some(())
}
