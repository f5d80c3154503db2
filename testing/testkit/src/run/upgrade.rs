//! Holds the formats of a new cluster before the faults. Afterwards, no node may have begun newer ones (P21).

use std::time::Duration;

use paxos::rsm::formats::Formats;
use tokio::time::{Instant, sleep};
use wire::v2::admin_client::AdminClient;
use wire::v2::{SetHoldRequest, StatusRequest, Upgrade};

use super::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends the hold to one node, and waits until all have it.
pub(super) async fn hold(cluster: &Cluster) {
    let deadline = Instant::now() + cluster.bound();
    while Instant::now() < deadline {
        if let Ok(channel) = cluster.access.channel(&cluster.endpoints[0], TIMEOUT).await {
            let _repeated =
                AdminClient::new(channel).set_hold(SetHoldRequest { held: true, decision: 1 }).await;
        }
        let states = states(cluster).await;
        if states.len() == cluster.endpoints.len() && states.iter().all(|(_, state)| state.held) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    cluster.violated("P21", "a hold doesn't reach all nodes".to_owned());
}

pub(super) async fn check_hold(cluster: &Cluster) {
    for (endpoint, state) in states(cluster).await {
        // `can_go_back` alone shows nothing if the previous release reads the newest formats.
        let is_unmarked = state.formats_in_use == u32::from(Formats::BUNDLES.0);
        if !(state.held && state.can_go_back && is_unmarked) {
            cluster.violated("P21", format!("under a hold, {endpoint} has {state:?}"));
        }
    }
}

/// The states of the nodes that answer.
async fn states(cluster: &Cluster) -> Vec<(&String, Upgrade)> {
    let mut states = Vec::new();
    for endpoint in &cluster.endpoints {
        let Ok(channel) = cluster.access.channel(endpoint, TIMEOUT).await else { continue };
        let status = AdminClient::new(channel).status(StatusRequest {}).await;
        states.extend(
            status.ok().and_then(|status| status.into_inner().upgrade).map(|state| (endpoint, state)),
        );
    }
    states
}
